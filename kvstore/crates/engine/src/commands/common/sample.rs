//! Random sampling of members.

use std::collections::BTreeSet;

use crate::exec::{Context, cost};
use crate::spec::Outcome;

/// A uniform sample of `count` distinct positions below `end`.
pub(crate) fn distinct_positions(ctx: &Context<'_>, end: usize, count: usize) -> BTreeSet<usize> {
    let mut chosen = BTreeSet::new();
    // Floyd's algorithm.
    for last in end.saturating_sub(count)..end {
        let position = ctx.random_below(last + 1);
        if !chosen.insert(position) {
            chosen.insert(last);
        }
    }
    chosen
}

/// Samples positions below `end`, as `SRANDMEMBER` does: a negative `count` allows repetitions.
pub(crate) fn sample_positions(ctx: &Context<'_>, end: usize, count: i64) -> Outcome<Vec<usize>> {
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if end == 0 {
        return Ok(Vec::new());
    }
    if count < 0 {
        ctx.try_charge(cost::MEMBER_LOOKUP, wanted)?;
        return Ok((0..wanted).map(|_| ctx.random_below(end)).collect());
    }
    let wanted = wanted.min(end);
    ctx.try_charge(cost::MEMBER_LOOKUP, wanted)?;
    Ok(if wanted == end {
        (0..end).collect()
    } else {
        distinct_positions(ctx, end, wanted).into_iter().collect()
    })
}

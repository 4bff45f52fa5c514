//! Commands that address elements by position or by value.

use std::ops::Range;

use super::shared::{charge_search, remove_elements, write_elements};
use crate::commands::prelude::*;
use crate::types::{End, List};

operations! {
    group = "list";

    /// Returns the element at an index.
    LINDEX = reads(420, lindex).named("lindex", 3, Keys::ONE);
    /// Inserts an element before or after another one.
    LINSERT = writes(421, linsert).named("linsert", 5, Keys::ONE).deny_oom().access(key::INSERT);
    /// Returns the length of a list.
    LLEN = reads(422, llen).named("llen", 2, Keys::ONE).fast().access(key::METADATA);
    /// Returns the indexes of matching elements.
    LPOS = reads(426, lpos).named("lpos", -3, Keys::ONE);
    /// Returns a range of elements.
    LRANGE = reads(429, lrange).named("lrange", 4, Keys::ONE);
    /// Removes matching elements.
    LREM = writes(430, lrem).named("lrem", 4, Keys::ONE).access(key::DELETE);
    /// Replaces the element at an index.
    LSET = writes(431, lset).named("lset", 4, Keys::ONE).deny_oom().access(key::UPDATE);
    /// Removes the elements outside a range.
    LTRIM = writes(432, ltrim).named("ltrim", 4, Keys::ONE).access(key::DELETE);
}

/// Resolves an index, which counts from the end if it is negative.
fn resolved(position: i64, length: usize) -> Option<usize> {
    let position = if position < 0 { position + length as i64 } else { position };
    usize::try_from(position).ok().filter(|position| *position < length)
}

/// Resolves the inclusive range `first..=last`, clamped to the list.
fn resolved_range(first: i64, last: i64, length: usize) -> Range<usize> {
    let counted = |position: i64| if position < 0 { position + length as i64 } else { position };
    let first = counted(first).clamp(0, length as i64) as usize;
    let end = counted(last).saturating_add(1).clamp(0, length as i64) as usize;
    first..end.max(first)
}

fn llen(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_count(reply, ctx.list(operands.required()?)?.len() as u64)
}

fn lindex(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let list = ctx.list(operands.required()?)?;
    let position = operands.required()?;
    let resolved = if list.is_empty() { None } else { resolved(integer(position)?, list.len()) };
    reply_optional(reply, resolved.and_then(|resolved| list.at(resolved)))
}

fn lrange(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let first = integer(operands.required()?)?;
    let last = integer(operands.required()?)?;
    let list = ctx.list(key)?;
    write_elements(ctx, reply, list, resolved_range(first, last, list.len()), End::Left)
}

fn lset(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let position = operands.required()?;
    let element = operands.required()?;
    let length = ctx.list(key)?.len();
    if length == 0 {
        return Err(CommandError::NoSuchKey);
    }
    let resolved = resolved(integer(position)?, length).ok_or_else(|| invalid("index out of range"))?;
    ctx.update_list(key, |list| list.replace(resolved, element))?;
    ctx.notify(Classes::LIST, "lset", key);
    reply_ok(reply)
}

fn linsert(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let side = operands.required()?;
    let pivot = operands.required()?;
    let element = operands.required()?;
    let offset = keyword(side, [("BEFORE", 0), ("AFTER", 1)]).ok_or(CommandError::Syntax)?;
    let list = ctx.list(key)?;
    let found = list.scan(0..list.len(), |element| element == pivot).position(|is_equal| is_equal);
    charge_search(ctx, found.unwrap_or(list.len()), pivot.len());
    let Some(resolved) = found else {
        return reply_integer(reply, if list.is_empty() { 0 } else { -1 });
    };
    let length = list.len() + 1;
    ctx.update_list(key, |list| list.insert(resolved + offset, element))?;
    ctx.notify(Classes::LIST, "linsert", key);
    reply_count(reply, length as u64)
}

/// Reports the positions of matching elements, searching from one end: skips `skipped` matches, reports at
/// most `wanted`, and visits at most `max` elements.
fn find(
    ctx: &Context<'_>,
    list: List<'_>,
    element: &[u8],
    from: End,
    (skipped, wanted, max): (usize, usize, usize),
    mut report: impl FnMut(usize),
) {
    let positions = from.positions(list.len(), max);
    let mut walked = 0;
    let is_equal = |candidate: &[u8]| {
        walked += 1;
        (candidate == element).then_some(walked - 1)
    };
    match from {
        End::Left => list.scan(positions, is_equal).flatten().skip(skipped).take(wanted).for_each(report),
        End::Right => {
            let found = list.scan_back(positions, is_equal).flatten().skip(skipped).take(wanted);
            found.for_each(|distance| report(list.len() - 1 - distance));
        }
    }
    charge_search(ctx, walked, element.len());
}

fn lpos(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let element = operands.required()?;
    let mut rank = 1;
    let mut count = None;
    let mut max = 0;
    while let Some(option) = operands.next() {
        let argument = operands.next().ok_or(CommandError::Syntax)?;
        if is(option, "RANK") {
            rank = negatable(argument)?;
            if rank == 0 {
                return Err(invalid(
                    "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative \
                     to start from the end of the list",
                ));
            }
        } else if is(option, "COUNT") {
            count = Some(at_least(0, argument, "COUNT can't be negative")?);
        } else if is(option, "MAXLEN") {
            max = at_least(0, argument, "MAXLEN can't be negative")?;
        } else {
            return Err(CommandError::Syntax);
        }
    }

    let from = if rank < 0 { End::Right } else { End::Left };
    let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let limits = (skipped, count.map_or(1, or_unlimited), or_unlimited(max));
    let mut found = Vec::new();
    find(ctx, ctx.list(key)?, element, from, limits, |position| found.push(position));
    if count.is_none() {
        let Some(position) = found.first() else { return reply_null(reply) };
        return reply_count(reply, *position as u64);
    }
    write::array(reply, found.len());
    found.iter().for_each(|resolved| write::count(reply, *resolved as u64));
    Ok(())
}

fn lrem(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let count = negatable(operands.required()?)?;
    let element = operands.required()?;
    let from = if count < 0 { End::Right } else { End::Left };
    let wanted = or_unlimited(usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX));
    let mut runs: Vec<Range<usize>> = Vec::new();
    find(ctx, ctx.list(key)?, element, from, (0, wanted, usize::MAX), |position| match runs.last_mut() {
        Some(run) if run.end == position => run.end += 1,
        Some(run) if run.start == position + 1 => run.start -= 1,
        _ => runs.push(position..position + 1),
    });
    write::count(reply, runs.iter().map(|run| run.len() as u64).sum());
    if runs.is_empty() {
        return Ok(());
    }
    if from == End::Right {
        runs.reverse();
    }
    remove_elements(ctx, key, &runs, "lrem")
}

fn ltrim(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let first = integer(operands.required()?)?;
    let last = integer(operands.required()?)?;
    let length = ctx.list(key)?.len();
    if length > 0 {
        let kept = resolved_range(first, last, length);
        remove_elements(ctx, key, &[0..kept.start, kept.end..length], "ltrim")?;
    }
    reply_ok(reply)
}

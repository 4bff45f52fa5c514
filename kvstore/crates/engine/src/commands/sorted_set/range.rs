//! Commands on ranges of ranks, of scores, or of names. Every range is first resolved to ranks.

use std::ops::Range;

use crate::commands::prelude::*;
use crate::spec::Behavior;
use crate::types::{Scored, SortedSet, float};

operations! {
    group = "sorted-set";

    /// Counts the members with scores in a range.
    ZCOUNT = reads(465, zcount).named("zcount", 4, Keys::ONE).fast();
    /// Counts the members in a lexicographical range.
    ZLEXCOUNT = reads(466, zlexcount).named("zlexcount", 4, Keys::ONE).fast();
    /// Returns the members in a range of ranks, scores or names.
    ZRANGE = reads(467, zrange).named("zrange", -4, Keys::ONE);
    /// Returns the members in a lexicographical range.
    ZRANGEBYLEX = reads(468, zrangebylex).named("zrangebylex", -4, Keys::ONE);
    /// Returns the members with scores in a range.
    ZRANGEBYSCORE = reads(469, zrangebyscore).named("zrangebyscore", -4, Keys::ONE);
    /// Stores the members in a range under another key.
    ZRANGESTORE = writes(470, zrangestore).named("zrangestore", -5, Keys::TWO).deny_oom()
        .access_first_and_rest(key::OVERWRITE, key::READ).slow().amplifying();
    /// Removes the members in a lexicographical range.
    ZREMRANGEBYLEX = writes(471, zremrangebylex).named("zremrangebylex", 4, Keys::ONE).access(key::DELETE);
    /// Removes the members with ranks in a range.
    ZREMRANGEBYRANK = writes(472, zremrangebyrank).named("zremrangebyrank", 4, Keys::ONE).access(key::DELETE);
    /// Removes the members with scores in a range.
    ZREMRANGEBYSCORE = writes(473, zremrangebyscore).named("zremrangebyscore", 4, Keys::ONE)
        .access(key::DELETE);
    /// Returns the members in a range of ranks, by descending score.
    ZREVRANGE = reads(474, zrevrange).named("zrevrange", -4, Keys::ONE);
    /// Returns the members in a lexicographical range, in reverse order.
    ZREVRANGEBYLEX = reads(475, zrevrangebylex).named("zrevrangebylex", -4, Keys::ONE);
    /// Returns the members with scores in a range, in reverse order.
    ZREVRANGEBYSCORE = reads(476, zrevrangebyscore).named("zrevrangebyscore", -4, Keys::ONE);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

/// A bound of a range of scores or names.
#[derive(Clone, Copy, Debug)]
struct Bound<T> {
    at: T,
    is_exclusive: bool,
}

/// A position in lexicographical order.
#[derive(Clone, Copy, Debug)]
enum Name<'a> {
    Min,
    Is(&'a [u8]),
    Max,
}

/// The lower and upper bound of a range.
#[derive(Clone, Copy, Debug)]
enum Bounds<'a> {
    /// Negative ranks count from the end.
    Ranks(i64, i64),
    Scores(Bound<f64>, Bound<f64>),
    Names(Bound<Name<'a>>, Bound<Name<'a>>),
}

impl<'a> Bounds<'a> {
    fn parse(by: By, first: &'a [u8], last: &'a [u8]) -> Outcome<Self> {
        Ok(match by {
            By::Rank => Self::Ranks(integer(first)?, integer(last)?),
            By::Score => Self::Scores(score(first)?, score(last)?),
            By::Name => Self::Names(name(first)?, name(last)?),
        })
    }

    /// The ranks of the members in the range.
    fn ranks(self, zset: SortedSet<'_>, behavior: &Behavior) -> Range<usize> {
        let (start, end) = match self {
            Self::Ranks(first, last) => {
                let len = zset.len() as i64;
                let resolve = |rank: i64| if rank < 0 { (len + rank).max(-1) } else { rank.min(len) };
                (resolve(first).max(0) as usize, (resolve(last) + 1).min(len) as usize)
            }
            Self::Scores(first, last) => {
                (zset.below(first.at, first.is_exclusive), zset.below(last.at, !last.is_exclusive))
            }
            Self::Names(first, last) => {
                let before = |name: Name<'_>, or_equal| match name {
                    Name::Min => 0,
                    Name::Is(name) if !behavior.lex_ranges_ignore_scores => {
                        zset.before_at_lowest_score(name, or_equal)
                    }
                    Name::Is(name) => zset.before(name, or_equal),
                    Name::Max => zset.len(),
                };
                (before(first.at, first.is_exclusive), before(last.at, !last.is_exclusive))
            }
        };
        start..end.max(start)
    }
}

fn score(text: &[u8]) -> Outcome<Bound<f64>> {
    let (text, is_exclusive) = text.strip_prefix(b"(").map_or((text, false), |text| (text, true));
    let at = float::parse_end(text).ok_or_else(|| invalid("min or max is not a float"))?;
    Ok(Bound { at, is_exclusive })
}

fn name(text: &[u8]) -> Outcome<Bound<Name<'_>>> {
    let (at, is_exclusive) = match text {
        b"-" => (Name::Min, false),
        b"+" => (Name::Max, false),
        [b'[', name @ ..] => (Name::Is(name), false),
        [b'(', name @ ..] => (Name::Is(name), true),
        _ => return Err(invalid("min or max not valid string range item")),
    };
    Ok(Bound { at, is_exclusive })
}

/// A range with its options.
#[derive(Clone, Copy, Debug)]
struct Query<'a> {
    bounds: Bounds<'a>,
    is_reversed: bool,
    /// The offset of `LIMIT`.
    skip: usize,
    max_count: usize,
    with_scores: bool,
}

impl<'a> Query<'a> {
    /// Parses the bounds and the options. `by` and `is_reversed` are `Some` if the command's name implies
    /// them.
    fn parse(
        mut operands: Operands<'a>,
        mut by: Option<By>,
        mut is_reversed: Option<bool>,
        is_stored: bool,
    ) -> Outcome<Self> {
        let mut first = operands.required()?;
        let mut last = operands.required()?;
        let mut offset = 0;
        let mut limit = -1;
        let mut with_scores = false;
        while let Some(option) = operands.next() {
            if is(option, "WITHSCORES") && !is_stored {
                with_scores = true;
            } else if is(option, "LIMIT") && operands.clone().nth(1).is_some() {
                let mut number = || integer(operands.required()?);
                offset = number()?;
                limit = number()?;
            } else if is(option, "REV") && is_reversed.is_none() {
                is_reversed = Some(true);
            } else if is(option, "BYLEX") && by.is_none() {
                by = Some(By::Name);
            } else if is(option, "BYSCORE") && by.is_none() {
                by = Some(By::Score);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        let by = by.unwrap_or(By::Rank);
        let is_reversed = is_reversed.unwrap_or_default();
        if limit != -1 && by == By::Rank {
            return Err(invalid(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Name {
            return Err(invalid("syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        if is_reversed && by != By::Rank {
            (first, last) = (last, first);
        }
        let bounds = Bounds::parse(by, first, last)?;
        // A negative offset selects nothing, and a negative count selects everything.
        let skip = usize::try_from(offset).unwrap_or(usize::MAX);
        let max_count = usize::try_from(limit).unwrap_or(usize::MAX);
        // A range of ranks ignores the offset.
        let skip = if by == By::Rank { 0 } else { skip };
        Ok(Self { bounds, is_reversed, skip, max_count, with_scores })
    }

    /// The ranks of the selected members.
    fn ranks(&self, zset: SortedSet<'_>, behavior: &Behavior) -> Range<usize> {
        let Range { start, end } = self.bounds.ranks(zset, behavior);
        let count = (end - start).saturating_sub(self.skip).min(self.max_count);
        if count == 0 {
            return 0..0;
        }
        let len = zset.len();
        match self.bounds {
            Bounds::Ranks(..) if self.is_reversed => len - end..len - start,
            _ if self.is_reversed => end - self.skip - count..end - self.skip,
            _ => start + self.skip..start + self.skip + count,
        }
    }

    fn reply_range(&self, ctx: &Context<'_>, key: &[u8], reply: &mut BytesMut) -> Outcome {
        let zset = ctx.zset(key)?;
        let ranks = self.ranks(zset, ctx.behavior());
        let count = ranks.len();
        charge_selection(ctx, count, zset.bytes(), || zset.scan(ranks.clone(), |(member, _)| member.len()))?;
        if self.with_scores {
            write::pairs(reply, count);
        } else {
            write::array(reply, count);
        }
        let write = |(member, score): Scored<'_>| {
            write::bulk(reply, member);
            if self.with_scores {
                write::double(reply, score);
            }
        };
        if self.is_reversed {
            zset.scan_back(ranks, write).for_each(drop);
        } else {
            zset.scan(ranks, write).for_each(drop);
        }
        Ok(())
    }
}

/// Executes a command of the `ZRANGE` family. See [`Query::parse`].
fn reply_range(
    ctx: &Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    by: Option<By>,
    is_reversed: Option<bool>,
) -> Outcome {
    let key = operands.required()?;
    Query::parse(operands, by, is_reversed, false)?.reply_range(ctx, key, reply)
}

fn zrange(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_range(ctx, operands, reply, None, None)
}

fn zrevrange(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_range(ctx, operands, reply, Some(By::Rank), Some(true))
}

fn zrangebyscore(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_range(ctx, operands, reply, Some(By::Score), Some(false))
}

fn zrevrangebyscore(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_range(ctx, operands, reply, Some(By::Score), Some(true))
}

fn zrangebylex(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_range(ctx, operands, reply, Some(By::Name), Some(false))
}

fn zrevrangebylex(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_range(ctx, operands, reply, Some(By::Name), Some(true))
}

fn zrangestore(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let destination = operands.required()?;
    let key = operands.required()?;
    let query = Query::parse(operands, None, None, true)?;
    let zset = ctx.zset(key)?;
    let ranks = query.ranks(zset, ctx.behavior());
    let count = ranks.len();
    let tables = build_zset(ctx, count, zset.range(ranks))?;
    ctx.replace(destination, Kind::Zset, tables, "zrangestore");
    reply_count(reply, count as u64)
}

fn count(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut, by: By) -> Outcome {
    let key = operands.required()?;
    let bounds = Bounds::parse(by, operands.required()?, operands.required()?)?;
    reply_count(reply, bounds.ranks(ctx.zset(key)?, ctx.behavior()).len() as u64)
}

fn zcount(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    count(ctx, operands, reply, By::Score)
}

fn zlexcount(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    count(ctx, operands, reply, By::Name)
}

fn remove(
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    by: By,
    event: &'static str,
) -> Outcome {
    let key = operands.required()?;
    let bounds = Bounds::parse(by, operands.required()?, operands.required()?)?;
    let zset = ctx.zset(key)?;
    let ranks = bounds.ranks(zset, ctx.behavior());
    let count = ranks.len();
    if count > 0 {
        ctx.try_charge(cost::ZSET_WRITE, count.min(zset.len() - count))?;
        ctx.update_zset(key, |zset| zset.remove_ranks(ranks))?;
        ctx.notify(Classes::ZSET, event, key);
        ctx.notify_if_deleted(key);
    }
    reply_count(reply, count as u64)
}

fn zremrangebyrank(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    remove(ctx, operands, reply, By::Rank, "zremrangebyrank")
}

fn zremrangebyscore(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    remove(ctx, operands, reply, By::Score, "zremrangebyscore")
}

fn zremrangebylex(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    remove(ctx, operands, reply, By::Name, "zremrangebylex")
}

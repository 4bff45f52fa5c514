//! Ranges of sorted sets: by rank, by score, or by name among members with the same score. Each is found as ranks first.

use std::ops::Range;

use bytes::BytesMut;

use super::{
    super::{
        Kind, Refused, State,
        codec::Operands,
        events::Class,
        values::ranking::{Ranked, Ranking},
    },
    Flags, Keys, Operation, Outcome, float,
    members::{expect, measured},
    not_an_integer, reads,
    sorted_sets::STEPS_OF_A_WRITE,
    syntax_error, writes,
};
use crate::resp::{is, number, write};

operations! {
    /// Counts the members with scores in a range.
    ZCOUNT = reads(465, zcount).named("zcount", 4, Keys::ONE).group("sorted-set").flags(Flags::FAST);
    /// Counts the members with names in a range, if all have the same score.
    ZLEXCOUNT = reads(466, zlexcount).named("zlexcount", 4, Keys::ONE).group("sorted-set").flags(Flags::FAST);
    /// Returns the members in a range: of ranks, or BYSCORE, BYLEX; REV the last one first, LIMIT some of them, WITHSCORES.
    ZRANGE = reads(467, zrange).named("zrange", -4, Keys::ONE).group("sorted-set");
    /// Returns the members with names in a range, if all have the same score.
    ZRANGEBYLEX = reads(468, zrangebylex).named("zrangebylex", -4, Keys::ONE).group("sorted-set");
    /// Returns the members with scores in a range.
    ZRANGEBYSCORE = reads(469, zrangebyscore).named("zrangebyscore", -4, Keys::ONE).group("sorted-set");
    /// Stores the members in a range under another key.
    ZRANGESTORE = writes(470, zrangestore).named("zrangestore", -5, Keys::TWO).group("sorted-set").stores();
    /// Removes the members with names in a range, if all have the same score.
    ZREMRANGEBYLEX = writes(471, zremrangebylex).named("zremrangebylex", 4, Keys::ONE).group("sorted-set");
    /// Removes the members with ranks in a range.
    ZREMRANGEBYRANK = writes(472, zremrangebyrank).named("zremrangebyrank", 4, Keys::ONE).group("sorted-set");
    /// Removes the members with scores in a range.
    ZREMRANGEBYSCORE = writes(473, zremrangebyscore).named("zremrangebyscore", 4, Keys::ONE).group("sorted-set");
    /// Returns the members with ranks in a range, counted from the highest score.
    ZREVRANGE = reads(474, zrevrange).named("zrevrange", -4, Keys::ONE).group("sorted-set");
    /// Returns the members with names in a range, the last one first.
    ZREVRANGEBYLEX = reads(475, zrevrangebylex).named("zrevrangebylex", -4, Keys::ONE).group("sorted-set");
    /// Returns the members with scores in a range, the highest one first.
    ZREVRANGEBYSCORE = reads(476, zrevrangebyscore).named("zrevrangebyscore", -4, Keys::ONE).group("sorted-set");
}

/// What a range is given by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

/// One end of a range of scores or names; what is there may be left out.
#[derive(Clone, Copy, Debug)]
struct End<T> {
    at: T,
    is_left_out: bool,
}

/// Where a name is looked for.
#[derive(Clone, Copy, Debug)]
enum Name<'a> {
    BeforeAll,
    Is(&'a [u8]),
    BehindAll,
}

/// The first and the last end of a range.
#[derive(Clone, Copy, Debug)]
enum Bounds<'a> {
    /// Negative ranks count from the end.
    Ranks(i64, i64),
    Scores(End<f64>, End<f64>),
    Names(End<Name<'a>>, End<Name<'a>>),
}

impl<'a> Bounds<'a> {
    fn parse(by: By, first: &'a [u8], last: &'a [u8]) -> Result<Self, Refused> {
        Ok(match by {
            By::Rank => {
                let rank = |text| number::integer(text).ok_or_else(not_an_integer);
                Self::Ranks(rank(first)?, rank(last)?)
            }
            By::Score => Self::Scores(score(first)?, score(last)?),
            By::Name => Self::Names(name(first)?, name(last)?),
        })
    }

    /// The ranks of the members in the range.
    fn ranks(self, ranking: Ranking<'_>) -> Range<usize> {
        let (start, end) = match self {
            Self::Ranks(first, last) => {
                let len = ranking.len() as i64;
                let place = |rank: i64| if rank < 0 { (len + rank).max(-1) } else { rank.min(len) };
                (place(first).max(0) as usize, (place(last) + 1).min(len) as usize)
            }
            Self::Scores(first, last) => {
                (ranking.below(first.at, first.is_left_out), ranking.below(last.at, !last.is_left_out))
            }
            Self::Names(first, last) => {
                let before = |name: Name<'_>, or_equal| match name {
                    Name::BeforeAll => 0,
                    Name::Is(name) => ranking.before(name, or_equal),
                    Name::BehindAll => ranking.len(),
                };
                (before(first.at, first.is_left_out), before(last.at, !last.is_left_out))
            }
        };
        start..end.max(start)
    }
}

fn score(text: &[u8]) -> Result<End<f64>, Refused> {
    let (text, is_left_out) = text.strip_prefix(b"(").map_or((text, false), |text| (text, true));
    let at = float::parse_end(text).ok_or_else(|| Refused::new("ERR min or max is not a float"))?;
    Ok(End { at, is_left_out })
}

fn name(text: &[u8]) -> Result<End<Name<'_>>, Refused> {
    let (at, is_left_out) = match text {
        b"-" => (Name::BeforeAll, false),
        b"+" => (Name::BehindAll, false),
        [b'[', name @ ..] => (Name::Is(name), false),
        [b'(', name @ ..] => (Name::Is(name), true),
        _ => return Err(Refused::new("ERR min or max not valid string range item")),
    };
    Ok(End { at, is_left_out })
}

/// Which members a client wants, and how.
#[derive(Clone, Copy, Debug)]
struct Query<'a> {
    bounds: Bounds<'a>,
    is_reversed: bool,
    /// How many of the first ones it does not want.
    skipped: usize,
    most: usize,
    with_scores: bool,
}

impl<'a> Query<'a> {
    /// Reads both ends and the options. Some commands say in their names what the range is given by, and in which order the
    /// members come.
    fn parse(
        mut operands: Operands<'a>,
        mut by: Option<By>,
        mut is_reversed: Option<bool>,
        is_stored: bool,
    ) -> Result<Self, Refused> {
        let (mut first, mut last) = (operands.required()?, operands.required()?);
        let (mut offset, mut limit, mut with_scores) = (0, -1, false);
        while let Some(option) = operands.next() {
            if is(option, "WITHSCORES") && !is_stored {
                with_scores = true;
            } else if is(option, "LIMIT") && operands.clone().nth(1).is_some() {
                let mut number = || number::integer(operands.required()?).ok_or_else(not_an_integer);
                (offset, limit) = (number()?, number()?);
            } else if is(option, "REV") && is_reversed.is_none() {
                is_reversed = Some(true);
            } else if is(option, "BYLEX") && by.is_none() {
                by = Some(By::Name);
            } else if is(option, "BYSCORE") && by.is_none() {
                by = Some(By::Score);
            } else {
                return Err(syntax_error());
            }
        }
        let (by, is_reversed) = (by.unwrap_or(By::Rank), is_reversed.unwrap_or_default());
        if limit != -1 && by == By::Rank {
            return Err(Refused::new(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Name {
            return Err(Refused::new("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        if is_reversed && by != By::Rank {
            (first, last) = (last, first);
        }
        let bounds = Bounds::parse(by, first, last)?;
        // Before the first one there is nothing to begin with; without a limit all are wanted.
        let (skipped, most) =
            (usize::try_from(offset).unwrap_or(usize::MAX), usize::try_from(limit).unwrap_or(usize::MAX));
        // An offset without a limit means nothing to ranks.
        let skipped = if by == By::Rank { 0 } else { skipped };
        Ok(Self { bounds, is_reversed, skipped, most, with_scores })
    }

    /// The ranks of the members that it wants.
    fn ranks(&self, ranking: Ranking<'_>) -> Range<usize> {
        let Range { start, end } = self.bounds.ranks(ranking);
        let count = (end - start).saturating_sub(self.skipped).min(self.most);
        if count == 0 {
            return 0..0;
        }
        let len = ranking.len();
        match self.bounds {
            Bounds::Ranks(..) if self.is_reversed => len - end..len - start,
            _ if self.is_reversed => end - self.skipped - count..end - self.skipped,
            _ => start + self.skipped..start + self.skipped + count,
        }
    }

    fn tell(&self, state: &State, key: &[u8], reply: &mut BytesMut) -> Outcome {
        let ranking = state.ranking(key)?;
        let ranks = self.ranks(ranking);
        let count = measured(state, ranking.range(ranks.clone()).map(|(member, _)| member))?;
        if self.with_scores {
            write::pairs(reply, count);
        } else {
            write::array(reply, count);
        }
        let write = |(member, score): Ranked<'_>| {
            write::bulk(reply, member);
            if self.with_scores {
                write::double(reply, score);
            }
        };
        if self.is_reversed {
            ranking.back(ranks).for_each(write);
        } else {
            ranking.range(ranks).for_each(write);
        }
        Ok(())
    }
}

/// Answers a command whose name says what the range is given by and in which order the members come, as far as it does.
fn tell(
    state: &State,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    by: Option<By>,
    is_reversed: Option<bool>,
) -> Outcome {
    let key = operands.required()?;
    Query::parse(operands, by, is_reversed, false)?.tell(state, key, reply)
}

fn zrange(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, None, None)
}

fn zrevrange(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Some(By::Rank), Some(true))
}

fn zrangebyscore(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Some(By::Score), Some(false))
}

fn zrevrangebyscore(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Some(By::Score), Some(true))
}

fn zrangebylex(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Some(By::Name), Some(false))
}

fn zrevrangebylex(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Some(By::Name), Some(true))
}

fn zrangestore(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (destination, key) = (operands.required()?, operands.required()?);
    let query = Query::parse(operands, None, None, true)?;
    let ranking = state.ranking(key)?;
    let ranks = query.ranks(ranking);
    let count = ranks.len();
    let tables = state.new_ranking(count, ranking.range(ranks))?;
    state.store_ranked(destination, tables, "zrangestore");
    write::count(reply, count as u64);
    Ok(())
}

fn count(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut, by: By) -> Outcome {
    let key = operands.required()?;
    let bounds = Bounds::parse(by, operands.required()?, operands.required()?)?;
    write::count(reply, bounds.ranks(state.ranking(key)?).len() as u64);
    Ok(())
}

fn zcount(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    count(state, operands, reply, By::Score)
}

fn zlexcount(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    count(state, operands, reply, By::Name)
}

fn remove(
    state: &mut State,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    by: By,
    event: &'static str,
) -> Outcome {
    let key = operands.required()?;
    let bounds = Bounds::parse(by, operands.required()?, operands.required()?)?;
    let ranking = state.ranking(key)?;
    let ranks = bounds.ranks(ranking);
    let count = ranks.len();
    if count > 0 {
        expect(state, count.min(ranking.len() - count), STEPS_OF_A_WRITE)?;
        state.change(key, Kind::Zset, |tables| {
            tables.remove_ranks(ranks);
            Ok(())
        })?;
        state.happened(Class::Zset, event, key);
        state.tell_if_gone(key);
    }
    write::count(reply, count as u64);
    Ok(())
}

fn zremrangebyrank(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    remove(state, operands, reply, By::Rank, "zremrangebyrank")
}

fn zremrangebyscore(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    remove(state, operands, reply, By::Score, "zremrangebyscore")
}

fn zremrangebylex(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    remove(state, operands, reply, By::Name, "zremrangebylex")
}

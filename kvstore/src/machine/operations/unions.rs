//! Unions, intersections and differences of sorted sets. A set counts as a sorted one whose members all have the score 1.

use std::collections::HashMap;

use bytes::BytesMut;

use super::{
    super::{
        Kind, Refused, State,
        codec::Operands,
        values::{
            dictionary::Members,
            ranking::{Ranked, Ranking},
        },
    },
    Flags, Keys, Operation, Outcome, float,
    members::{STEPS_OF_A_SEARCH, expect},
    not_an_integer, reads,
    sorted_sets::write_members,
    syntax_error, writes,
};
use crate::resp::{is, number, write};

operations! {
    /// Returns the members of the first sorted set that none of the others has.
    ZDIFF = reads(480, zdiff).named("zdiff", -3, Keys::counted(1)).group("sorted-set").flags(Flags::MOVABLEKEYS);
    /// Stores the members of the first sorted set that none of the others has.
    ZDIFFSTORE = writes(481, zdiffstore).named("zdiffstore", -4, Keys::one_and_counted()).group("sorted-set").stores().flags(Flags::MOVABLEKEYS);
    /// Returns the members that all sorted sets have.
    ZINTER = reads(482, zinter).named("zinter", -3, Keys::counted(1)).group("sorted-set").flags(Flags::MOVABLEKEYS);
    /// Counts the members that all sorted sets have, up to a LIMIT.
    ZINTERCARD = reads(483, zintercard).named("zintercard", -3, Keys::counted(1)).group("sorted-set").flags(Flags::MOVABLEKEYS);
    /// Stores the members that all sorted sets have.
    ZINTERSTORE = writes(484, zinterstore).named("zinterstore", -4, Keys::one_and_counted()).group("sorted-set").stores().flags(Flags::MOVABLEKEYS);
    /// Returns the members that any of the sorted sets has.
    ZUNION = reads(485, zunion).named("zunion", -3, Keys::counted(1)).group("sorted-set").flags(Flags::MOVABLEKEYS);
    /// Stores the members that any of the sorted sets has.
    ZUNIONSTORE = writes(486, zunionstore).named("zunionstore", -4, Keys::one_and_counted()).group("sorted-set").stores().flags(Flags::MOVABLEKEYS);
}

/// What it takes to note a member among others that were found, and to sort them.
const STEPS_OF_A_NOTE: u64 = 10;

/// What members are taken from.
#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    Ranked(Ranking<'a>),
    Plain(Members<'a>),
}

impl<'a> Source<'a> {
    fn find(state: &'a State, key: &[u8]) -> Result<Self, Refused> {
        match state.space.get(key) {
            Some(record) if record.kind() == Kind::Set => Ok(Self::Plain(Members::of(record.tables()))),
            _ => state.ranking(key).map(Self::Ranked),
        }
    }

    const fn len(self) -> usize {
        match self {
            Self::Ranked(ranking) => ranking.len(),
            Self::Plain(members) => members.len(),
        }
    }

    fn bytes(self) -> usize {
        match self {
            Self::Ranked(ranking) => ranking.bytes(),
            Self::Plain(members) => members.bytes(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Ranked(ranking) => ranking.score(member),
            Self::Plain(members) => members.contains(member).then_some(1.0),
        }
    }

    fn members(self) -> Box<dyn Iterator<Item = Ranked<'a>> + 'a> {
        match self {
            Self::Ranked(ranking) => Box::new(ranking.iter()),
            Self::Plain(members) => Box::new(members.iter().map(|row| (row.key, 1.0))),
        }
    }
}

/// What becomes of the scores of one member.
#[derive(Clone, Copy, Debug)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    /// Infinities that take each other away leave 0.
    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum => number_or_zero(one + other),
            Self::Min => {
                if other < one {
                    other
                } else {
                    one
                }
            }
            Self::Max => {
                if other > one {
                    other
                } else {
                    one
                }
            }
        }
    }
}

fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Combination {
    Union,
    Intersection,
    Difference,
}

/// What a client wants to have of a combination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    Members,
    Count,
    /// It is to be stored.
    Key,
}

/// Sorted sets with their weights, and what is made of them.
struct Request<'a> {
    combination: Combination,
    sources: Vec<(Source<'a>, f64)>,
    aggregate: Aggregate,
    with_scores: bool,
    /// How many members are counted at the most.
    most: usize,
}

impl<'a> Request<'a> {
    fn parse(
        state: &'a State,
        mut operands: Operands<'_>,
        combination: Combination,
        wanted: Wanted,
        command: &str,
    ) -> Result<Self, Refused> {
        let count = number::integer(operands.required()?).ok_or_else(not_an_integer)?;
        let count = usize::try_from(count).ok().filter(|count| *count > 0);
        let count = count
            .ok_or_else(|| Refused(format!("ERR at least 1 input key is needed for '{command}' command")))?;
        if operands.clone().nth(count - 1).is_none() {
            return Err(syntax_error());
        }
        let sources = operands.by_ref().take(count).map(|key| Ok((Source::find(state, key)?, 1.0)));
        let sources = sources.collect::<Result<_, Refused>>()?;
        let mut found =
            Self { combination, sources, aggregate: Aggregate::Sum, with_scores: false, most: usize::MAX };
        let has_scores = combination != Combination::Difference && wanted != Wanted::Count;
        while let Some(option) = operands.next() {
            if is(option, "WITHSCORES") && wanted == Wanted::Members {
                found.with_scores = true;
            } else if is(option, "WEIGHTS") && has_scores && operands.clone().nth(count - 1).is_some() {
                for (source, weight) in found.sources.iter_mut().zip(operands.by_ref().take(count)) {
                    let weight = float::parse(weight);
                    source.1 = weight.ok_or_else(|| Refused::new("ERR weight value is not a float"))?;
                }
            } else if is(option, "AGGREGATE") && has_scores {
                found.aggregate = match operands.next().ok_or_else(syntax_error)? {
                    name if is(name, "SUM") => Aggregate::Sum,
                    name if is(name, "MIN") => Aggregate::Min,
                    name if is(name, "MAX") => Aggregate::Max,
                    _ => return Err(syntax_error()),
                };
            } else if is(option, "LIMIT") && wanted == Wanted::Count {
                let limit = number::integer(operands.next().ok_or_else(syntax_error)?);
                let limit = limit.and_then(|limit| usize::try_from(limit).ok());
                let limit = limit.ok_or_else(|| Refused::new("ERR LIMIT can't be negative"))?;
                found.most = if limit == 0 { usize::MAX } else { limit };
            } else {
                return Err(syntax_error());
            }
        }
        Ok(found)
    }

    /// The members, in the order of their scores.
    fn members(mut self, state: &State) -> Result<Vec<Ranked<'a>>, Refused> {
        if self.combination != Combination::Difference {
            // The fewest members are looked for in the others; sums depend on the order, too.
            self.sources.sort_by_key(|(source, _)| source.len());
        }
        let mut found = match self.combination {
            Combination::Union => self.union(state)?,
            _ => self.selection(state)?,
        };
        found.sort_unstable_by(|one, other| one.1.total_cmp(&other.1).then_with(|| one.0.cmp(other.0)));
        Ok(found)
    }

    fn union(&self, state: &State) -> Result<Vec<Ranked<'a>>, Refused> {
        expect(state, self.sources.iter().map(|(source, _)| source.len()).sum(), STEPS_OF_A_NOTE)?;
        state.afford_bytes(self.sources.iter().map(|(source, _)| source.bytes()).sum())?;
        let mut found = HashMap::new();
        for (source, weight) in &self.sources {
            for (member, score) in source.members() {
                let score = number_or_zero(score * weight);
                let sum = found.entry(member).and_modify(|sum| *sum = self.aggregate.of(*sum, score));
                sum.or_insert(score);
            }
        }
        // There is one zero.
        Ok(found.into_iter().map(|(member, score)| (member, score + 0.0)).collect())
    }

    /// The members of the first source that all others have, or that none of them has.
    fn selection(&self, state: &State) -> Result<Vec<Ranked<'a>>, Refused> {
        let Some(((first, weight), others)) = self.sources.split_first() else {
            return Ok(Vec::new());
        };
        expect(state, first.len().saturating_mul(others.len() + 1), STEPS_OF_A_SEARCH)?;
        state.afford_bytes(first.bytes().saturating_mul(others.len() + 1))?;
        let chosen = |(member, score): Ranked<'a>| {
            let mut score = number_or_zero(score * weight);
            for (source, weight) in others {
                match (source.score(member), self.combination) {
                    (Some(other), Combination::Intersection) => {
                        score = self.aggregate.of(score, other * weight);
                    }
                    (None, Combination::Difference) => {}
                    _ => return None,
                }
            }
            Some((member, score + 0.0))
        };
        Ok(first.members().filter_map(chosen).take(self.most).collect())
    }
}

fn tell(
    state: &State,
    operands: Operands<'_>,
    reply: &mut BytesMut,
    combination: Combination,
    command: &str,
) -> Outcome {
    let request = Request::parse(state, operands, combination, Wanted::Members, command)?;
    let with_scores = request.with_scores;
    write_members(state, reply, request.members(state)?.into_iter(), with_scores)
}

fn zunion(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Combination::Union, "zunion")
}

fn zinter(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Combination::Intersection, "zinter")
}

fn zdiff(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Combination::Difference, "zdiff")
}

fn zintercard(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let request = Request::parse(state, operands, Combination::Intersection, Wanted::Count, "zintercard")?;
    write::count(reply, request.members(state)?.len() as u64);
    Ok(())
}

fn store(
    state: &mut State,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    combination: Combination,
    command: &'static str,
) -> Outcome {
    let destination = operands.required()?;
    let members = Request::parse(state, operands, combination, Wanted::Key, command)?.members(state)?;
    let count = members.len();
    let tables = state.new_ranking(count, members.iter().copied())?;
    state.store_ranked(destination, tables, command);
    write::count(reply, count as u64);
    Ok(())
}

fn zunionstore(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    store(state, operands, reply, Combination::Union, "zunionstore")
}

fn zinterstore(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    store(state, operands, reply, Combination::Intersection, "zinterstore")
}

fn zdiffstore(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    store(state, operands, reply, Combination::Difference, "zdiffstore")
}

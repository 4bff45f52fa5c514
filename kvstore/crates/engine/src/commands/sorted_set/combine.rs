//! Unions, intersections and differences. A set counts as a sorted set whose scores are all 1.

use std::collections::HashMap;

use super::reply::write_members;
use crate::commands::prelude::*;
use crate::types::{Scored, Set, SortedSet, float};

operations! {
    group = "sorted-set";

    /// Returns the difference between the first sorted set and the others.
    ZDIFF = reads(480, zdiff).named("zdiff", -3, Keys::counted(1)).movable_keys().slow();
    /// Stores the difference of sorted sets.
    ZDIFFSTORE = writes(481, zdiffstore).named("zdiffstore", -4, Keys::one_and_counted()).deny_oom()
        .movable_keys().access_first_and_rest(key::OVERWRITE, key::READ).slow().amplifying();
    /// Returns the intersection of sorted sets.
    ZINTER = reads(482, zinter).named("zinter", -3, Keys::counted(1)).movable_keys().slow();
    /// Returns the size of the intersection of sorted sets.
    ZINTERCARD = reads(483, zintercard).named("zintercard", -3, Keys::counted(1)).movable_keys().slow();
    /// Stores the intersection of sorted sets.
    ZINTERSTORE = writes(484, zinterstore).named("zinterstore", -4, Keys::one_and_counted()).deny_oom()
        .movable_keys().access_first_and_rest(key::OVERWRITE, key::READ).slow().amplifying();
    /// Returns the union of sorted sets.
    ZUNION = reads(485, zunion).named("zunion", -3, Keys::counted(1)).movable_keys().slow();
    /// Stores the union of sorted sets.
    ZUNIONSTORE = writes(486, zunionstore).named("zunionstore", -4, Keys::one_and_counted()).deny_oom()
        .movable_keys().access_first_and_rest(key::OVERWRITE, key::READ).slow().amplifying();
}

/// An input of a set operation.
#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    Scored(SortedSet<'a>),
    Plain(Set<'a>),
}

impl<'a> Source<'a> {
    fn find(ctx: &'a Context<'_>, key: &[u8]) -> Outcome<Self> {
        match ctx.get(key) {
            Some(record) if record.kind() == Kind::Set => Ok(Self::Plain(Set::of(record.tables(ctx.pins())))),
            _ => ctx.zset(key).map(Self::Scored),
        }
    }

    const fn len(self) -> usize {
        match self {
            Self::Scored(zset) => zset.len(),
            Self::Plain(members) => members.len(),
        }
    }

    fn bytes(self) -> usize {
        match self {
            Self::Scored(zset) => zset.bytes(),
            Self::Plain(members) => members.bytes(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Scored(zset) => zset.score(member),
            Self::Plain(members) => members.contains(member).then_some(1.0),
        }
    }

    /// The members for which `score` returns a new score, with that score.
    fn select(self, score: impl Fn(Scored<'_>) -> Option<f64>) -> Vec<Scored<'a>> {
        match self {
            Self::Scored(zset) => zset.select(0..zset.len(), |member| score(member).into()).collect(),
            Self::Plain(members) => members.select(|member| score((member, 1.0)).into()).collect(),
        }
    }

    /// The number of members that [`select`](Self::select) returns, up to `max`.
    fn count(self, score: impl Fn(Scored<'_>) -> Option<f64>, max: usize) -> usize {
        match self {
            Self::Scored(zset) => zset.scan(0..zset.len(), score).flatten().take(max).count(),
            Self::Plain(members) => members.scan(|member| score((member, 1.0))).flatten().take(max).count(),
        }
    }

    fn members(self) -> Box<dyn Iterator<Item = Scored<'a>> + 'a> {
        match self {
            Self::Scored(zset) => Box::new(zset.iter()),
            Self::Plain(members) => Box::new(members.iter().map(|member| (member, 1.0))),
        }
    }
}

/// How the scores of one member are combined.
#[derive(Clone, Copy, Debug)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the inputs that have the member.
    Count,
}

impl Aggregate {
    fn weighted(self, score: f64, weight: f64) -> f64 {
        if matches!(self, Self::Count) { weight } else { score * weight }
    }

    /// Combines two scores. The sum of opposite infinities is 0.
    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => number_or_zero(one + other),
            Self::Min if other < one => other,
            Self::Max if other > one => other,
            Self::Min | Self::Max => one,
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

/// What a command does with the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Output {
    Members,
    Count,
    Store,
}

/// A set operation with its weighted inputs.
struct Request<'a> {
    combination: Combination,
    sources: Vec<(Source<'a>, f64)>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The `LIMIT` of `ZINTERCARD`.
    limit: usize,
}

impl<'a> Request<'a> {
    fn parse(
        ctx: &'a Context<'_>,
        mut operands: Operands<'_>,
        combination: Combination,
        output: Output,
        command: &str,
    ) -> Outcome<Self> {
        let count = integer(operands.required()?)?;
        let count = usize::try_from(count).ok().filter(|count| *count > 0);
        let count = count
            .ok_or_else(|| invalid(format!("at least 1 input key is needed for '{command}' command")))?;
        if operands.clone().nth(count - 1).is_none() {
            return Err(CommandError::Syntax);
        }
        let sources = operands.by_ref().take(count).map(|key| Ok((Source::find(ctx, key)?, 1.0)));
        let sources = sources.collect::<Outcome<_>>()?;
        let mut found =
            Self { combination, sources, aggregate: Aggregate::Sum, with_scores: false, limit: usize::MAX };
        let has_scores = combination != Combination::Difference && output != Output::Count;
        while let Some(option) = operands.next() {
            if is(option, "WITHSCORES") && output == Output::Members {
                found.with_scores = true;
            } else if is(option, "WEIGHTS") && has_scores && operands.clone().nth(count - 1).is_some() {
                for (source, weight) in found.sources.iter_mut().zip(operands.by_ref().take(count)) {
                    let weight = float::parse(weight);
                    source.1 = weight.ok_or_else(|| invalid("weight value is not a float"))?;
                }
            } else if is(option, "AGGREGATE") && has_scores {
                let known = [("SUM", Aggregate::Sum), ("MIN", Aggregate::Min), ("MAX", Aggregate::Max)];
                let name = operands.next().ok_or(CommandError::Syntax)?;
                let count =
                    (is(name, "COUNT") && ctx.behavior().has_redis_8_options).then_some(Aggregate::Count);
                found.aggregate = keyword(name, known).or(count).ok_or(CommandError::Syntax)?;
            } else if is(option, "LIMIT") && output == Output::Count {
                let limit = operands.next().ok_or(CommandError::Syntax)?;
                found.limit = or_unlimited(at_least(0, limit, "LIMIT can't be negative")?);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        if combination != Combination::Difference {
            // Sort by size, to look up the members of the smallest input in the others. The order also
            // affects how floating-point sums are rounded.
            found.sources.sort_by_key(|(source, _)| source.len());
        }
        Ok(found)
    }

    /// The members of the result, ordered by score.
    fn members(self, ctx: &Context<'_>) -> Outcome<Vec<Scored<'a>>> {
        let mut found = match self.combination {
            Combination::Union => self.union(ctx)?,
            _ => self.candidates(ctx)?.select(|member| self.score(member)),
        };
        found.sort_unstable_by(|one, other| one.1.total_cmp(&other.1).then_with(|| one.0.cmp(other.0)));
        Ok(found)
    }

    fn union(&self, ctx: &Context<'_>) -> Outcome<Vec<Scored<'a>>> {
        ctx.try_charge(cost::ZSET_UNION_MEMBER, self.sources.iter().map(|(source, _)| source.len()).sum())?;
        ctx.try_charge(cost::MEMBER_BYTES, self.sources.iter().map(|(source, _)| source.bytes()).sum())?;
        let mut found = HashMap::new();
        for (source, weight) in &self.sources {
            for (member, score) in source.members() {
                let score = number_or_zero(self.aggregate.weighted(score, *weight));
                let sum = found.entry(member).and_modify(|sum| *sum = self.aggregate.of(*sum, score));
                sum.or_insert(score);
            }
        }
        // Normalize negative zero.
        Ok(found.into_iter().map(|(member, score)| (member, score + 0.0)).collect())
    }

    /// The first input, which contains the intersection or difference. Charges for looking its members up.
    fn candidates(&self, ctx: &Context<'_>) -> Outcome<Source<'a>> {
        let (first, _) = self.sources.first().ok_or(CommandError::Syntax)?;
        ctx.try_charge(cost::MEMBER_LOOKUP, first.len().saturating_mul(self.sources.len()))?;
        ctx.try_charge(cost::MEMBER_BYTES, first.bytes().saturating_mul(self.sources.len()))?;
        Ok(*first)
    }

    /// The score of a candidate in the intersection or difference, if all or none of the other inputs contain
    /// it.
    fn score(&self, (member, score): Scored<'_>) -> Option<f64> {
        let ((_, weight), others) = self.sources.split_first()?;
        let mut score = number_or_zero(self.aggregate.weighted(score, *weight));
        for (source, weight) in others {
            match (source.score(member), self.combination) {
                (Some(other), Combination::Intersection) => {
                    score = self.aggregate.of(score, self.aggregate.weighted(other, *weight));
                }
                (None, Combination::Difference) => {}
                _ => return None,
            }
        }
        Some(score + 0.0)
    }
}

fn reply_combined(
    ctx: &Context<'_>,
    operands: Operands<'_>,
    reply: &mut BytesMut,
    combination: Combination,
    command: &str,
) -> Outcome {
    let request = Request::parse(ctx, operands, combination, Output::Members, command)?;
    let with_scores = request.with_scores;
    write_members(ctx, reply, request.members(ctx)?.into_iter(), with_scores)
}

fn zunion(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_combined(ctx, operands, reply, Combination::Union, "zunion")
}

fn zinter(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_combined(ctx, operands, reply, Combination::Intersection, "zinter")
}

fn zdiff(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_combined(ctx, operands, reply, Combination::Difference, "zdiff")
}

fn zintercard(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let request = Request::parse(ctx, operands, Combination::Intersection, Output::Count, "zintercard")?;
    reply_count(reply, request.candidates(ctx)?.count(|member| request.score(member), request.limit) as u64)
}

fn store(
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    combination: Combination,
    command: &'static str,
) -> Outcome {
    let destination = operands.required()?;
    let members = Request::parse(ctx, operands, combination, Output::Store, command)?.members(ctx)?;
    let count = members.len();
    let tables = build_zset(ctx, count, members.iter().copied())?;
    ctx.replace(destination, Kind::Zset, tables, command);
    reply_count(reply, count as u64)
}

fn zunionstore(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    store(ctx, operands, reply, Combination::Union, "zunionstore")
}

fn zinterstore(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    store(ctx, operands, reply, Combination::Intersection, "zinterstore")
}

fn zdiffstore(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    store(ctx, operands, reply, Combination::Difference, "zdiffstore")
}

//! Commands that remove the members with the lowest or highest scores.

use super::reply::write_scored;
use crate::commands::prelude::*;
use crate::exec::Timeout;
use crate::types::Scored;

operations! {
    group = "sorted-set";

    /// Pops members from the first non-empty sorted set. Blocks until there is one.
    BZMPOP = writes(443, bzmpop).named("bzmpop", -5, Keys::counted(2)).movable_keys()
        .blocks(Kind::Zset, Timeout::First).access(key::READ_AND_DELETE);
    /// Pops the member with the highest score from the first non-empty sorted set. Blocks until there is one.
    BZPOPMAX = writes(444, bzpopmax).named("bzpopmax", -3, Keys::ALL_BUT_LAST).fast()
        .blocks(Kind::Zset, Timeout::Last).access(key::READ_AND_DELETE);
    /// Pops the member with the lowest score from the first non-empty sorted set. Blocks until there is one.
    BZPOPMIN = writes(445, bzpopmin).named("bzpopmin", -3, Keys::ALL_BUT_LAST).fast()
        .blocks(Kind::Zset, Timeout::Last).access(key::READ_AND_DELETE);
    /// Pops members from the first non-empty sorted set.
    ZMPOP = writes(453, zmpop).named("zmpop", -4, Keys::counted(1)).movable_keys()
        .access(key::READ_AND_DELETE);
    /// Removes and returns the members with the highest scores.
    ZPOPMAX = writes(455, zpopmax).named("zpopmax", -2, Keys::ONE).fast().access(key::READ_AND_DELETE);
    /// Removes and returns the members with the lowest scores.
    ZPOPMIN = writes(456, zpopmin).named("zpopmin", -2, Keys::ONE).fast().access(key::READ_AND_DELETE);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Min,
    Max,
}

impl End {
    fn parse(word: &[u8]) -> Outcome<Self> {
        keyword(word, [("MIN", Self::Min), ("MAX", Self::Max)]).ok_or(CommandError::Syntax)
    }
}

fn zpopmin(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    pop(ctx, operands, End::Min, reply)
}

fn zpopmax(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    pop(ctx, operands, End::Max, reply)
}

fn pop(ctx: &mut Context<'_>, mut operands: Operands<'_>, end: End, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let wanted = operands.next();
    if operands.next().is_some() {
        return Err(CommandError::Syntax);
    }
    let count = wanted.map_or(Ok(1), pop_count)?;
    let popped = popped(ctx, key, end, count)?;
    if wanted.is_some() {
        write::pairs(reply, popped.len());
    } else {
        write::array(reply, 2 * popped.len());
    }
    write_scored(reply, popped.iter().map(|(member, score)| (&member[..], *score)));
    Ok(())
}

fn zmpop(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (keys, end, count) = multi_pop(operands, End::parse)?;
    pop_first(ctx, &keys, end, count, reply)
}

/// Pops from the first key that exists, and replies with that key and the members.
fn pop_first(ctx: &mut Context<'_>, keys: &[&[u8]], end: End, count: usize, reply: &mut BytesMut) -> Outcome {
    let Some(key) = keys.iter().find(|key| ctx.get(key).is_some()) else {
        return reply_null_array(reply);
    };
    let popped = popped(ctx, key, end, count)?;
    write::array(reply, 2);
    write::bulk(reply, key);
    write::array(reply, popped.len());
    for (member, score) in &popped {
        write::array(reply, 2);
        write_scored(reply, [(&member[..], *score)].into_iter());
    }
    Ok(())
}

/// Removes up to `count` members from one end and returns them in the order in which they were popped.
fn popped(ctx: &mut Context<'_>, key: &[u8], end: End, count: usize) -> Outcome<Vec<(Vec<u8>, f64)>> {
    let zset = ctx.zset(key)?;
    let len = zset.len();
    let count = count.min(len);
    if count == 0 {
        return Ok(Vec::new());
    }
    ctx.try_charge(cost::ZSET_WRITE, count)?;
    let ranks = if end == End::Min { 0..count } else { len - count..len };
    charge_selection(ctx, count, zset.bytes(), || zset.scan(ranks.clone(), |(member, _)| member.len()))?;
    let own = |(member, score): Scored<'_>| (member.to_vec(), score);
    let (event, popped) = match end {
        End::Min => ("zpopmin", zset.scan(ranks.clone(), own).collect()),
        End::Max => ("zpopmax", zset.scan_back(ranks.clone(), own).collect()),
    };
    ctx.update_zset(key, |zset| zset.remove_ranks(ranks))?;
    ctx.notify(Classes::ZSET, event, key);
    ctx.notify_if_deleted(key);
    Ok(popped)
}

fn bzmpop(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let timeout = operands.required()?;
    let (keys, end, count) = multi_pop(operands, End::parse)?;
    check_timeout(ctx, timeout)?;
    pop_first(ctx, &keys, end, count, reply)
}

fn bzpopmax(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    pop_one(ctx, operands, End::Max, reply)
}

fn bzpopmin(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    pop_one(ctx, operands, End::Min, reply)
}

fn pop_one(ctx: &mut Context<'_>, operands: Operands<'_>, end: End, reply: &mut BytesMut) -> Outcome {
    let mut keys: Vec<&[u8]> = operands.collect();
    check_timeout(ctx, keys.pop().unwrap_or_default())?;
    let Some(key) = keys.into_iter().find(|key| ctx.get(key).is_some()) else {
        return reply_null_array(reply);
    };
    let popped = popped(ctx, key, end, 1)?;
    write::array(reply, 1 + 2 * popped.len());
    write::bulk(reply, key);
    write_scored(reply, popped.iter().map(|(member, score)| (&member[..], *score)));
    Ok(())
}

//! Commands that add, remove and look up members.

use super::reply::write_members;
use crate::commands::prelude::*;
use crate::types::{SCORE_BYTES, SortedSet, float};

operations! {
    group = "sorted-set";

    /// Adds members or updates their scores.
    ZADD = writes(450, zadd).named("zadd", -4, Keys::ONE).deny_oom().fast().access(key::UPDATE).light();
    /// Returns the number of members.
    ZCARD = reads(451, zcard).named("zcard", 2, Keys::ONE).fast().access(key::METADATA);
    /// Increments the score of a member.
    ZINCRBY = writes(452, zincrby).named("zincrby", 4, Keys::ONE).deny_oom().fast().light();
    /// Returns the scores of members.
    ZMSCORE = reads(454, zmscore).named("zmscore", -3, Keys::ONE).fast();
    /// Returns random members.
    ZRANDMEMBER = reads(457, zrandmember).named("zrandmember", -2, Keys::ONE).loads(Loads::Anywhere);
    /// Returns the rank of a member, by ascending score.
    ZRANK = reads(458, zrank).named("zrank", -3, Keys::ONE).fast();
    /// Removes members.
    ZREM = writes(459, zrem).named("zrem", -3, Keys::ONE).fast().access(key::DELETE).light();
    /// Returns the rank of a member, by descending score.
    ZREVRANK = reads(460, zrevrank).named("zrevrank", -3, Keys::ONE).fast();
    /// Iterates over members and their scores.
    ZSCAN = reads(461, zscan).named("zscan", -3, Keys::ONE);
    /// Returns the score of a member.
    ZSCORE = reads(462, zscore).named("zscore", 3, Keys::ONE).fast();
}

fn zadd(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    add(ctx, operands, Vec::new(), reply)
}

fn zincrby(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    add(ctx, operands, vec!["INCR"], reply)
}

/// Parses a key, options and score-member pairs, and executes `ZADD`.
fn add(
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    mut options: Vec<&'static str>,
    reply: &mut BytesMut,
) -> Outcome {
    let key = operands.required()?;
    options.extend(take_options(&mut operands, &["NX", "XX", "GT", "LT", "CH", "INCR"]));
    let has = |option| options.contains(&option);
    let count = operands.clone().count();
    if count == 0 || count % 2 == 1 {
        return Err(CommandError::Syntax);
    }
    if has("NX") && has("XX") {
        return Err(invalid("XX and NX options at the same time are not compatible"));
    }
    if ["GT", "LT", "NX"].into_iter().filter(|option| has(option)).count() > 1 {
        return Err(invalid("GT, LT, and/or NX options at the same time are not compatible"));
    }
    if has("INCR") && count > 2 {
        return Err(invalid("INCR option supports a single increment-element pair"));
    }
    let mut members = Vec::new();
    while let (Some(score), Some(member)) = (operands.next(), operands.next()) {
        members.push((member, float::required(score)?));
    }
    set_scores(ctx, key, &members, &options, reply)
}

fn zrem(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    ctx.try_charge(cost::ZSET_WRITE, operands.clone().count())?;
    let removed = ctx.update_zset(key, |zset| operands.filter(|member| zset.remove(member)).count())?;
    if removed > 0 {
        ctx.notify(Classes::ZSET, "zrem", key);
        ctx.notify_if_deleted(key);
    }
    reply_count(reply, removed as u64)
}

fn zcard(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_count(reply, ctx.zset(operands.required()?)?.len() as u64)
}

fn zscore(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let zset = ctx.zset(operands.required()?)?;
    write_score(reply, zset.score(operands.required()?));
    Ok(())
}

fn zmscore(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let zset = ctx.zset(operands.required()?)?;
    let count = operands.clone().count();
    ctx.try_charge(cost::MEMBER_LOOKUP, count)?;
    write::array(reply, count);
    operands.for_each(|member| write_score(reply, zset.score(member)));
    Ok(())
}

fn zrank(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_rank(ctx, operands, reply, "zrank", |rank, _| rank)
}

fn zrevrank(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_rank(ctx, operands, reply, "zrevrank", |rank, members| members - 1 - rank)
}

fn reply_rank(
    ctx: &Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    command: &str,
    convert: fn(usize, usize) -> usize,
) -> Outcome {
    let key = operands.required()?;
    let member = operands.required()?;
    let option = operands.next();
    if operands.next().is_some() {
        return Err(CommandError::WrongArity(command.into()));
    }
    if option.is_some_and(|option| !is(option, "WITHSCORE")) {
        return Err(CommandError::Syntax);
    }
    let zset = ctx.zset(key)?;
    let Some((rank, score)) = zset.rank(member) else {
        return if option.is_some() { reply_null_array(reply) } else { reply_null(reply) };
    };
    let rank = convert(rank, zset.len()) as u64;
    if option.is_none() {
        return reply_count(reply, rank);
    }
    write::array(reply, 2);
    write::count(reply, rank);
    write::double(reply, score);
    Ok(())
}

fn zscan(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let scan = MemberScan::from(ctx, operands.required()?)?;
    let Some(record) = ctx.find(key, Kind::Zset)? else {
        return write_page(ctx, reply, 0, [].into_iter());
    };
    let scan = scan.with(ctx, operands, "ZSCAN")?;
    let zset = SortedSet::of(record.tables(ctx.pins()));
    let mut page = scan.page(ctx);
    let found = zset.walk(scan.position(), |at, member| page.choose(at, member, SCORE_BYTES));
    let convert = |(member, score)| (member, number::decimal(score));
    let found: Vec<_> = found.map(convert).collect();
    let next = page.finish()?;
    let width = if scan.without_values { 1 } else { 2 };
    let strings =
        found.iter().flat_map(|(member, score)| [*member, score.as_bytes()].into_iter().take(width));
    write_page(ctx, reply, next, strings)
}

fn zrandmember(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let wanted = operands.next();
    let option = operands.next();
    let Some(wanted) = wanted else {
        let zset = ctx.zset(key)?;
        return reply_optional(reply, zset.at(ctx.random_below(zset.len())).map(|(member, _)| member));
    };
    let wanted = negatable(wanted)?;
    if operands.next().is_some() || option.is_some_and(|option| !is(option, "WITHSCORES")) {
        return Err(CommandError::Syntax);
    }
    if option.is_some() && wanted.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(invalid("value is out of range"));
    }
    let zset = ctx.zset(key)?;
    let chosen = sample_positions(ctx, zset.len(), wanted)?;
    check_selection(ctx, chosen.len(), zset.bytes(), || chosen.iter().map(|rank| zset.length_at(*rank)))?;
    let chosen: Vec<_> = chosen.into_iter().filter_map(|rank| zset.at(rank)).collect();
    write_members(ctx, reply, chosen.into_iter(), option.is_some())
}

//! Commands that set or report the TTL of fields.

use crate::commands::prelude::*;

operations! {
    group = "hash";

    /// Sets the TTL of fields in seconds.
    HEXPIRE = writes(386, hexpire).named("hexpire", -6, Keys::ONE).deny_oom().fast().timed()
        .access(key::UPDATE);
    /// Sets the expiry time of fields as a Unix timestamp in seconds.
    HEXPIREAT = writes(387, hexpireat).named("hexpireat", -6, Keys::ONE).deny_oom().fast().timed()
        .access(key::UPDATE);
    /// Returns the expiry time of fields as a Unix timestamp in seconds.
    HEXPIRETIME = reads(388, hexpiretime).named("hexpiretime", -5, Keys::ONE).fast().timed();
    /// Removes the TTL of fields.
    HPERSIST = writes(389, hpersist).named("hpersist", -5, Keys::ONE).fast().timed().access(key::UPDATE);
    /// Sets the TTL of fields in milliseconds.
    HPEXPIRE = writes(390, hpexpire).named("hpexpire", -6, Keys::ONE).deny_oom().fast().timed()
        .access(key::UPDATE);
    /// Sets the expiry time of fields as a Unix timestamp in milliseconds.
    HPEXPIREAT = writes(391, hpexpireat).named("hpexpireat", -6, Keys::ONE).deny_oom().fast().timed()
        .access(key::UPDATE);
    /// Returns the expiry time of fields as a Unix timestamp in milliseconds.
    HPEXPIRETIME = reads(392, hpexpiretime).named("hpexpiretime", -5, Keys::ONE).fast().timed();
    /// Returns the TTL of fields in milliseconds.
    HPTTL = reads(393, hpttl).named("hpttl", -5, Keys::ONE).fast().timed();
    /// Returns the TTL of fields in seconds.
    HTTL = reads(394, httl).named("httl", -5, Keys::ONE).fast().timed();
}

/// The latest expiry time that Redis allows for a field, in Unix milliseconds.
const MAX_EXPIRY_TIME: i64 = (1 << 46) - 1;

/// The reply for a field that does not exist.
const MISSING: i64 = -2;

/// Parses `FIELDS count` and returns the field names that follow.
pub(super) fn names<'a>(mut operands: Operands<'a>, count_error: &'static str) -> Outcome<Operands<'a>> {
    if !operands.next().is_some_and(|word| is(word, "FIELDS")) {
        return Err(invalid("Mandatory argument FIELDS is missing or not at the right position"));
    }
    let count = operands.next().and_then(number::integer).filter(|count| *count > 0);
    let count = count.ok_or_else(|| invalid(count_error))?;
    if usize::try_from(count) != Ok(operands.clone().count()) {
        return Err(invalid("The `numfields` parameter must match the number of arguments"));
    }
    Ok(operands)
}

/// Parses an expiry time, which may be in the past.
pub(super) fn expires_at(ctx: &Context<'_>, unit: TimeUnit, amount: &[u8], command: &str) -> Outcome<u64> {
    let amount = integer(amount)?;
    if amount < 0 {
        return Err(invalid("invalid expire time, must be >= 0"));
    }
    let unix_millis = unit.unix_millis(ctx, amount)?.filter(|unix_millis| *unix_millis <= MAX_EXPIRY_TIME);
    let unix_millis = unix_millis.and_then(|unix_millis| u64::try_from(unix_millis).ok());
    unix_millis.ok_or_else(|| invalid(format!("invalid expire time in '{command}' command")))
}

fn expire(
    unit: TimeUnit,
    command: &str,
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    /// The per-field replies: the TTL was set, the condition was not met, or the field was deleted.
    const SET: i64 = 1;
    const CONDITION_NOT_MET: i64 = 0;
    const REMOVED: i64 = 2;

    let key = operands.required()?;
    ctx.find(key, Kind::Hash)?;
    let expires_at = expires_at(ctx, unit, operands.required()?, command)?;
    let condition = operands.clone().next().and_then(Condition::parse);
    if condition.is_some() {
        operands.next();
    }
    let names = names(operands, "Parameter `numFields` should be greater than 0")?;
    charge_rewrites(ctx, key, names.clone())?;
    let has_passed = ctx.has_passed(expires_at);
    let results = ctx.update_hash(key, |hash| {
        let mut results = Vec::new();
        for name in names {
            let present = hash.view().map_field(name, |field| field.expires_at);
            let is_allowed =
                |present| condition.is_none_or(|condition| condition.allows(present, expires_at as i64));
            results.push(match present {
                None => MISSING,
                Some(present) if !is_allowed(present) => CONDITION_NOT_MET,
                Some(_) if has_passed => {
                    hash.remove(name);
                    REMOVED
                }
                Some(_) => {
                    hash.set_expiry(name, Some(expires_at));
                    SET
                }
            });
        }
        results
    })?;
    if results.contains(&REMOVED) {
        ctx.notify(Classes::HASH, "hdel", key);
        ctx.notify_if_deleted(key);
    } else if results.contains(&SET) {
        ctx.notify(Classes::HASH, "hexpire", key);
    }
    write_numbers(reply, &results);
    Ok(())
}

/// Charges for rewriting the values of these fields, which a change of their TTLs requires.
pub(super) fn charge_rewrites<'a>(
    ctx: &Context<'_>,
    key: &[u8],
    names: impl Iterator<Item = &'a [u8]> + Clone,
) -> Outcome {
    ctx.try_charge(cost::MEMBER_WRITE, names.clone().count())?;
    let fields = ctx.hash(key)?;
    ctx.try_charge(
        cost::MEMBER_BYTES,
        names.filter_map(|name| fields.map_field(name, |field| field.value.len())).sum(),
    )
}

fn write_numbers(reply: &mut BytesMut, numbers: &[i64]) {
    write::array(reply, numbers.len());
    numbers.iter().for_each(|number| write::integer(reply, *number));
}

fn hexpire(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire(TimeUnit::Seconds, "hexpire", ctx, operands, reply)
}

fn hpexpire(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire(TimeUnit::Millis, "hpexpire", ctx, operands, reply)
}

fn hexpireat(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire(TimeUnit::UnixSeconds, "hexpireat", ctx, operands, reply)
}

fn hpexpireat(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire(TimeUnit::UnixMillis, "hpexpireat", ctx, operands, reply)
}

pub(super) const COUNT_ERROR: &str = "Number of fields must be a positive integer";

fn hpersist(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    /// The per-field replies: the TTL was removed, or the field had no TTL.
    const PERSISTED: i64 = 1;
    const HAD_NONE: i64 = -1;

    let key = operands.required()?;
    ctx.find(key, Kind::Hash)?;
    let names = names(operands, COUNT_ERROR)?;
    charge_rewrites(ctx, key, names.clone())?;

    let results = ctx.update_hash(key, |hash| {
        let mut results = Vec::new();
        for name in names {
            results.push(match hash.view().map_field(name, |field| field.expires_at) {
                None => MISSING,
                Some(None) => HAD_NONE,
                Some(_) => {
                    hash.set_expiry(name, None);
                    PERSISTED
                }
            });
        }
        results
    })?;
    if results.contains(&PERSISTED) {
        ctx.notify(Classes::HASH, "hpersist", key);
    }
    write_numbers(reply, &results);
    Ok(())
}

/// Replies for each field with its converted expiry time, -1 if it has no TTL, or -2 if it does not exist.
fn reply_expiries(
    ctx: &Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    results: impl Fn(u64) -> u64,
) -> Outcome {
    let fields = ctx.hash(operands.required()?)?;
    let names = names(operands, COUNT_ERROR)?;
    ctx.try_charge(cost::MEMBER_LOOKUP, names.clone().count())?;
    write::array(reply, names.clone().count());
    for name in names {
        match fields.map_field(name, |field| field.expires_at) {
            None => write::integer(reply, MISSING),
            Some(None) => write::integer(reply, -1),
            Some(Some(expires_at)) => write::count(reply, results(expires_at)),
        }
    }
    Ok(())
}

fn httl(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_expiries(ctx, operands, reply, |expires_at| remaining_ttl(ctx, expires_at).div_ceil(1_000))
}

fn hpttl(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_expiries(ctx, operands, reply, |expires_at| remaining_ttl(ctx, expires_at))
}

fn hexpiretime(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_expiries(ctx, operands, reply, |expires_at| ctx.date_of(expires_at).div_ceil(1_000))
}

fn hpexpiretime(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_expiries(ctx, operands, reply, |expires_at| ctx.date_of(expires_at))
}

//! Commands that set or report the TTL of a key.

use crate::commands::prelude::*;

operations! {
    group = "generic";

    /// Sets the TTL of a key in seconds.
    EXPIRE = writes(262, expire).named("expire", -3, Keys::ONE).fast().timed().access(key::UPDATE).light();
    /// Sets the expiry time of a key as a Unix timestamp in seconds.
    EXPIREAT = writes(264, expireat).named("expireat", -3, Keys::ONE).fast().timed().access(key::UPDATE)
        .light();
    /// Returns the expiry time of a key as a Unix timestamp in seconds.
    EXPIRETIME = reads(272, expiretime).named("expiretime", 2, Keys::ONE).fast().timed().no_touch();
    /// Removes the TTL of a key.
    PERSIST = writes(266, persist).named("persist", 2, Keys::ONE).fast().timed().access(key::UPDATE).light();
    /// Sets the TTL of a key in milliseconds.
    PEXPIRE = writes(263, pexpire).named("pexpire", -3, Keys::ONE).fast().timed().access(key::UPDATE).light();
    /// Sets the expiry time of a key as a Unix timestamp in milliseconds.
    PEXPIREAT = writes(265, pexpireat).named("pexpireat", -3, Keys::ONE).fast().timed().access(key::UPDATE)
        .light();
    /// Returns the expiry time of a key as a Unix timestamp in milliseconds.
    PEXPIRETIME = reads(273, pexpiretime).named("pexpiretime", 2, Keys::ONE).fast().timed().no_touch();
    /// Returns the TTL of a key in milliseconds.
    PTTL = reads(271, pttl).named("pttl", 2, Keys::ONE).fast().timed().no_touch();
    /// Returns the TTL of a key in seconds.
    TTL = reads(270, ttl).named("ttl", 2, Keys::ONE).fast().timed().no_touch();
}

fn parse_conditions(operands: Operands<'_>) -> Outcome<Vec<Condition>> {
    let unsupported = |option| invalid(format!("Unsupported option {}", String::from_utf8_lossy(option)));
    let conditions = operands.map(|option| Condition::parse(option).ok_or_else(|| unsupported(option)));
    let conditions = conditions.collect::<Outcome<Vec<_>>>()?;
    if conditions.contains(&Condition::Nx) && conditions.iter().any(|other| *other != Condition::Nx) {
        return Err(invalid("NX and XX, GT or LT options at the same time are not compatible"));
    }
    if conditions.contains(&Condition::Gt) && conditions.contains(&Condition::Lt) {
        return Err(invalid("GT and LT options at the same time are not compatible"));
    }
    Ok(conditions)
}

fn expire_in(
    unit: TimeUnit,
    command: &str,
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let key = operands.required()?;
    let amount = operands.required()?;
    let conditions = parse_conditions(operands)?;
    let amount = integer(amount)?;
    let unix_millis = unit.unix_millis(ctx, amount)?.ok_or_else(|| invalid_expire_time(command))?;
    let allows = |record: &Record| conditions.iter().all(|it| it.allows(record.expires_at(), unix_millis));
    let allowed = ctx.get(key).is_some_and(allows);
    if allowed {
        expire_at(ctx, key, u64::try_from(unix_millis).unwrap_or_default());
    }
    reply_integer(reply, allowed)
}

fn expire(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire_in(TimeUnit::Seconds, "expire", ctx, operands, reply)
}

fn pexpire(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire_in(TimeUnit::Millis, "pexpire", ctx, operands, reply)
}

fn expireat(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire_in(TimeUnit::UnixSeconds, "expireat", ctx, operands, reply)
}

fn pexpireat(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire_in(TimeUnit::UnixMillis, "pexpireat", ctx, operands, reply)
}

fn persist(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let has_deadline = ctx.get(key).is_some_and(|record| record.expires_at().is_some());
    if has_deadline {
        ctx.set_expiry(key, None);
        ctx.notify(Classes::GENERIC, "persist", key);
    }
    reply_integer(reply, has_deadline)
}

/// Replies with the converted expiry time, -1 if the key has no TTL, or -2 if it does not exist.
fn reply_expiry(
    ctx: &Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    convert: impl FnOnce(u64) -> u64,
) -> Outcome {
    match ctx.get(operands.required()?).map(Record::expires_at) {
        None => reply_integer(reply, -2),
        Some(None) => reply_integer(reply, -1),
        Some(Some(expires_at)) => reply_count(reply, convert(expires_at)),
    }
}

fn in_seconds(millis: u64) -> u64 {
    millis.saturating_add(500) / 1_000
}

fn ttl(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_expiry(ctx, operands, reply, |expires_at| in_seconds(remaining_ttl(ctx, expires_at)))
}

fn pttl(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_expiry(ctx, operands, reply, |expires_at| remaining_ttl(ctx, expires_at))
}

fn expiretime(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_expiry(ctx, operands, reply, |expires_at| in_seconds(ctx.date_of(expires_at)))
}

fn pexpiretime(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_expiry(ctx, operands, reply, |expires_at| ctx.date_of(expires_at))
}

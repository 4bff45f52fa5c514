//! Commands that set or report the TTL of a key.

use bytes::BytesMut;
use kvstore_resp::{is, write};

use crate::{
    commands::common::{TimeUnit, expire_at, integer, invalid_expire_time, remaining_ttl},
    exec::{Classes, Context, operations, reads, writes},
    spec::{CommandError, Keys, Operands, Outcome, key_specs as key},
    store::Record,
};

operations! {
    group = "generic";

    /// Sets the TTL of a key in seconds.
    EXPIRE = writes(262, expire).named("expire", -3, Keys::ONE).fast().timed().access(key::UPDATE);
    /// Sets the expiry time of a key as a Unix timestamp in seconds.
    EXPIREAT = writes(264, expireat).named("expireat", -3, Keys::ONE).fast().timed().access(key::UPDATE);
    /// Returns the expiry time of a key as a Unix timestamp in seconds.
    EXPIRETIME = reads(272, expiretime).named("expiretime", 2, Keys::ONE).fast().timed();
    /// Removes the TTL of a key.
    PERSIST = writes(266, persist).named("persist", 2, Keys::ONE).fast().timed().access(key::UPDATE);
    /// Sets the TTL of a key in milliseconds.
    PEXPIRE = writes(263, pexpire).named("pexpire", -3, Keys::ONE).fast().timed().access(key::UPDATE);
    /// Sets the expiry time of a key as a Unix timestamp in milliseconds.
    PEXPIREAT = writes(265, pexpireat).named("pexpireat", -3, Keys::ONE).fast().timed().access(key::UPDATE);
    /// Returns the expiry time of a key as a Unix timestamp in milliseconds.
    PEXPIRETIME = reads(273, pexpiretime).named("pexpiretime", 2, Keys::ONE).fast().timed();
    /// Returns the TTL of a key in milliseconds.
    PTTL = reads(271, pttl).named("pttl", 2, Keys::ONE).fast().timed();
    /// Returns the TTL of a key in seconds.
    TTL = reads(270, ttl).named("ttl", 2, Keys::ONE).fast().timed();
}

/// The options `NX`, `XX`, `GT` and `LT`.
#[derive(Clone, Copy, Debug, Default)]
struct Conditions {
    only_without_ttl: bool,
    only_with_ttl: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Conditions {
    fn parse(operands: Operands<'_>) -> Result<Self, CommandError> {
        let mut found = Self::default();
        for option in operands {
            let condition = [
                ("NX", &mut found.only_without_ttl),
                ("XX", &mut found.only_with_ttl),
                ("GT", &mut found.if_later),
                ("LT", &mut found.if_earlier),
            ];
            let condition = condition.into_iter().find(|(name, _)| is(option, name));
            let (_, is_set) = condition.ok_or_else(|| {
                CommandError::invalid(format!("Unsupported option {}", String::from_utf8_lossy(option)))
            })?;
            *is_set = true;
        }
        if found.only_without_ttl && (found.only_with_ttl || found.if_later || found.if_earlier) {
            return Err(CommandError::invalid(
                "NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if found.if_later && found.if_earlier {
            return Err(CommandError::invalid("GT and LT options at the same time are not compatible"));
        }
        Ok(found)
    }

    /// No TTL counts as an infinite one.
    fn allow(self, present: Option<u64>, unix_millis: i64) -> bool {
        let present = present.map(|present| i64::try_from(present).unwrap_or(i64::MAX));
        !(self.only_without_ttl && present.is_some()
            || self.only_with_ttl && present.is_none()
            || self.if_later && present.is_none_or(|present| unix_millis <= present)
            || self.if_earlier && present.is_some_and(|present| unix_millis >= present))
    }
}

fn expire_in(
    unit: TimeUnit,
    command: &str,
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let (key, amount) = (operands.required()?, operands.required()?);
    let conditions = Conditions::parse(operands)?;
    let amount = integer(amount)?;
    let unix_millis = unit.unix_millis(ctx, amount)?.ok_or_else(|| invalid_expire_time(command))?;
    let record = ctx.get(key);
    let allowed = record.is_some_and(|record| conditions.allow(record.expires_at(), unix_millis));
    if allowed {
        expire_at(ctx, key, u64::try_from(unix_millis).unwrap_or_default());
    }
    write::integer(reply, i64::from(allowed));
    Ok(())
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
    write::integer(reply, i64::from(has_deadline));
    Ok(())
}

/// Replies with the converted expiry time, -1 if the key has no TTL, or -2 if it does not exist.
fn reply_expiry(
    ctx: &Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    convert: impl FnOnce(u64) -> u64,
) -> Outcome {
    match ctx.get(operands.required()?).map(Record::expires_at) {
        None => write::integer(reply, -2),
        Some(None) => write::integer(reply, -1),
        Some(Some(expires_at)) => write::count(reply, convert(expires_at)),
    }
    Ok(())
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
    reply_expiry(ctx, operands, reply, in_seconds)
}

fn pexpiretime(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_expiry(ctx, operands, reply, |expires_at| expires_at)
}

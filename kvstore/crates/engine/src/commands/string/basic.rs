//! Commands that read and write whole strings, ranges and counters.

use bytes::BufMut;

use super::options::{Comparison, SetOptions};
use crate::commands::prelude::*;
use crate::spec::KeyFlags;
use crate::types::{LongDouble, substring};

operations! {
    group = "string";

    /// Appends to the value of a key.
    APPEND = writes(4, append).named("append", 3, Keys::ONE).deny_oom().fast().access(key::INSERT);
    /// Sets a key if it has an expected value, and returns whether it did.
    CAS = writes(10, cas).named("cas", 4, Keys::ONE).deny_oom().fast();
    /// Decrements an integer by one.
    DECR = writes(6, decr).named("decr", 2, Keys::ONE).deny_oom().fast().light();
    /// Decrements an integer.
    DECRBY = writes(8, decrby).named("decrby", 3, Keys::ONE).deny_oom().fast().light();
    /// Returns the value of a key.
    GET = reads(128, get).named("get", 2, Keys::ONE).fast().loads(Loads::Anywhere);
    /// Returns the value of a key and deletes the key.
    GETDEL = writes(256, getdel).named("getdel", 2, Keys::ONE).fast().access(key::READ_AND_DELETE);
    /// Returns the value of a key and changes its TTL.
    GETEX = writes(269, getex).named("getex", -2, Keys::ONE).fast().timed();
    /// Returns a substring of a value.
    GETRANGE = reads(259, getrange).named("getrange", 4, Keys::ONE);
    /// Sets a key and returns its old value.
    GETSET = writes(257, getset).named("getset", 3, Keys::ONE).deny_oom().fast();
    /// Increments an integer by one.
    INCR = writes(5, incr).named("incr", 2, Keys::ONE).deny_oom().fast().light();
    /// Increments an integer.
    INCRBY = writes(7, incrby).named("incrby", 3, Keys::ONE).deny_oom().fast().light();
    /// Increments a floating-point number.
    INCRBYFLOAT = writes(300, incrbyfloat).named("incrbyfloat", 3, Keys::ONE).deny_oom().fast();
    /// Returns the values of keys.
    MGET = reads(129, mget).named("mget", -2, Keys::ALL).fast();
    /// Sets several keys atomically.
    MSET = writes(3, mset).named("mset", -3, Keys::PAIRS).deny_oom().access(key::OVERWRITE)
        .loads(Loads::Nothing).light();
    /// Sets several keys atomically if none of them exists.
    MSETNX = writes(318, msetnx).named("msetnx", -3, Keys::PAIRS).deny_oom().access(key::CREATE)
        .loads(Loads::Nothing);
    /// Sets a key with a TTL in milliseconds.
    PSETEX = writes(268, psetex).named("psetex", 4, Keys::ONE).deny_oom().timed().access(key::OVERWRITE)
        .loads(Loads::Nothing).light();
    /// Sets the value of a key, optionally with a condition and a TTL.
    SET = writes(1, set).named("set", -3, Keys::ONE).deny_oom().timed_from(3)
        .access_by_options(key::VARIABLE, set_key_flags).loads_by_operands(set_loads).light();
    /// Sets a key with a TTL in seconds.
    SETEX = writes(267, setex).named("setex", 4, Keys::ONE).deny_oom().timed().access(key::OVERWRITE)
        .loads(Loads::Nothing).light();
    /// Sets a key if it does not exist.
    SETNX = writes(2, setnx).named("setnx", 3, Keys::ONE).deny_oom().fast().access(key::CREATE)
        .loads(Loads::Nothing).light();
    /// Overwrites part of a value, starting at an offset.
    SETRANGE = writes(258, setrange).named("setrange", 4, Keys::ONE).deny_oom().access(key::UPDATE);
    /// Returns the length of a value.
    STRLEN = reads(130, strlen).named("strlen", 2, Keys::ONE).fast().access(key::METADATA);
    /// Returns a substring of a value. The former name of GETRANGE.
    SUBSTR = GETRANGE.alias("substr");
}

/// `SET` reads the old value only for `GET` and for comparisons.
fn set_loads(operands: Operands<'_>) -> Loads {
    let ignores_value = |option: &[u8]| {
        option.first().is_some_and(u8::is_ascii_digit)
            || ["NX", "XX", "EX", "PX", "EXAT", "PXAT", "KEEPTTL"].iter().any(|word| is(option, word))
    };
    if operands.skip(2).all(ignores_value) { Loads::Nothing } else { Loads::Keys }
}

fn get(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write_stored(reply, ctx.string(operands.required()?)?)
}

fn mget(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let values = operands.clone().filter_map(|key| ctx.get(key));
    let bytes: usize = values.map(Record::string_len).sum();
    check_reply_bytes(ctx, bytes, |max| {
        format!("the values have {bytes} bytes, one reply may have {max}; ask for fewer keys at once")
    })?;
    write::array(reply, operands.clone().count());
    for key in operands {
        // As in Redis, a value of another type yields a null.
        write_stored(reply, ctx.string(key).ok().flatten())?;
    }
    Ok(())
}

fn strlen(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let string = ctx.string(operands.required()?)?;
    reply_count(reply, string.map_or(0, |string| string.len() as u64))
}

fn set(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let new = operands.required()?;
    let SetOptions { precondition, returns_old, ttl } = SetOptions::parse(ctx, operands)?;
    let expires_at = match ttl {
        TtlOption::Clear => None,
        TtlOption::Keep => ctx.get(key).and_then(Record::expires_at),
        TtlOption::Set(unit, amount) => Some(unit.expires_at(ctx, amount, "set")?),
    };
    let allowed = precondition.map_or(Ok(true), |precondition| precondition.holds(ctx, key))?;
    if returns_old {
        write_stored(reply, ctx.string(key)?)?;
    }
    if allowed {
        ctx.set_with_expiry(key, new, expires_at);
        ctx.notify(Classes::STRING, "set", key);
        if matches!(ttl, TtlOption::Set(..)) {
            ctx.notify(Classes::GENERIC, "expire", key);
        }
    }
    if !returns_old {
        reply.put_slice(if allowed { write::OK } else { write::NULL });
    }
    Ok(())
}

fn setnx(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let value = operands.required()?;
    let free = ctx.get(key).is_none();
    if free {
        ctx.set(key, value);
        ctx.notify(Classes::STRING, "set", key);
    }
    reply_integer(reply, free)
}

/// Checks that the operands form complete key-value pairs.
fn check_pairs(command: &str, operands: &Operands<'_>) -> Outcome {
    if operands.clone().count() % 2 == 1 {
        return Err(CommandError::WrongArity(command.into()));
    }
    Ok(())
}

fn set_pairs(ctx: &mut Context<'_>, mut operands: Operands<'_>) {
    while let (Some(key), Some(value)) = (operands.next(), operands.next()) {
        ctx.set(key, value);
        ctx.notify(Classes::STRING, "set", key);
    }
}

fn mset(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    check_pairs("mset", &operands)?;
    set_pairs(ctx, operands);
    reply_ok(reply)
}

fn msetnx(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    check_pairs("msetnx", &operands)?;
    let are_free = operands.clone().step_by(2).all(|key| ctx.get(key).is_none());
    if are_free {
        set_pairs(ctx, operands);
    }
    reply_integer(reply, are_free)
}

fn append(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let suffix = operands.required()?;
    let present = ctx.string(key)?.unwrap_or_default();
    let end = present.len() + suffix.len();
    if end > ctx.max_string_bytes() {
        return Err(CommandError::ValueTooLong);
    }
    ctx.charge_string_write(present, end);
    let len = ctx.keyspace_mut().append(key, suffix);
    ctx.notify(Classes::STRING, "append", key);
    reply_count(reply, len as u64)
}

fn incr(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    add(ctx, operands.required()?, 1, reply)
}

fn decr(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    add(ctx, operands.required()?, -1, reply)
}

fn incrby(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let amount = integer(operands.required()?)?;
    add(ctx, key, amount, reply)
}

fn decrby(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let amount = integer(operands.required()?)?;
    let amount = amount.checked_neg().ok_or_else(|| invalid("decrement would overflow"))?;
    add(ctx, key, amount, reply)
}

fn add(ctx: &mut Context<'_>, key: &[u8], amount: i64, reply: &mut BytesMut) -> Outcome {
    let present = ctx.string(key)?.map_or(Ok(0), |text| integer(text.as_flat().unwrap_or_default()))?;
    let sum = present.checked_add(amount).ok_or(CommandError::Overflow)?;
    number::digits(sum, |text| ctx.set_keeping_expiry(key, text));
    ctx.notify(Classes::STRING, "incrby", key);
    reply_integer(reply, sum)
}

fn cas(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let old = operands.required()?;
    let new = operands.required()?;
    let equal = ctx.string(key)? == Some(StringRef::Flat(old));
    if equal {
        ctx.set_keeping_expiry(key, new);
        ctx.notify(Classes::STRING, "set", key);
    }
    reply_integer(reply, equal)
}

fn getdel(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    write_stored(reply, ctx.string(key)?)?;
    ctx.delete(key);
    Ok(())
}

fn getset(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let value = operands.required()?;
    write_stored(reply, ctx.string(key)?)?;
    ctx.set(key, value);
    ctx.notify(Classes::STRING, "set", key);
    Ok(())
}

fn incrbyfloat(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let amount = operands.required()?;
    let number = |text: &[u8]| LongDouble::parse(text).ok_or(CommandError::NotAFloat);
    let present = number(ctx.string(key)?.map_or(b"0", |text| text.as_flat().unwrap_or_default()))?;
    let sum = present.plus(number(amount)?);
    let sum = sum.ok_or_else(|| invalid("increment would produce NaN or Infinity"))?.to_string();
    ctx.set_keeping_expiry(key, sum.as_bytes());
    ctx.notify(Classes::STRING, "incrbyfloat", key);
    reply_bulk(reply, sum.as_bytes())
}

fn setrange(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let offset = integer(operands.required()?)?;
    let part = operands.required()?;
    let offset = usize::try_from(offset).map_err(|_| invalid("offset is out of range"))?;
    let present = ctx.string(key)?.unwrap_or_default();
    let len = if part.is_empty() {
        // An empty write neither creates the key nor pads its value.
        present.len()
    } else if offset.saturating_add(part.len()) > ctx.max_string_bytes() {
        return Err(CommandError::ValueTooLong);
    } else {
        ctx.charge_string_offset(offset);
        ctx.charge_string_write(present, offset + part.len());
        let len = ctx.keyspace_mut().overwrite(key, offset, part);
        ctx.notify(Classes::STRING, "setrange", key);
        len
    };
    reply_count(reply, len as u64)
}

fn getrange(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let first = integer(operands.required()?)?;
    let last = integer(operands.required()?)?;
    let value = ctx.string(key)?.unwrap_or_default();
    write_range(reply, value, substring(value.len(), first, last))
}

fn set_expiring(
    unit: TimeUnit,
    command: &str,
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let key = operands.required()?;
    let amount = operands.required()?;
    let value = operands.required()?;
    let expires_at = unit.expires_at(ctx, amount, command)?;
    ctx.set_with_expiry(key, value, Some(expires_at));
    ctx.notify(Classes::STRING, "set", key);
    ctx.notify(Classes::GENERIC, "expire", key);
    reply_ok(reply)
}

fn setex(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    set_expiring(TimeUnit::Seconds, "setex", ctx, operands, reply)
}

fn psetex(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    set_expiring(TimeUnit::Millis, "psetex", ctx, operands, reply)
}

fn getex(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let mut ttl = TtlOption::Clear;
    let mut persist = false;
    while let Some(option) = operands.next() {
        if is(option, "PERSIST") && ttl == TtlOption::Clear {
            persist = true;
        } else if persist || is(option, "KEEPTTL") {
            return Err(CommandError::Syntax);
        } else {
            ttl = ttl.with(ctx, option, &mut operands)?;
        }
    }
    let Some(record) = ctx.find(key, Kind::String)? else { return reply_null(reply) };
    let new_expiry = match ttl {
        TtlOption::Set(unit, amount) => Some(unit.expires_at(ctx, amount, "getex")?),
        _ => None,
    };
    write_stored(reply, Some(record.string(ctx.pins())))?;
    if let Some(expires_at) = new_expiry {
        expire_at(ctx, key, expires_at);
    } else if persist && record.expires_at().is_some() {
        ctx.set_expiry(key, None);
        ctx.notify(Classes::GENERIC, "persist", key);
    }
    Ok(())
}

/// `SET` needs read permission only with the `GET` option. The word counts in any position, even as the
/// argument of another option, so that no arrangement of options can hide it from this check.
fn set_key_flags(args: &mut dyn Iterator<Item = &[u8]>) -> KeyFlags {
    let mut flags = key::OVERWRITE;
    for option in args.skip(3) {
        if is(option, "GET") {
            return key::READ_AND_UPDATE;
        }
        if Comparison::parse(option).is_some() {
            flags = key::UPDATE;
        }
    }
    flags
}

//! Strings.

use bytes::{BufMut, BytesMut};

use super::{
    super::{Record, Refused, State, codec::Operands, events::Class},
    Flags, Keys, MAX_REPLY_BYTES, MAX_VALUE_BYTES, Operation, Outcome,
    expiry::Lifetime,
    long_double::LongDouble,
    not_an_integer, ok, reads, too_long, write_string, writes,
};
use crate::resp::{is, number, write};

operations! {
    /// Appends to the value of a key.
    APPEND = writes(4, append).named("append", 3, Keys::ONE).stores().flags(Flags::FAST);
    /// Sets a key if it has an expected value: 1, else 0.
    CAS = writes(10, cas).named("cas", 4, Keys::ONE).stores().flags(Flags::FAST);
    /// Subtracts one from an integer.
    DECR = writes(6, decr).named("decr", 2, Keys::ONE).stores().flags(Flags::FAST);
    /// Subtracts from an integer.
    DECRBY = writes(8, decrby).named("decrby", 3, Keys::ONE).stores().flags(Flags::FAST);
    /// Returns the value of a key.
    GET = reads(128, get).named("get", 2, Keys::ONE).flags(Flags::FAST);
    /// Returns the value of a key and removes it.
    GETDEL = writes(256, getdel).named("getdel", 2, Keys::ONE).flags(Flags::FAST);
    /// Returns a part of a value.
    GETRANGE = reads(259, getrange).named("getrange", 4, Keys::ONE);
    /// Sets a key and returns its old value.
    GETSET = writes(257, getset).named("getset", 3, Keys::ONE).stores().flags(Flags::FAST);
    /// Adds one to an integer.
    INCR = writes(5, incr).named("incr", 2, Keys::ONE).stores().flags(Flags::FAST);
    /// Adds to an integer.
    INCRBY = writes(7, incrby).named("incrby", 3, Keys::ONE).stores().flags(Flags::FAST);
    /// Adds to a number, with 64 significant bits.
    INCRBYFLOAT = writes(300, incrbyfloat).named("incrbyfloat", 3, Keys::ONE).stores().flags(Flags::FAST);
    /// Returns the values of keys.
    MGET = reads(129, mget).named("mget", -2, Keys::ALL).flags(Flags::FAST);
    /// Sets several keys at once.
    MSET = writes(3, mset).named("mset", -3, Keys::PAIRS).stores();
    /// Sets several keys at once, if all of them are missing: 1, else 0.
    MSETNX = writes(318, msetnx).named("msetnx", -3, Keys::PAIRS).stores();
    /// Sets a key: NX if it is missing, XX if it exists; GET returns the old value; EX, PX, EXAT, PXAT, KEEPTTL say how long it stays.
    SET = writes(1, set).named("set", -3, Keys::ONE).stores().timed_from(3);
    /// Sets a key if it is missing: 1, else 0.
    SETNX = writes(2, setnx).named("setnx", 3, Keys::ONE).stores().flags(Flags::FAST);
    /// Overwrites a part of a value, from an offset on.
    SETRANGE = writes(258, setrange).named("setrange", 4, Keys::ONE).stores();
    /// Returns the length of a value.
    STRLEN = reads(130, strlen).named("strlen", 2, Keys::ONE).flags(Flags::FAST);
    /// Returns a part of a value; the old name of GETRANGE.
    SUBSTR = GETRANGE.alias("substr");
}

fn get(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write_string(reply, state.string(operands.required()?)?);
    Ok(())
}

fn mget(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let values = operands.clone().filter_map(|key| state.space.get(key));
    let bytes: usize = values.map(|record| record.value().len()).sum();
    if bytes > MAX_REPLY_BYTES {
        return Err(Refused::new(format!(
            "ERR the values have {bytes} bytes, one reply may have {MAX_REPLY_BYTES}; ask for fewer keys at once"
        )));
    }
    write::array(reply, operands.clone().count());
    for key in operands {
        // Redis says nothing of what is no string.
        write_string(reply, state.string(key).ok().flatten());
    }
    Ok(())
}

fn strlen(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let string = state.string(operands.required()?)?;
    write::count(reply, string.map_or(0, |string| string.len() as u64));
    Ok(())
}

fn set(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, new) = (operands.required()?, operands.required()?);
    let (mut if_exists, mut get, mut lifetime) = (None, false, Lifetime::Ends);
    while let Some(option) = operands.next() {
        if is(option, "NX") && if_exists != Some(true) {
            if_exists = Some(false);
        } else if is(option, "XX") && if_exists != Some(false) {
            if_exists = Some(true);
        } else if is(option, "GET") {
            get = true;
        } else {
            lifetime = lifetime.with(state, option, &mut operands)?;
        }
    }
    let deadline = match lifetime {
        Lifetime::Ends => None,
        Lifetime::Stays => state.space.get(key).and_then(Record::deadline),
        Lifetime::Is(unit, amount) => Some(unit.deadline(state, amount, "set")?),
    };
    if get {
        write_string(reply, state.string(key)?);
    }
    let allowed = if_exists.is_none_or(|wanted| state.space.get(key).is_some() == wanted);
    if allowed {
        state.space.set_until(key, new, deadline);
        state.happened(Class::String, "set", key);
        if matches!(lifetime, Lifetime::Is(..)) {
            state.happened(Class::Generic, "expire", key);
        }
    }
    if !get {
        reply.put_slice(if allowed { write::OK } else { write::NULL });
    }
    Ok(())
}

fn setnx(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, value) = (operands.required()?, operands.required()?);
    let free = state.space.get(key).is_none();
    if free {
        state.space.set(key, value);
        state.happened(Class::String, "set", key);
    }
    write::integer(reply, i64::from(free));
    Ok(())
}

/// Keys and values come by turns.
fn check_pairs(command: &str, operands: &Operands<'_>) -> Outcome {
    if operands.clone().count() % 2 == 1 {
        return Err(Refused(format!("ERR wrong number of arguments for '{command}' command")));
    }
    Ok(())
}

fn mset(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    check_pairs("mset", &operands)?;
    while let (Some(key), Some(value)) = (operands.next(), operands.next()) {
        state.space.set(key, value);
        state.happened(Class::String, "set", key);
    }
    ok(reply)
}

fn msetnx(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    check_pairs("msetnx", &operands)?;
    let are_free = operands.clone().step_by(2).all(|key| state.space.get(key).is_none());
    while are_free && let (Some(key), Some(value)) = (operands.next(), operands.next()) {
        state.space.set(key, value);
        state.happened(Class::String, "set", key);
    }
    write::integer(reply, are_free.into());
    Ok(())
}

fn append(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, suffix) = (operands.required()?, operands.required()?);
    let present = state.string(key)?.map_or(0, <[u8]>::len);
    if present + suffix.len() > MAX_VALUE_BYTES {
        return Err(too_long());
    }
    let len = state.space.append(key, suffix);
    state.happened(Class::String, "append", key);
    write::count(reply, len as u64);
    Ok(())
}

fn incr(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    add(state, operands.required()?, 1, reply)
}

fn decr(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    add(state, operands.required()?, -1, reply)
}

fn incrby(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let amount = number::integer(operands.required()?).ok_or_else(not_an_integer)?;
    add(state, key, amount, reply)
}

fn decrby(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let amount = number::integer(operands.required()?).ok_or_else(not_an_integer)?;
    let amount = amount.checked_neg().ok_or_else(|| Refused::new("ERR decrement would overflow"))?;
    add(state, key, amount, reply)
}

fn add(state: &mut State, key: &[u8], amount: i64, reply: &mut BytesMut) -> Outcome {
    let present = match state.string(key)? {
        Some(string) => number::integer(string).ok_or_else(not_an_integer)?,
        None => 0,
    };
    let sum = present
        .checked_add(amount)
        .ok_or_else(|| Refused::new("ERR increment or decrement would overflow"))?;
    number::digits(sum, |text| state.space.update(key, text));
    state.happened(Class::String, "incrby", key);
    write::integer(reply, sum);
    Ok(())
}

fn cas(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, old, new) = (operands.required()?, operands.required()?, operands.required()?);
    let equal = state.string(key)? == Some(old);
    if equal {
        state.space.update(key, new);
        state.happened(Class::String, "set", key);
    }
    write::integer(reply, i64::from(equal));
    Ok(())
}

fn getdel(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    write_string(reply, state.string(key)?);
    if state.space.remove(key).is_some() {
        state.happened(Class::Generic, "del", key);
    }
    Ok(())
}

fn getset(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, value) = (operands.required()?, operands.required()?);
    write_string(reply, state.string(key)?);
    state.space.set(key, value);
    state.happened(Class::String, "set", key);
    Ok(())
}

fn incrbyfloat(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, amount) = (operands.required()?, operands.required()?);
    let number =
        |text: &[u8]| LongDouble::parse(text).ok_or_else(|| Refused::new("ERR value is not a valid float"));
    let present = number(state.string(key)?.unwrap_or(b"0"))?;
    let sum = present.plus(number(amount)?);
    let sum = sum.ok_or_else(|| Refused::new("ERR increment would produce NaN or Infinity"))?.to_string();
    state.space.update(key, sum.as_bytes());
    state.happened(Class::String, "incrbyfloat", key);
    write::bulk(reply, sum.as_bytes());
    Ok(())
}

/// So many bytes are written in a step.
const WRITTEN_BYTES_IN_A_STEP: usize = 64;

/// Says how long a value will be that is made of few bytes: without it a transaction could make any number of them.
pub(super) fn expect_bytes(state: &State, bytes: usize) {
    state.work((bytes / WRITTEN_BYTES_IN_A_STEP) as u64);
}

fn setrange(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let offset = number::integer(operands.required()?).ok_or_else(not_an_integer)?;
    let part = operands.required()?;
    let offset = usize::try_from(offset).map_err(|_| Refused::new("ERR offset is out of range"))?;
    let present = state.string(key)?.map_or(0, <[u8]>::len);
    let len = if part.is_empty() {
        // Nothing is written, so no key is made, and no value prolonged.
        present
    } else if offset.saturating_add(part.len()) > MAX_VALUE_BYTES {
        return Err(too_long());
    } else {
        expect_bytes(state, offset);
        let len = state.space.overwrite(key, offset, part);
        state.happened(Class::String, "setrange", key);
        len
    };
    write::count(reply, len as u64);
    Ok(())
}

fn getrange(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let mut bound = || number::integer(operands.required()?).ok_or_else(not_an_integer);
    let (first, last) = (bound()?, bound()?);
    let value = state.string(key)?.unwrap_or_default();
    write::bulk(reply, part(value, first, last));
    Ok(())
}

/// The bytes from the first position to the last one, which belongs to them. Negative positions count from the end; what
/// lies outside of the value is not there.
fn part(value: &[u8], first: i64, last: i64) -> &[u8] {
    // Redis says so before it looks at the length: else two positions before the beginning would give the first byte.
    if first < 0 && last < 0 && first > last {
        return &[];
    }
    let len = value.len() as i64;
    let place = |position: i64| if position < 0 { (len + position).max(0) } else { position };
    let (first, last) = (place(first), place(last).min(len - 1));
    if first > last {
        return &[];
    }
    value.get(first as usize..=last as usize).unwrap_or_default()
}

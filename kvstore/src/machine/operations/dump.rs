//! `DUMP` and `RESTORE`: values in Redis' own form, so that they can be carried from one to the other.
//!
//! A payload is a value as Redis' [snapshots](crate::rdb) have it, the version of their format in two bytes, and a checksum in
//! eight.

use bytes::{BufMut, BytesMut};

use super::{
    super::{Kind, Refused, State, codec::Operands, events::Class, keyspace::Found},
    Keys, MAX_REPLY_BYTES, MAX_VALUE_BYTES, Operation, Outcome, not_an_integer, ok, reads,
    strings::expect_bytes,
    syntax_error, too_long, writes,
};
use crate::{
    rdb::{
        Dialect, RdbError, Snapshot, Value,
        packed::crc64,
        write::{string_value, value},
    },
    resp::{is, number, write},
};

operations! {
    /// Returns a value in a form that RESTORE takes, here and in Redis.
    DUMP = reads(316, dump).named("dump", 2, Keys::ONE).group("generic");
    /// Stores what DUMP has returned, here or in Redis.
    RESTORE = writes(317, restore).named("restore", -4, Keys::ONE).group("generic").stores().timed();
}

/// How much more memory than its payload a value may take while it is read.
const MAX_UNPACKED_BYTES: usize = 128 << 20;

/// Nodes that know no higher level read no later type of value.
const LAST_TYPE_OF_LEVEL_2: u8 = 26;

fn dialect(state: &State) -> Dialect {
    if state.is_metered() { Dialect::Redis } else { Dialect::Shortest }
}

fn dump(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let Some(record) = state.space.get(operands.required()?) else {
        write::null(reply);
        return Ok(());
    };
    if record.value_bytes() > MAX_REPLY_BYTES {
        return Err(Refused::new(format!(
            "ERR the value has more than the {MAX_REPLY_BYTES} bytes that one reply may have"
        )));
    }
    expect_bytes(state, record.value_bytes());
    let (mut payload, version) = if record.kind() == Kind::String {
        string_value(record.value())
    } else {
        let parts = record.parts().map(|part| state.afford_bytes(part.bytes(&[])).map(|()| part));
        value(parts.collect::<Result<_, _>>()?, dialect(state))
    };
    payload.put_u16_le(version);
    let checksum = crc64(0, &payload);
    payload.put_u64_le(checksum);
    write::bulk(reply, &payload);
    Ok(())
}

fn restore(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, lifetime, payload) = (operands.required()?, operands.required()?, operands.required()?);
    let (mut replaces, mut is_moment) = (false, false);
    // How long ago the key was used, or how often: there can be one of them only, and nobody asks.
    let (mut idle, mut frequency) = (None, None);
    while let Some(option) = operands.next() {
        if is(option, "REPLACE") {
            replaces = true;
        } else if is(option, "ABSTTL") {
            is_moment = true;
        } else if is(option, "IDLETIME") && frequency.is_none() {
            idle = Some(number_in(operands.next(), i64::MAX, "Invalid IDLETIME value, must be >= 0")?);
        } else if is(option, "FREQ") && idle.is_none() {
            frequency = Some(number_in(operands.next(), 255, "Invalid FREQ value, must be >= 0 and <= 255")?);
        } else {
            return Err(syntax_error());
        }
    }
    if !replaces && state.space.get(key).is_some() {
        return Err(Refused::new("BUSYKEY Target key name already exists."));
    }
    let lifetime = number_in(Some(lifetime), i64::MAX, "Invalid TTL value, must be >= 0")?;
    let value = value_of(state, payload)?;
    let deadline = match lifetime {
        0 => None,
        moment if is_moment => Some(moment),
        millis => Some(millis.saturating_add(state.time()?)),
    };
    if deadline.is_some_and(|deadline| deadline <= state.now()) {
        if state.space.remove(key).is_some() {
            state.happened(Class::Generic, "del", key);
        }
        return ok(reply);
    }
    match value {
        Value::String(string) => {
            expect_bytes(state, string.len());
            state.space.set_until(key, &string, deadline);
        }
        Value::Parts(parts) => {
            state.make(key, &parts)?;
            state.set_deadline(key, deadline);
        }
        Value::Other(_) => return ok(reply),
    }
    // As in Redis, also where it replaces a key.
    state.space.found = Found::Nothing;
    state.happened(Class::Generic, "restore", key);
    ok(reply)
}

/// An integer from 0 to `most`.
fn number_in(operand: Option<&[u8]>, most: i64, otherwise: &str) -> Result<u64, Refused> {
    let number = number::integer(operand.ok_or_else(syntax_error)?).ok_or_else(not_an_integer)?;
    let number = u64::try_from(number).ok().filter(|_| number <= most);
    number.ok_or_else(|| Refused(format!("ERR {otherwise}")))
}

/// What a payload holds, of any version.
fn value_of(state: &State, payload: &[u8]) -> Result<Value, Refused> {
    let damaged = || Refused::new("ERR DUMP payload version or checksum are wrong");
    let (checked, checksum) = payload.split_last_chunk().ok_or_else(damaged)?;
    if crc64(0, checked) != u64::from_le_bytes(*checksum) {
        return Err(damaged());
    }
    let (value, [_, _]) = checked.split_last_chunk().ok_or_else(damaged)?;
    let bad = || Refused::new("ERR Bad data format");
    let (kind, mut rest) = value.split_first().ok_or_else(bad)?;
    let mut reader = Snapshot::within(&mut rest, dialect(state));
    if state.is_metered() {
        reader.limit(MAX_VALUE_BYTES, MAX_UNPACKED_BYTES);
    } else if *kind > LAST_TYPE_OF_LEVEL_2 {
        return Err(bad());
    }
    let value = reader.value(*kind);
    state.charge_bytes(MAX_UNPACKED_BYTES.saturating_sub(reader.room()));
    let value = value.map_err(|error| match error {
        RdbError::TooLarge => {
            Refused::new("ERR the value is too large for one command; 'kvstore import' takes larger ones")
        }
        _ => bad(),
    })?;
    match value {
        Value::String(string) if string.len() > MAX_VALUE_BYTES => Err(too_long()),
        Value::Other(what) => {
            Err(Refused(format!("ERR the payload holds a {what}, which cannot be restored")))
        }
        value if rest.is_empty() => Ok(value),
        _ => Err(bad()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn value_of(payload: &[u8]) -> Result<Value, Refused> {
        let mut state = State::default();
        state.level = crate::machine::Level::NEWEST;
        super::value_of(&state, payload)
    }

    #[test]
    fn a_payload_that_unpacks_to_too_much_is_refused() {
        // A list whose element says that it unpacks to 17 MiB.
        let list = b"\x01\x01\xc3\x02\x80\x01\x10\0\0\0a".to_vec();
        // An empty stream with a group whose name of 1 MiB is repeated for each of 200 consumers.
        let (name, consumers) = (vec![b'g'; 1 << 20], b"\x01c\0\0\0\0\0\0\0\0\0".repeat(200));
        let stream = [&b"\x0f\0\0\0\0\x01\x80\0\x10\0\0"[..], &name, b"\0\0\0\x40\xc8", &consumers].concat();
        for value in [list, stream] {
            let refused = value_of(&payload(&value)).map(drop).unwrap_err().0;
            assert!(refused.contains("too large for one command"), "{refused}");
        }
    }

    /// With the tail that it needs.
    fn payload(value: &[u8]) -> Vec<u8> {
        let mut payload = [value, &9_u16.to_le_bytes()].concat();
        payload.put_u64_le(crc64(0, &payload));
        payload
    }

    #[test]
    fn every_form_of_a_string_is_read() {
        for (form, expected) in [
            (&b"\0\x03abc"[..], &b"abc"[..]),
            (b"\0\x40\x03abc", b"abc"),
            (b"\0\x80\0\0\0\x03abc", b"abc"),
            (b"\0\x81\0\0\0\0\0\0\0\x03abc", b"abc"),
            (b"\0\xc0\x85", b"-123"),
            (b"\0\xc1\x39\x30", b"12345"),
            (b"\0\xc2\x15\xcd\x5b\x07", b"123456789"),
            // One byte, and 25 times the same.
            (b"\0\xc3\x05\x1a\x00a\xe0\x10\x00", b"aaaaaaaaaaaaaaaaaaaaaaaaaa"),
        ] {
            assert_eq!(value_of(&payload(form)), Ok(Value::String(expected.into())), "{form:?}");
        }
        for (form, why) in [
            (&b""[..], "Bad data format"),
            (b"\0", "Bad data format"),
            (b"\0\x04abc", "Bad data format"),
            (b"\0\xc3\x05\x1b\x00a\xe0\x10\x00", "Bad data format"),
            (b"\0\xc3\x05\x84\0\0\0\0", "Bad data format"),
            (b"\0\xc3\x05\x80\x7f\xff\xff\xff\x00a\xe0\x10\x00", "Bad data format"),
            (b"\x07\0\0", "a module's value"),
        ] {
            let refused = value_of(&payload(form)).unwrap_err().0;
            assert!(refused.contains(why), "{form:?}: {refused}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_value_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = value_of(&payload(&bytes));
            let _ = value_of(&payload(&[b"\0\xc3", &bytes[..]].concat()));
            let _ = value_of(&bytes);
        }
    }
}

//! `DUMP` and `RESTORE`, whose payloads are interchangeable with Redis'.
//!
//! A payload is a value in the [RDB format](kvstore_rdb), a 2-byte format version and an 8-byte checksum.

use bytes::BufMut;
use kvstore_rdb::{
    RdbError, Snapshot, Value,
    extras::Extras,
    packed::crc64,
    part::Part,
    write::{compact_string_value, compact_value, string_value, whole_value},
};

use crate::commands::prelude::*;
use crate::exec::{Dispatch, writes_nested};
use crate::spec::MAX_VALUE_BYTES;
use crate::store::{Previous, Usage};
use crate::types::{extras, parts};

operations! {
    group = "generic";

    /// Serializes a value for RESTORE, here or in Redis.
    DUMP = reads(316, dump).named("dump", 2, Keys::ONE).slow();
    /// Creates a key from the result of DUMP, here or in Redis.
    RESTORE = writes_nested(317, restore).named("restore", -4, Keys::ONE).deny_oom().timed()
        .access(key::OVERWRITE).slow().no_touch().amplifying();
}

/// The RDB value type of a string.
const STRING_TYPE: u8 = 0;

/// The last RDB value type that nodes of cluster version 2 can read.
const LAST_TYPE_OF_VERSION_2: u8 = 26;

/// The RDB value type of a module's value.
const MODULE_TYPE: u8 = 7;

/// The RDB value types of hashes with field TTLs that `RESTORE` accepts from cluster version 4 on.
const HASH_TYPES_OF_VERSION_4: [u8; 2] = [22, 23];

fn dump(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let Some(record) = ctx.get(operands.required()?) else { return reply_null(reply) };
    check_reply_bytes(ctx, record.value_bytes(), |max| {
        format!("the value has more than the {max} bytes that one reply may have")
    })?;
    ctx.charge(cost::STRING_BYTES, record.value_bytes());
    let is_compact = ctx.behavior().compacts_dumps;
    let (mut payload, version) = if record.kind() == Kind::String {
        let string = record.string(ctx.pins()).read_all();
        if is_compact { compact_string_value(&string) } else { string_value(&string) }
    } else {
        let parts = parts(record).map(|part| {
            let bytes = part.bytes(&[]);
            ctx.try_charge(cost::MEMBER_BYTES, bytes)?;
            ctx.try_charge(cost::ALLOCATED_BYTES, bytes)
                .map(|()| part.expiring_earlier(ctx.store().clock_offset()))
        });
        let parts = parts.collect::<Result<_, _>>()?;
        let extras = if ctx.behavior().copies_whole_streams { extras(record) } else { Extras::default() };
        ctx.charge(cost::STREAM_PENDING_READ, extras.messages().count());
        if is_compact {
            compact_value(parts, &extras)
        } else {
            whole_value(parts, &extras, ctx.behavior().dump_dialect)
        }
    };
    payload.put_u16_le(version);
    let checksum = crc64(0, &payload);
    payload.put_u64_le(checksum);
    reply_bulk(reply, &payload)
}

fn restore(
    dispatch: &dyn Dispatch,
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let key = operands.required()?;
    let ttl = operands.required()?;
    let payload = operands.required()?;
    let mut replaces = false;
    let mut is_absolute = false;
    // `IDLETIME` and `FREQ` are mutually exclusive.
    let mut idle = None;
    let mut frequency = None;
    while let Some(option) = operands.next() {
        if is(option, "REPLACE") {
            replaces = true;
        } else if is(option, "ABSTTL") {
            is_absolute = true;
        } else if is(option, "IDLETIME") && frequency.is_none() {
            idle = Some(bounded_integer(operands.next(), i64::MAX, "Invalid IDLETIME value, must be >= 0")?);
        } else if is(option, "FREQ") && idle.is_none() {
            frequency =
                Some(bounded_integer(operands.next(), 255, "Invalid FREQ value, must be >= 0 and <= 255")?);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    if !replaces && ctx.get(key).is_some() {
        return Err(CommandError::KeyExists);
    }
    let ttl = bounded_integer(Some(ttl), i64::MAX, "Invalid TTL value, must be >= 0")?;
    let (value, extras) = decode_payload(ctx, payload)?;
    let expires_at = match ttl {
        0 => None,
        unix_millis if is_absolute => Some(unix_millis.saturating_add_signed(ctx.store().clock_offset())),
        millis => Some(millis.saturating_add(ctx.time()?)),
    };
    if expires_at.is_some_and(|expires_at| ctx.has_passed(expires_at)) {
        ctx.delete(key);
        return reply_ok(reply);
    }
    let was_expired = ctx.keyspace().stored(key).is_some_and(|old| old.is_expired(ctx.clock()));
    match value {
        Value::String(string) => {
            ctx.charge(cost::STRING_BYTES, string.len());
            ctx.set_with_expiry(key, &string, expires_at);
        }
        Value::Parts(parts) => {
            rebuild(dispatch, ctx, key, parts, &extras)?;
            ctx.set_expiry(key, expires_at);
        }
        Value::Other(_) => return reply_ok(reply),
    }
    if let Some(tracker) = ctx.accesses() {
        tracker.set_usage(ctx.database(), key, Usage::restored(idle, frequency));
    }
    // As in Redis, emit `new` even if a key was replaced.
    ctx.keyspace_mut().previous = if was_expired { Previous::Expired } else { Previous::Missing };
    ctx.notify(Classes::GENERIC, "restore", key);
    reply_ok(reply)
}

/// Parses an integer from 0 to `max`.
fn bounded_integer(operand: Option<&[u8]>, max: i64, message: &'static str) -> Outcome<u64> {
    let number = integer(operand.ok_or(CommandError::Syntax)?)?;
    let number = u64::try_from(number).ok().filter(|_| number <= max);
    number.ok_or_else(|| invalid(message))
}

/// Decodes a payload. Its format version only distinguishes Valkey's value types from those of Redis.
fn decode_payload(ctx: &Context<'_>, payload: &[u8]) -> Outcome<(Value, Extras)> {
    let corrupt = || invalid("DUMP payload version or checksum are wrong");
    let (checked, checksum) = payload.split_last_chunk().ok_or_else(corrupt)?;
    if crc64(0, checked) != u64::from_le_bytes(*checksum) {
        return Err(corrupt());
    }
    let (value, format) = checked.split_last_chunk().ok_or_else(corrupt)?;
    let bad = || invalid("Bad data format");
    let (kind, mut rest) = value.split_first().ok_or_else(bad)?;
    let behavior = ctx.behavior();
    let max_unpacked = ctx.limits().unpacked_bytes;
    let mut reader = Snapshot::within(&mut rest, behavior.dump_dialect);
    if behavior.restores_newer_formats {
        reader.set_dump_version(u16::from_le_bytes(*format));
    } else if HASH_TYPES_OF_VERSION_4.contains(kind) {
        return Err(bad());
    }
    let max_string_bytes = if *kind == STRING_TYPE { ctx.max_string_bytes() } else { MAX_VALUE_BYTES };
    if behavior.limits_restore {
        reader.limit(max_string_bytes, max_unpacked);
    } else if *kind > LAST_TYPE_OF_VERSION_2 {
        return Err(bad());
    }
    let value = if behavior.copies_whole_streams {
        reader.whole_value(*kind)
    } else {
        reader.value(*kind).map(|value| (value, Extras::default()))
    };
    let unpacked = max_unpacked.saturating_sub(reader.memory_budget());
    ctx.charge(cost::MEMBER_BYTES, unpacked);
    ctx.charge(cost::ALLOCATED_BYTES, unpacked);
    let (value, extras) = value.map_err(|error| match error {
        RdbError::TooLarge => {
            invalid("the value is too large for one command; 'kvstore import' takes larger ones")
        }
        RdbError::Newer { what, .. } if behavior.restores_newer_formats => {
            invalid(format!("Bad data format: {what} is not supported"))
        }
        _ => bad(),
    })?;
    match value {
        Value::String(string) if string.len() > max_string_bytes => Err(CommandError::ValueTooLong),
        Value::Other(what) => {
            let what = if *kind == MODULE_TYPE && !behavior.restores_newer_formats {
                "module's value"
            } else {
                what
            };
            Err(invalid(format!("the payload holds a {what}, which cannot be restored")))
        }
        value if rest.is_empty() => Ok((value, extras)),
        _ => Err(bad()),
    }
}

/// Replaces the value at `key` with the collection that `parts` describe, or changes nothing if that fails.
/// Emits no events.
pub(crate) fn rebuild(
    dispatch: &dyn Dispatch,
    ctx: &mut Context<'_>,
    key: &[u8],
    parts: Vec<Part>,
    extras: &Extras,
) -> Outcome {
    let repeated_keys = key.len() * extras.messages().count();
    ctx.try_charge(
        cost::MEMBER_BYTES,
        repeated_keys + parts.iter().map(|part| part.bytes(key)).sum::<usize>(),
    )?;
    ctx.without_events(|ctx| {
        ctx.atomically(|ctx| {
            ctx.remove(key);
            let mut commands = extras.commands(key, parts).flatten();
            commands.try_for_each(|args| {
                dispatch.call(ctx, &mut args.iter().map(Vec::as_slice), &mut BytesMut::new())
            })
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterVersion;
    use crate::testing::{Replica, context, new_store};
    use proptest::prelude::*;

    fn decode_payload(payload: &[u8]) -> Result<Value, CommandError> {
        super::decode_payload(&context(&mut new_store()), payload).map(|(value, _)| value)
    }

    #[test]
    fn a_payload_that_decompresses_to_too_much_is_rejected() {
        // A list whose element claims to decompress to 17 MiB.
        let list = b"\x01\x01\xc3\x02\x80\x01\x10\0\0\0a".to_vec();
        // An empty stream with a group whose name of 1 MiB is repeated for each of 200 consumers.
        let name = vec![b'g'; 1 << 20];
        let consumers = b"\x01c\0\0\0\0\0\0\0\0\0".repeat(200);
        let stream = [&b"\x0f\0\0\0\0\x01\x80\0\x10\0\0"[..], &name, b"\0\0\0\x40\xc8", &consumers].concat();
        // Cluster version 4 has a higher limit.
        assert!(decode_payload(&payload(&stream)).is_ok());
        for value in [list, stream] {
            let reply = Replica::at(ClusterVersion::V3).call(&[b"RESTORE", b"k", b"0", &payload(&value)]);
            let error = String::from_utf8_lossy(&reply);
            assert!(error.contains("too large for one command"), "{error}");
        }
    }

    /// Redis 7.4 accepts the first two payloads, and Valkey 9 wrote the third.
    #[test]
    fn hash_types_22_and_23_are_restored_from_cluster_version_4_on() {
        let time = 4_000_000_000_000_u64;
        let listpack =
            [&b"\x17\x17\x17\0\0\0\x03\0\x81f\x02\x81v\x02\xf4"[..], &time.to_le_bytes(), b"\x09\xff"];
        for payload in [
            versioned(&[&b"\x16\x01\x81"[..], &time.to_be_bytes(), b"\x01f\x01v"].concat(), 12),
            versioned(&listpack.concat(), 12),
            versioned(&[&b"\x16\x01\x01f\x01v"[..], &time.to_le_bytes()].concat(), 80),
        ] {
            let restore: &[&[u8]] = &[b"RESTORE", b"k", b"0", &payload];
            assert_eq!(Replica::at(ClusterVersion::V3).call(restore), "-ERR Bad data format\r\n");
            let mut replica = Replica::new();
            assert_eq!(replica.call(restore), "+OK\r\n");
            replica.check(&[("HGET k f", "$1 v"), ("HPEXPIRETIME k FIELDS 1 f", "*1 :4000000000000")]);
        }
    }

    fn payload(value: &[u8]) -> Vec<u8> {
        versioned(value, 9)
    }

    /// Appends the version and the checksum.
    fn versioned(value: &[u8], version: u16) -> Vec<u8> {
        let mut payload = [value, &version.to_le_bytes()].concat();
        payload.put_u64_le(crc64(0, &payload));
        payload
    }

    #[test]
    fn every_string_encoding_is_decoded() {
        for (form, expected) in [
            (&b"\0\x03abc"[..], &b"abc"[..]),
            (b"\0\x40\x03abc", b"abc"),
            (b"\0\x80\0\0\0\x03abc", b"abc"),
            (b"\0\x81\0\0\0\0\0\0\0\x03abc", b"abc"),
            (b"\0\xc0\x85", b"-123"),
            (b"\0\xc1\x39\x30", b"12345"),
            (b"\0\xc2\x15\xcd\x5b\x07", b"123456789"),
            // One literal byte, then 25 repetitions of it.
            (b"\0\xc3\x05\x1a\x00a\xe0\x10\x00", b"aaaaaaaaaaaaaaaaaaaaaaaaaa"),
        ] {
            assert_eq!(decode_payload(&payload(form)), Ok(Value::String(expected.into())), "{form:?}");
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
            let error = decode_payload(&payload(form)).unwrap_err().to_string();
            assert!(error.contains(why), "{form:?}: {error}");
        }
    }

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(256))]

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = decode_payload(&payload(&bytes));
            let _ = decode_payload(&payload(&[b"\0\xc3", &bytes[..]].concat()));
            let _ = decode_payload(&bytes);
        }
    }
}

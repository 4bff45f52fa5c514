//! The log commands that a [`Machine`](super::Machine) adds to those of its [sessions](crate::sessions).
//!
//! ```text
//! stamped = session header, 0x84 0xF2 0x1B time u64 0x1B seed u64 command
//! raise   = 3,              0x83 0xF1 0x1A version u32 0x1B time u64
//! ```
//!
//! Numbers are big-endian, and times are milliseconds since the Unix epoch. Both are valid session commands whose
//! payload is a CBOR array that no typed service can decode. A node that runs only the sessions therefore halts at
//! the first one that it has to execute, instead of ignoring it.

use bytes::{Bytes, BytesMut};

use crate::{sessions, typed::timer};

const STAMP: &[u8] = b"\x84\xf2";
/// With the time and the seed.
pub(super) const STAMP_BYTES: usize = 20;
const RAISE: &[u8] = b"\x03\x83\xf1\x1a";
/// Precedes a `u64` in CBOR.
const WORD: u8 = 0x1b;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Envelope<'a> {
    Stamped { time_ms: u64, seed: u64, payload: &'a [u8] },
    Raise { version: u32, time_ms: u64 },
    Plain,
}

/// Adds a time and a seed to a session command that has a payload.
pub fn stamp(time_ms: u64, seed: u64, command: &[u8]) -> Bytes {
    stamp_in(&mut BytesMut::with_capacity(command.len() + STAMP_BYTES), time_ms, seed, command)
}

/// Like [`stamp`], with the capacity of the empty `buffer`.
pub(super) fn stamp_in(buffer: &mut BytesMut, time_ms: u64, seed: u64, command: &[u8]) -> Bytes {
    let (header, payload) = split(command);
    let mut stamp = [WORD; STAMP_BYTES];
    stamp[..2].copy_from_slice(STAMP);
    stamp[3..11].copy_from_slice(&time_ms.to_be_bytes());
    stamp[12..].copy_from_slice(&seed.to_be_bytes());
    for part in [header, &stamp, payload] {
        buffer.extend_from_slice(part);
    }
    buffer.split().freeze()
}

/// Splits a stamped payload into its time, its seed and the service's command.
#[inline]
fn unstamp(payload: &[u8]) -> Option<(u64, u64, &[u8])> {
    let (time_ms, rest) = word(payload.strip_prefix(STAMP)?)?;
    word(rest).map(|(seed, command)| (time_ms, seed, command))
}

/// The length of the stamp with which the payload of a session command begins, if it has one.
pub(super) fn stamp_bytes(payload: &[u8]) -> usize {
    unstamp(payload).map_or(0, |_| STAMP_BYTES)
}

/// The command that activates a version.
pub fn raise(version: u32, time_ms: u64) -> Bytes {
    [RAISE, &version.to_be_bytes(), &[WORD], &time_ms.to_be_bytes()].concat().into()
}

pub(super) fn decode(command: &[u8]) -> Envelope<'_> {
    let stamped = || {
        unstamp(sessions::payload(command)?).map(|(time_ms, seed, payload)| Envelope::Stamped {
            time_ms,
            seed,
            payload,
        })
    };
    let raise = || {
        let (version, rest) = command.strip_prefix(RAISE)?.split_first_chunk()?;
        word(rest).map(|(time_ms, _)| Envelope::Raise { version: u32::from_be_bytes(*version), time_ms })
    };
    stamped().or_else(raise).unwrap_or(Envelope::Plain)
}

pub(super) fn is_timer(command: &[u8]) -> bool {
    matches!(decode(command), Envelope::Stamped { payload, .. } if timer::is_command(payload))
}

pub(super) fn is_raise(command: &[u8]) -> bool {
    command.starts_with(RAISE) && matches!(decode(command), Envelope::Raise { .. })
}

/// The service's own command within a log command, if it has one.
pub fn payload(command: &[u8]) -> Option<&[u8]> {
    match decode(command) {
        Envelope::Stamped { payload, .. } => Some(payload.strip_prefix(timer::PREFIX).unwrap_or(payload)),
        Envelope::Raise { .. } => None,
        Envelope::Plain => sessions::payload(command),
    }
}

/// The time that a node has given a log command, in Unix milliseconds.
pub fn time_of(command: &[u8]) -> Option<u64> {
    match decode(command) {
        Envelope::Stamped { time_ms, .. } | Envelope::Raise { time_ms, .. } => Some(time_ms),
        Envelope::Plain => None,
    }
}

/// The header and the payload of a session command.
fn split(command: &[u8]) -> (&[u8], &[u8]) {
    command.split_at(command.len() - sessions::payload(command).map_or(0, <[u8]>::len))
}

fn word(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (word, rest) = bytes.strip_prefix(&[WORD])?.split_first_chunk()?;
    Some((u64::from_be_bytes(*word), rest))
}

//! The encoding of session commands and their answers.
//!
//! ```text
//! command = 0 session sequence (sequence - acked) stamp payload    a call
//!         | 1 time-to-live stamp                                   opens a session
//!         | 2 session stamp                                        closes a session
//!         | 3 payload                                              a command without a session
//! answer  = 0 reply | 1 session | 2 | 3 | 4 | 5 | 6 | 7 | 8        see `Answer`
//! ```
//!
//! The kind is one byte. In a call, the session and the stamp are little-endian `u64`s, since varints would
//! save little. All other numbers are varints. Payloads and replies extend to the end. A call's header takes
//! about 20 bytes.

use alloc::vec::Vec;
use core::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::varint;

/// Identifies a session within a group. Ids are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The header that a client puts before a command's payload to make retries idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The client's session.
    pub session: SessionId,
    /// The command's sequence number in the session, starting at 1. It is the same in every retry, and is
    /// never used for another command.
    pub sequence: u64,
    /// The client has received or abandoned all answers below this sequence number, so those commands are no
    /// longer executed or answered. At most `sequence`.
    pub acked: u64,
    /// The client's wall clock, in milliseconds since the Unix epoch. It advances the group's clock, which
    /// expires sessions.
    pub stamp_ms: u64,
}

impl Call {
    /// The maximum length of an encoded header.
    pub const MAX_BYTES: usize = 1 + 8 + 2 * varint::MAX_BYTES + 8;

    /// Writes the header. The caller appends the payload.
    pub fn put(&self, to: &mut impl BufMut) {
        to.put_u8(CALL);
        to.put_u64_le(self.session.0);
        varint::put(to, self.sequence);
        varint::put(to, self.sequence.saturating_sub(self.acked));
        to.put_u64_le(self.stamp_ms);
    }

    /// Splits an encoded call into its header and its payload.
    #[inline]
    pub(crate) fn split(command: &[u8]) -> Option<(Self, &[u8])> {
        let mut rest = command.strip_prefix(&[CALL])?;
        let session = SessionId(word(&mut rest)?);
        let sequence = varint::take(&mut rest)?;
        let acked = sequence.checked_sub(varint::take(&mut rest)?)?;
        let stamp_ms = word(&mut rest)?;
        Some((Self { session, sequence, acked, stamp_ms }, rest))
    }

    /// Encodes the header followed by `payload`.
    pub fn encode(&self, payload: &[u8]) -> Bytes {
        let mut command = Vec::with_capacity(Self::MAX_BYTES + payload.len());
        Command::Call(*self, payload).put(&mut command);
        command.into()
    }
}

/// A log command for a [`Sessions`](super::Sessions) machine, which owns or borrows its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command<P = Bytes> {
    /// A command within a session: the header, and the payload for the inner machine.
    Call(Call, P),
    /// Opens a session and is answered with [`Answer::Opened`]. A retry may open a second session, and the
    /// unused one then expires.
    Open {
        /// How long the session may be idle, in milliseconds of the group's clock.
        ttl_ms: u64,
        /// As in [`Call`].
        stamp_ms: u64,
    },
    /// Closes a session and is answered with [`Answer::Closed`], even if the session does not exist.
    Close {
        /// The session to close.
        session: SessionId,
        /// As in [`Call`].
        stamp_ms: u64,
    },
    /// A command without a session. It is not deduplicated.
    Bare(P),
}

const CALL: u8 = 0;
const OPEN: u8 = 1;
const CLOSE: u8 = 2;
pub(crate) const BARE: u8 = 3;

impl Command {
    /// The bytes to propose.
    pub fn encode(&self) -> Bytes {
        let command = self.map(|payload| &**payload);
        let mut bytes = Vec::with_capacity(command.max_bytes());
        command.put(&mut bytes);
        bytes.into()
    }

    /// Decodes a command without copying its payload. `None` if the bytes are malformed.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        Some(Command::parse(bytes)?.map(|payload| bytes.slice_ref(payload)))
    }
}

impl<P> Command<P> {
    fn map<'a, Q>(&'a self, convert: impl FnOnce(&'a P) -> Q) -> Command<Q> {
        match *self {
            Self::Call(call, ref payload) => Command::Call(call, convert(payload)),
            Self::Open { ttl_ms, stamp_ms } => Command::Open { ttl_ms, stamp_ms },
            Self::Close { session, stamp_ms } => Command::Close { session, stamp_ms },
            Self::Bare(ref payload) => Command::Bare(convert(payload)),
        }
    }
}

impl<'a> Command<&'a [u8]> {
    /// Like [`decode`](Command::decode), for borrowed bytes.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (kind, mut rest) = bytes.split_first()?;
        let command = match *kind {
            CALL => return Call::split(bytes).map(|(call, payload)| Self::Call(call, payload)),
            BARE => return Some(Self::Bare(rest)),
            OPEN => Self::Open { ttl_ms: varint::take(&mut rest)?, stamp_ms: varint::take(&mut rest)? },
            CLOSE => Self::Close {
                session: SessionId(varint::take(&mut rest)?),
                stamp_ms: varint::take(&mut rest)?,
            },
            _ => return None,
        };
        rest.is_empty().then_some(command)
    }

    /// Like [`encode`](Command::encode) for each command, in one allocation.
    pub fn encode_all(commands: &[Self]) -> Vec<Bytes> {
        let mut buffer = BytesMut::with_capacity(commands.iter().map(Self::max_bytes).sum());
        let encode = |command: &Self| {
            command.put(&mut buffer);
            buffer.split().freeze()
        };
        commands.iter().map(encode).collect()
    }

    /// An upper bound on the encoded length.
    pub(crate) const fn max_bytes(&self) -> usize {
        Call::MAX_BYTES
            + if let Self::Call(_, payload) | Self::Bare(payload) = self { payload.len() } else { 0 }
    }

    pub(crate) fn put(&self, to: &mut impl BufMut) {
        let mut numbers = |kind, numbers: [u64; 2]| {
            to.put_u8(kind);
            numbers.into_iter().for_each(|number| varint::put(to, number));
        };
        match *self {
            Self::Open { ttl_ms, stamp_ms } => numbers(OPEN, [ttl_ms, stamp_ms]),
            Self::Close { session, stamp_ms } => numbers(CLOSE, [session.0, stamp_ms]),
            Self::Call(call, payload) => {
                call.put(to);
                to.put_slice(payload);
            }
            Self::Bare(payload) => {
                to.put_u8(BARE);
                to.put_slice(payload);
            }
        }
    }
}

/// The payload of an encoded command, if it has one. Unlike [`Command::decode`], this does not validate the
/// header. It is inlined so that it costs nothing if the caller ignores the result.
#[inline]
pub(super) fn payload(command: &[u8]) -> Option<&[u8]> {
    let skip_varint = |bytes: &[u8]| bytes.iter().position(|byte| byte & 0x80 == 0).map(|last| last + 1);
    match command.split_first()? {
        (&CALL, rest) => {
            let rest = rest.get(8..)?;
            let rest = rest.get(skip_varint(rest)?..)?;
            rest.get(skip_varint(rest)? + 8..)
        }
        (&BARE, payload) => Some(payload),
        _ => None,
    }
}

fn word(from: &mut &[u8]) -> Option<u64> {
    let (word, rest) = from.split_first_chunk()?;
    *from = rest;
    Some(u64::from_le_bytes(*word))
}

/// The answer of a [`Sessions`](super::Sessions) machine. All variants except the first three mean that this
/// attempt was not executed and never will be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The inner machine's reply. Retries get the reply of the original execution.
    Reply(Bytes),
    /// The session is open.
    Opened(SessionId),
    /// The session is closed.
    Closed,
    /// The session has expired, was closed, or never existed. An earlier attempt may have been executed.
    Expired,
    /// An earlier attempt was executed, but its reply has been evicted from the cache.
    ReplyDropped,
    /// The sequence number is below `acked`: the client has already received or abandoned the answer.
    Stale,
    /// The sequence number is too far above `acked`.
    BeyondWindow {
        /// The first sequence number beyond the current window.
        end: u64,
    },
    /// The bytes are not a valid session command.
    Malformed,
}

impl Answer {
    /// The first byte of an encoded [`Answer::Reply`].
    pub(super) const REPLY: u8 = 0;

    /// The encoded answer to a retry of a skipped command.
    pub(super) const SKIPPED: &[u8] = &[8];

    /// Whether `bytes` answer the retry of a command that the group has skipped
    /// (`paxos/book/library/service.md#poison-commands`). No attempt of that command was executed, or ever
    /// will be. Check this first: [`decode`](Self::decode) has no variant for it.
    pub fn is_skipped(bytes: &[u8]) -> bool {
        bytes == Self::SKIPPED
    }

    /// Encodes an [`Answer::Reply`] into a new allocation.
    pub(super) fn wrap(reply: &[u8]) -> Bytes {
        let mut bytes = Vec::with_capacity(1 + reply.len());
        bytes.push(Self::REPLY);
        bytes.extend_from_slice(reply);
        bytes.into()
    }

    /// Encodes the answer.
    pub fn encode(&self) -> Bytes {
        let number = |kind: u8, number| {
            let mut bytes = Vec::with_capacity(1 + varint::MAX_BYTES);
            bytes.push(kind);
            varint::put(&mut bytes, number);
            bytes.into()
        };
        match self {
            Self::Reply(reply) => Self::wrap(reply),
            Self::Opened(session) => number(1, session.0),
            Self::Closed => Bytes::from_static(&[2]),
            Self::Expired => Bytes::from_static(&[3]),
            Self::ReplyDropped => Bytes::from_static(&[4]),
            Self::Stale => Bytes::from_static(&[5]),
            Self::BeyondWindow { end } => number(6, *end),
            Self::Malformed => Bytes::from_static(&[7]),
        }
    }

    /// Decodes an answer without copying the reply. `None` if the bytes are malformed, which means that the
    /// group does not run this version of [`Sessions`](super::Sessions).
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let (kind, mut rest) = bytes.split_first()?;
        let answer = match *kind {
            Self::REPLY => return Some(Self::Reply(bytes.slice(1..))),
            1 => Self::Opened(SessionId(varint::take(&mut rest)?)),
            2 => Self::Closed,
            3 => Self::Expired,
            4 => Self::ReplyDropped,
            5 => Self::Stale,
            6 => Self::BeyondWindow { end: varint::take(&mut rest)? },
            7 => Self::Malformed,
            _ => return None,
        };
        rest.is_empty().then_some(answer)
    }
}

#[cfg(test)]
mod tests {
    use std::vec;

    use super::*;

    #[test]
    fn commands_and_answers_round_trip_and_truncated_commands_are_rejected() {
        let call = Call {
            session: SessionId(1_700_000_000_000),
            sequence: 300,
            acked: 298,
            stamp_ms: 1_700_000_000_123,
        };
        let payload = Bytes::from_static(b"payload");
        for command in [
            Command::Call(call, payload.clone()),
            Command::Call(call, Bytes::new()),
            Command::Open { ttl_ms: 60_000, stamp_ms: u64::MAX },
            Command::Close { session: SessionId(7), stamp_ms: 0 },
            Command::Bare(payload.clone()),
        ] {
            let bytes = command.encode();
            assert_eq!(Command::decode(&bytes), Some(command));
        }
        let opened = Answer::Opened(SessionId(u64::MAX));
        for answer in [
            Answer::Reply(payload.clone()),
            opened,
            Answer::Closed,
            Answer::Expired,
            Answer::ReplyDropped,
            Answer::Stale,
            Answer::BeyondWindow { end: 1_000 },
            Answer::Malformed,
        ] {
            assert_eq!(Answer::decode(&answer.encode()), Some(answer));
        }
        let header = call.encode(b"");
        assert!(header.len() <= 20, "{} bytes", header.len());
        for cut in 0..header.len() {
            assert_eq!(Command::decode(&header.slice(..cut)), None);
        }
        for garbage in [vec![], vec![9], vec![1, 1, 1, 1], vec![0, 1, 1, 2, 0]] {
            assert_eq!(Command::decode(&garbage.into()), None);
        }
    }
}

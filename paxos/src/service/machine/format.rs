//! The log entries and the queries of a [`Machine`](crate::service::Machine).
//!
//! ```text
//! entry   = call header, [stamp], payload                a client's command; see `sessions`
//!         | 3, [stamp], payload                          a timer's command, or an executor's own
//!         | 3, raise, [uptime]
//!         | several calls                                see `pack`
//!         | the opening or closing of a session
//! raise   = 0x83 0xF1 0x1A version u32 0x1B time u64
//!         | 0x83 0xEE 0x1A version u32 0x1B time u64     a correction: it also postpones the expiry of idempotency keys
//!         | 0x83 0xEA 0x1A version u32 0x1B time u64     it also limits what the later commands read
//! uptime  = is_exact u8, 0x1B uptime u64                 ignored before 0.2.5
//! stamp   = 0x84 0xF2 0x1B time u64 0x1B seed u64
//! payload = a command of the service, in CBOR
//!         | a key, a command                             see `idempotency`
//!         | a pipeline's header, a command               see `pipelines`
//!         | nothing                                      cancels a call
//!         | 0x82 0xF3, a command                         executed if it is due; logged by release 0.2.4
//!         | 0xFF, ...                                    an executor's own, such as a migration
//! ```
//!
//! Numbers are big-endian, and times are milliseconds since the Unix epoch. A stamp and a raise each begin a CBOR array that
//! no service can decode, so a node that runs only the sessions halts at them. No CBOR value begins with 0xFF.
//!
//! # Prefixes
//!
//! These bytes set the library's own messages apart from a service's CBOR. They are stored or sent to older nodes, so none
//! may change or be reused. A node that does not know a command halts at an array, and ignores one that begins with 0xFF.
//!
//! | prefix | begins | defined in |
//! |---|---|---|
//! | `\x82\xf0\x5b` | a migration with a time | `backends/src/sql/migration.rs` |
//! | `\x82\xf1\x5b` | the seed of a migration | `backends/src/sql/migration.rs` |
//! | `\x82\xf3` | a command that is executed if it is due | `paxos/src/typed/service.rs` |
//! | `\x83\xf1\x1a` | a raise | `paxos/src/service/machine/format.rs` |
//! | `\x83\xee\x1a` | a correction | `paxos/src/service/machine/format.rs` |
//! | `\x83\xea\x1a` | a raise that limits reads | `paxos/src/service/machine/format.rs` |
//! | `\x84\xf2` | a stamp | `paxos/src/service/machine/format.rs` |
//! | `\x85\xef\x1b` | an idempotency key | `paxos/src/service/machine/idempotency/key.rs` |
//! | `\x86\xed\x1b` | a command of a pipeline | `paxos/src/service/machine/pipelines/wire.rs` |
//! | `\xffbehavior` | the command that fixes the behavior of an empty database | `backends/src/sql/behavior.rs` |
//! | `\xfffingerprint` | the command at which replicas hash their databases | `backends/src/sql/fingerprint.rs` |
//! | `\xffinterpreter` | a command that switches or confirms the interpreter's version | `paxos/src/state_machine/interpreter.rs` |
//! | `\xffmigrate` | a migration | `backends/src/sql/migration.rs` |
//! | `\xffversion` | the command that records the version of SQLite | `backends/src/sql/version.rs` |
//! | `\xffF` | a query of the feed | `paxos/src/service/machine/format.rs` |
//! | `\xffP` | a query, and its answer, with the feed's position | `paxos/src/service/machine/format.rs` |
//! | `\xffQ` | the queries of a pipeline, and their answers | `paxos/src/service/machine/pipelines/wire.rs` |
//! | `\xffT` | the query for the next timer | `paxos/src/service/machine/format.rs` |
//!
//! In place of a reply, 0xFF and one more byte are the `Refusal` of an idempotency key, or a pipeline's
//! `Verdict`. An entry's first byte, from 0 to 3, belongs to `sessions`.

use std::{format, time::UNIX_EPOCH, vec::Vec};

use bytes::{Buf as _, BufMut, Bytes};

use super::{
    idempotency::Keyed,
    pipelines::wire::{Header, QUERIES},
    position::{Mark, Position},
};
use crate::{
    sessions::{BARE, Call, Command},
    state_machine::QueryError,
    typed::{IF_DUE, Service, encode_command},
};

const STAMP: &[u8] = b"\x84\xf2";
pub(crate) const STAMP_BYTES: usize = 20;
const RAISE: &[u8] = b"\x83\xf1\x1a";
const CORRECTION: &[u8] = b"\x83\xee\x1a";
const LIMITING_RAISE: &[u8] = b"\x83\xea\x1a";
/// Precedes a `u64` in CBOR.
const WORD: u8 = 0x1b;
const FEED: &[u8] = b"\xffF";
const POSITIONED: &[u8] = b"\xffP";
const TIMER: &[u8] = b"\xffT";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Entry<'a> {
    Call(Call, Body<'a>),
    /// A command without a session.
    Bare(Body<'a>),
    /// Activates a version. Each leader repeats it to record the end of an outage.
    Raise {
        version: u32,
        time_ms: u64,
        uptime: Uptime,
        /// Whether the time has stepped to the date, so that less may have passed.
        is_correction: bool,
        limits_reads: bool,
    },
    /// Opens or closes a session, unless it is malformed.
    Other,
}

/// The group's uptime when an outage began; see `outages`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Uptime {
    /// Or that of the previous command, if it is greater.
    AtLeast(u64),
    /// Later commands were only queued.
    Exactly(u64),
}

impl Uptime {
    pub(crate) const UNKNOWN: Self = Self::AtLeast(0);

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (is_exact, rest) = bytes.split_first()?;
        word(rest).map(
            |(uptime_ms, _)| if *is_exact == 0 { Self::AtLeast(uptime_ms) } else { Self::Exactly(uptime_ms) },
        )
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Body<'a> {
    /// The time and the seed.
    pub(crate) stamp: Option<(u64, u64)>,
    pub(super) payload: &'a [u8],
}

impl<'a> Body<'a> {
    #[inline]
    fn parse(bytes: &'a [u8]) -> Self {
        let stamped = || {
            let (time_ms, rest) = word(bytes.strip_prefix(STAMP)?)?;
            let (seed, payload) = word(rest)?;
            Some(Self { stamp: Some((time_ms, seed)), payload })
        };
        stamped().unwrap_or(Self { stamp: None, payload: bytes })
    }
}

impl<'a> Entry<'a> {
    #[inline]
    pub(crate) fn parse(entry: &'a [u8]) -> Self {
        if let Some((header, body)) = Call::split(entry) {
            return Self::Call(header, Body::parse(body));
        }
        let Some(body) = entry.strip_prefix(&[BARE]) else { return Self::Other };
        let raise = || {
            let is_correction = body.starts_with(CORRECTION);
            let limits_reads = body.starts_with(LIMITING_RAISE);
            let rest =
                [RAISE, CORRECTION, LIMITING_RAISE].iter().find_map(|prefix| body.strip_prefix(*prefix))?;
            let (version, rest) = rest.split_first_chunk()?;
            let (time_ms, rest) = word(rest)?;
            let uptime = Uptime::parse(rest).unwrap_or(Uptime::UNKNOWN);
            Some(Self::Raise {
                version: u32::from_be_bytes(*version),
                time_ms,
                uptime,
                is_correction,
                limits_reads,
            })
        };
        raise().unwrap_or_else(|| Self::Bare(Body::parse(body)))
    }

    pub(super) const fn body(&self) -> Option<Body<'a>> {
        if let Self::Call(_, body) | Self::Bare(body) = self { Some(*body) } else { None }
    }

    /// The service's own command, if there is one.
    #[inline]
    pub(super) fn own_command(self) -> Option<&'a [u8]> {
        Some(unconditional(unwrapped(self.body()?.payload))).filter(|command| !command.is_empty())
    }

    pub(super) const fn is_timer(&self) -> bool {
        matches!(self, Self::Bare(Body { stamp: Some(_), .. }))
    }

    /// What the session table makes of `entry`, from which this was parsed. It counts a raise like a malformed command.
    #[inline]
    pub(super) fn into_session_command(self, entry: &'a [u8]) -> Option<Command<&'a [u8]>> {
        match self {
            Self::Call(header, body) => Some(Command::Call(header, body.payload)),
            Self::Bare(body) => Some(Command::Bare(body.payload)),
            Self::Raise { .. } => None,
            Self::Other => Command::parse(entry),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Query<'a> {
    /// A query of the service, in CBOR.
    Own(&'a [u8]),
    /// Likewise. The answer begins with the same prefix, and the feed's position.
    Positioned(&'a [u8]),
    /// In CBOR, the position to continue after, or null for the end. The answer is a `Page`.
    Feed(&'a [u8]),
    /// Several queries of the service; see `pipelines`.
    Batch(&'a [u8]),
    /// The answer is a [`Timer`].
    Timer,
}

impl<'a> Query<'a> {
    pub(super) fn parse(query: &'a [u8]) -> Self {
        match query.split_at_checked(2) {
            Some((POSITIONED, own)) => Self::Positioned(own),
            Some((FEED, after)) => Self::Feed(after),
            Some((QUERIES, queries)) => Self::Batch(queries),
            Some((TIMER, [])) => Self::Timer,
            _ => Self::Own(query),
        }
    }

    pub(crate) fn encode(self) -> Bytes {
        match self {
            Self::Own(own) => Bytes::copy_from_slice(own),
            Self::Positioned(own) => [POSITIONED, own].concat().into(),
            Self::Feed(after) => [FEED, after].concat().into(),
            Self::Batch(queries) => [QUERIES, queries].concat().into(),
            Self::Timer => TIMER.into(),
        }
    }
}

/// The answer to a [`Query::Positioned`].
pub(super) fn positioned(end: Mark, answer: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(POSITIONED.len() + Mark::BYTES + answer.len());
    bytes.put_slice(POSITIONED);
    end.put(&mut bytes);
    bytes.put_slice(answer);
    bytes.into()
}

pub(crate) fn split_positioned(answer: &[u8]) -> Option<(Position, &[u8])> {
    let mut rest = answer.strip_prefix(POSITIONED)?;
    Some((Position::new(Mark::take(&mut rest)?, 0), rest))
}

/// A service's next command and its time. Without one, the answer is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timer {
    pub(crate) at_ms: u64,
    pub(crate) command: Bytes,
}

impl Timer {
    /// That of [`Service::next_timer`].
    pub fn of(service: &impl Service) -> Result<Option<Self>, QueryError> {
        let Some((at, command)) = service.next_timer()? else { return Ok(None) };
        let millis = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().div_ceil(1_000_000);
        let command = encode_command(&command)
            .map_err(|error| QueryError::new(format!("its command cannot be encoded: {error}")))?;
        Ok(Some(Self { at_ms: millis.try_into().unwrap_or(u64::MAX), command }))
    }

    pub(super) fn encode(self) -> Bytes {
        [&self.at_ms.to_be_bytes(), &*self.command].concat().into()
    }

    pub(crate) fn decode(mut answer: Bytes) -> Option<Self> {
        Some(Self { at_ms: answer.try_get_u64().ok()?, command: answer })
    }
}

/// Adds a time and a seed to a session command that has a payload.
pub fn stamp(time_ms: u64, seed: u64, command: &[u8]) -> Bytes {
    let payload = Entry::parse(command).body().map_or(0, |body| body.payload.len());
    let (header, payload) = command.split_at(command.len() - payload);
    let mut entry = Vec::with_capacity(command.len() + STAMP_BYTES);
    entry.put_slice(header);
    put_stamped(&mut entry, time_ms, seed, payload);
    entry.into()
}

/// Writes what follows the header of a stamped command.
#[inline]
pub(crate) fn put_stamped(to: &mut impl BufMut, time_ms: u64, seed: u64, payload: &[u8]) {
    let mut stamp = [WORD; STAMP_BYTES];
    stamp[..2].copy_from_slice(STAMP);
    stamp[3..11].copy_from_slice(&time_ms.to_be_bytes());
    stamp[12..].copy_from_slice(&seed.to_be_bytes());
    to.put_slice(&stamp);
    to.put_slice(payload);
}

/// The command that activates a version.
pub fn raise(version: u32, time_ms: u64) -> Bytes {
    [&[BARE], RAISE, &version.to_be_bytes(), &[WORD], &time_ms.to_be_bytes()].concat().into()
}

pub(crate) fn raise_after(uptime: Uptime, version: u32, time_ms: u64) -> Bytes {
    let (Uptime::AtLeast(uptime_ms) | Uptime::Exactly(uptime_ms)) = uptime;
    let is_exact = matches!(uptime, Uptime::Exactly(_));
    [&*raise(version, time_ms), &[is_exact.into(), WORD], &uptime_ms.to_be_bytes()].concat().into()
}

pub(crate) fn correction_after(uptime: Uptime, version: u32, time_ms: u64) -> Bytes {
    [&[BARE], CORRECTION, &raise_after(uptime, version, time_ms)[1 + RAISE.len()..]].concat().into()
}

pub(crate) fn limiting_raise_after(uptime: Uptime, version: u32, time_ms: u64) -> Bytes {
    [&[BARE], LIMITING_RAISE, &raise_after(uptime, version, time_ms)[1 + RAISE.len()..]].concat().into()
}

/// The service's own command within a log command, if it has one.
#[inline]
pub fn payload(command: &[u8]) -> Option<&[u8]> {
    Entry::parse(command).own_command()
}

/// A call's payload without its pipeline's header or its key.
#[inline]
pub(crate) fn unwrapped(payload: &[u8]) -> &[u8] {
    Header::split(payload).map_or_else(|| Keyed::strip(payload), |(_, command)| command)
}

#[inline]
pub(super) fn unconditional(payload: &[u8]) -> &[u8] {
    payload.strip_prefix(IF_DUE).unwrap_or(payload)
}

/// The time that a node has given a log command, in Unix milliseconds.
pub fn time_of(command: &[u8]) -> Option<u64> {
    match Entry::parse(command) {
        Entry::Raise { time_ms, .. } => Some(time_ms),
        entry => Some(entry.body()?.stamp?.0),
    }
}

#[inline]
fn word(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (word, rest) = bytes.strip_prefix(&[WORD])?.split_first_chunk()?;
    Some((u64::from_be_bytes(*word), rest))
}

//! The snapshot format: the session tables, followed by the inner machine's snapshot.
//!
//! ```text
//! snapshot = "PSES" version u8, length u64, tables, the inner machine's snapshot
//! tables   = limits, clock, pace, last id, hash, count x session                (numbers are varints)
//! session  = id ttl used pace acked next, count x (sequence executed above next),
//!            count x (sequence age (length reply | skipped))
//! skipped  = the length 0 in ten bytes, which releases before 0.3.0 read as an empty reply
//! ```
//!
//! Sessions are ordered from least to most recently used, and sequence numbers ascend. A snapshot that
//! exceeds the limits is rejected.

use std::{
    boxed::Box,
    collections::BTreeSet,
    format,
    io::{self, Read, Write},
    vec::Vec,
};

use super::{
    cache::{Cache, CachedReply, SessionReplies},
    limits::Limits,
    pages::{Pages, SessionIndex},
    table::{ClockOffset, MAX_CLOCK_MS, Session, Table},
    wire::{Answer, SessionId},
};
use crate::{
    planted::{self, Bug},
    state_machine::{MachineError, SnapshotSource},
    support::small_bytes::SmallBytes,
    varint,
};

const MAGIC: [u8; 4] = *b"PSES";
const VERSION: u8 = 2;
const SKIPPED: &[u8] = b"\x80\x80\x80\x80\x80\x80\x80\x80\x80\x00";
/// Session ids in a valid snapshot are below this.
const MAX_ID: u64 = 1 << 62;

struct Frozen {
    limits: Limits,
    clock_ms: u64,
    opening: ClockOffset,
    last_id: SessionId,
    hash: u64,
    sessions: Pages<Session>,
    replies: Pages<SessionReplies>,
    machine: Box<dyn SnapshotSource>,
}

/// Freezes the sessions; `machine` is written after them.
pub(super) fn freeze(
    limits: Limits,
    hash: u64,
    table: &Table,
    replies: &Cache,
    machine: Box<dyn SnapshotSource>,
) -> Box<dyn SnapshotSource> {
    let table = if planted::is(Bug::SessionTableNotInSnapshot) { &Table::new(limits) } else { table };
    Box::new(Frozen {
        limits,
        clock_ms: table.clock_ms,
        opening: table.opening,
        last_id: table.last_id,
        hash,
        sessions: table.sessions.clone(),
        replies: replies.sessions.clone(),
        machine,
    })
}

impl Frozen {
    fn tables(&self) -> Vec<u8> {
        let is_live = |(_, session): &(SessionIndex, &Session)| session.id != SessionId::default();
        let mut sessions: Vec<(SessionIndex, &Session)> = self.sessions.iter().filter(is_live).collect();
        sessions.sort_unstable_by_key(|(_, session)| session.used);
        let mut bytes = Vec::new();
        for word in self.limits.words() {
            varint::put(&mut bytes, word);
        }
        for number in [self.clock_ms, self.opening.lead_ms, self.last_id.0, self.hash, sessions.len() as u64]
        {
            varint::put(&mut bytes, number);
        }
        for (index, session) in sessions {
            for number in [
                session.id.0,
                session.ttl_ms,
                session.used_ms,
                session.clock_offset.lead_ms,
                session.acked,
                session.next,
                session.ahead.len() as u64,
            ] {
                varint::put(&mut bytes, number);
            }
            for sequence in &session.ahead {
                varint::put(&mut bytes, *sequence);
            }
            let none = SessionReplies::default();
            let cached = &self.replies.get(index).unwrap_or(&none).cached;
            varint::put(&mut bytes, cached.len() as u64);
            for CachedReply { sequence, age, reply } in cached {
                varint::put(&mut bytes, *sequence);
                varint::put(&mut bytes, *age);
                if let Some(reply) = reply.strip_prefix(&[Answer::REPLY]) {
                    varint::put(&mut bytes, reply.len() as u64);
                    bytes.extend_from_slice(reply);
                } else {
                    bytes.extend_from_slice(SKIPPED);
                }
            }
        }
        bytes
    }
}

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        let tables = self.tables();
        to.write_all(&MAGIC)?;
        to.write_all(&[VERSION])?;
        to.write_all(&(tables.len() as u64).to_le_bytes())?;
        to.write_all(&tables)?;
        drop(tables);
        self.machine.write_to(to)
    }
}

/// Reads the encoded tables, and leaves `from` where the machine's own snapshot begins.
fn read_encoded(from: &mut dyn Read) -> Result<Vec<u8>, MachineError> {
    let cannot_read =
        |error: io::Error| MachineError::new(format!("cannot read the sessions' snapshot: {error}"));
    let mut header = [0; 4 + 1 + 8];
    from.read_exact(&mut header).map_err(cannot_read)?;
    let [m0, m1, m2, m3, version, length @ ..] = header;
    if [m0, m1, m2, m3] != MAGIC {
        return Err(MachineError::new(
            "the snapshot has no session table: it belongs to another service, or was taken before the \
             machine was wrapped in Sessions",
        ));
    }
    if version != VERSION {
        return Err(MachineError::new(format!(
            "the sessions' snapshot has format {version}; this version reads format {VERSION}"
        )));
    }
    let length = u64::from_le_bytes(length);
    let mut bytes = Vec::new();
    // Allocate for the bytes actually read, since the length is untrusted.
    from.take(length).read_to_end(&mut bytes).map_err(cannot_read)?;
    if bytes.len() as u64 != length {
        return Err(MachineError::new("the sessions' snapshot is truncated"));
    }
    Ok(bytes)
}

pub(super) struct Tables {
    pub(super) hash: u64,
    pub(super) table: Table,
    pub(super) replies: Cache,
}

impl Tables {
    /// Reads the sessions, and leaves `from` where the machine's own snapshot begins.
    pub(super) fn read_from(from: &mut dyn Read, limits: Limits) -> Result<Self, MachineError> {
        Self::read(&read_encoded(from)?, limits)
    }

    fn read(mut bytes: &[u8], limits: Limits) -> Result<Self, MachineError> {
        let from = &mut bytes;
        let taken = Limits {
            max_sessions: size(from)?,
            max_window: number(from)?,
            max_ttl_ms: number(from)?,
            max_session_reply_bytes: size(from)?,
            max_reply_bytes: size(from)?,
        };
        if taken != limits {
            return Err(MachineError::new(format!(
                "the snapshot was taken with {taken:?}, but this replica runs with {limits:?}; the limits \
                 must be the same on all replicas"
            )));
        }
        let mut table = Table::new(limits);
        table.clock_ms = number(from)?;
        table.opening = read_clock_offset(from)?;
        table.last_id = SessionId(number(from)?);
        ensure(table.clock_ms <= MAX_CLOCK_MS && table.last_id.0 < MAX_ID, "a clock or an id out of range")?;
        let hash = number(from)?;
        let count = size(from)?;
        ensure(count <= limits.max_sessions, "too many sessions")?;
        let mut cached = Vec::new();
        let mut used_ms = 0;
        for _ in 0..count {
            let session = read_session(from, &limits)?;
            let low = session.acked;
            let high = session.acked.saturating_add(limits.max_window);
            ensure(
                session.id <= table.last_id && !table.contains(session.id),
                "an unassigned or duplicate session id",
            )?;
            ensure(
                (used_ms..=table.clock_ms).contains(&session.used_ms),
                "sessions that are not in LRU order",
            )?;
            used_ms = session.used_ms;
            let next = session.next;
            let ahead = session.ahead.clone();
            let index = table.insert(session);
            for reply in read_replies(from)? {
                let executed = reply.sequence < next || ahead.contains(&reply.sequence);
                ensure(
                    executed && (low..high).contains(&reply.sequence),
                    "a reply to a command that was not executed",
                )?;
                cached.push((index, reply));
            }
        }
        ensure(from.is_empty(), "bytes after the last session")?;
        let mut replies = Cache::new(limits);
        ensure(replies.restore(cached), "replies that exceed the limits")?;
        Ok(Self { hash, table, replies })
    }
}

fn read_session(from: &mut &[u8], limits: &Limits) -> Result<Session, MachineError> {
    let mut session = Session {
        id: SessionId(number(from)?),
        ttl_ms: number(from)?,
        used_ms: number(from)?,
        clock_offset: read_clock_offset(from)?,
        acked: number(from)?,
        next: number(from)?,
        ..Session::default()
    };
    let end = session.acked.saturating_add(limits.max_window);
    ensure((1..=session.next).contains(&session.acked) && session.next <= end, "a window out of range")?;
    session.ahead = ascending(from, number, |sequence| *sequence)?.into_iter().collect::<BTreeSet<u64>>();
    let bounds = (session.ahead.first(), session.ahead.last());
    ensure(
        bounds.0.is_none_or(|first| *first > session.next) && bounds.1.is_none_or(|last| *last < end),
        "a window out of range",
    )?;
    Ok(session)
}

fn read_clock_offset(from: &mut &[u8]) -> Result<ClockOffset, MachineError> {
    let lead_ms = number(from)?;
    ensure(lead_ms <= 2 * MAX_CLOCK_MS, "a client's clock out of range")?;
    Ok(ClockOffset { lead_ms })
}

fn read_replies(from: &mut &[u8]) -> Result<Vec<CachedReply>, MachineError> {
    let cached = |from: &mut &[u8]| {
        let sequence = number(from)?;
        let age = number(from)?;
        let answer = if let Some(rest) = from.strip_prefix(SKIPPED) {
            *from = rest;
            Answer::SKIPPED.into()
        } else {
            let length = size(from)?;
            Answer::wrap(from.split_off(..length).ok_or_else(cut)?)
        };
        Ok(CachedReply { sequence, age, reply: SmallBytes::Shared(answer) })
    };
    ascending(from, cached, |cached| cached.sequence)
}

/// Reads a count and that many items, whose keys must be strictly ascending.
fn ascending<T>(
    from: &mut &[u8],
    read: impl Fn(&mut &[u8]) -> Result<T, MachineError>,
    key: impl Fn(&T) -> u64,
) -> Result<Vec<T>, MachineError> {
    let count = number(from)?;
    let mut items: Vec<T> = Vec::new();
    for _ in 0..count {
        let item = read(from)?;
        ensure(items.last().is_none_or(|last| key(last) < key(&item)), "sequences that do not ascend")?;
        items.push(item);
    }
    Ok(items)
}

fn ensure(condition: bool, otherwise: &str) -> Result<(), MachineError> {
    if condition {
        return Ok(());
    }
    Err(MachineError::new(format!("the sessions' snapshot holds {otherwise}")))
}

fn cut() -> MachineError {
    MachineError::new("the sessions' snapshot ends in the middle of a number or a reply")
}

fn number(from: &mut &[u8]) -> Result<u64, MachineError> {
    varint::take(from).ok_or_else(cut)
}

fn size(from: &mut &[u8]) -> Result<usize, MachineError> {
    usize::try_from(number(from)?).map_err(|_| cut())
}

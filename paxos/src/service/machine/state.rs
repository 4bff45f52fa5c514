//! What a [`Machine`](crate::service::Machine) replicates in addition to its sessions, and the prefix of its snapshots.
//!
//! ```text
//! prefix = ""                                                         at version 0
//!        | "PSVC" version u32, time u64                               little-endian; written before 0.2.4
//!        | "PSVF" version u32, time u64, length u64, `Extension` in CBOR
//!        | "PSVL", and the same                                       once reads are limited; 0.2.6 rejects it
//! ```
//!
//! All of it follows from the log alone, because a database that is ahead of its checkpoint executes nothing in a replay.

use std::{
    format,
    io::{self, BufReader, Read, Write},
    vec::Vec,
};

use serde::{Deserialize, Serialize};

use super::{
    format::{Entry, Uptime},
    history::{Page, Record},
    position::Mark,
};
use crate::{
    planted::{self, Bug},
    sessions::Command,
    state_machine::{ApplyCommand, MachineError},
    support::splitmix::mix,
    typed::context::{Stamp, TOKENS_PER_MILLISECOND},
    types::Ballot,
};

const MAGIC: [u8; 4] = *b"PSVC";
const EXTENDED_MAGIC: [u8; 4] = *b"PSVF";
const LIMITED_MAGIC: [u8; 4] = *b"PSVL";
/// The end of the year 9999, which every platform's `SystemTime` can hold.
const MAX_TIME_MS: u64 = 253_402_300_799_999;

/// At version 0 it is the default.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct State {
    pub(crate) version: u32,
    /// The time of the latest command.
    pub(crate) time_ms: u64,
    /// See [`Executor::can_limit_reads`](super::executor::Executor::can_limit_reads).
    limits_reads: bool,
    continuity: Continuity,
}

/// A snapshot of 0.2.3 lacks this, and one of 0.2.4 the downtime, so it is not part of the digest. The next new version makes it equal on all replicas,
/// and a service can begin to use it only with a new version.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Continuity {
    /// The fencing token of the latest command.
    token: u64,
    since_ms: u64,
    /// At most the time.
    #[serde(default)]
    downtime_ms: u64,
    /// The ballot of the last raise. Each leader repeats the raise to record when it began to serve. Commands that precede
    /// that may have been stamped during the outage.
    serving: Ballot,
}

/// Release 0.2.3 reads this as a [`Page`].
#[derive(Serialize, Deserialize)]
struct Extension {
    start: Mark,
    records: Vec<Record>,
    #[serde(default)]
    continuity: Continuity,
}

impl State {
    /// Applies an entry in a program of version `own`, and returns the command's seed, unless it has no context.
    #[inline]
    pub(crate) fn advance(
        &mut self,
        command: &ApplyCommand,
        entry: &Entry<'_>,
        own: u32,
    ) -> Result<Option<u64>, MachineError> {
        let (time_ms, seed) = match entry.body().and_then(|body| body.stamp) {
            Some(stamp) if self.version > 0 && command.ballot == self.continuity.serving => stamp,
            stamp => return self.advance_slowly(command, entry, stamp, own),
        };
        self.tick(time_ms);
        Ok(Some(seed))
    }

    /// For an entry that may end an outage, or has no stamp.
    #[inline(never)]
    fn advance_slowly(
        &mut self,
        command: &ApplyCommand,
        entry: &Entry<'_>,
        stamp: Option<(u64, u64)>,
        own: u32,
    ) -> Result<Option<u64>, MachineError> {
        let mut outage = (command.ballot != self.continuity.serving).then_some(Uptime::UNKNOWN);
        let before = *self;
        let (time_ms, seed) = match (entry, stamp) {
            (&Entry::Raise { version, time_ms, uptime, limits_reads, .. }, _) => {
                self.version = self.version.max(supported(version, own)?);
                self.limits_reads |= limits_reads;
                self.continuity.serving = command.ballot;
                outage = Some(uptime);
                (time_ms, 0)
            }
            (_, Some(stamp)) if self.version > 0 => stamp,
            (_, Some(_)) => {
                return Err(MachineError::new(
                    "an older program has saved this node's state, which now lacks the service's version: rebuild \
                     the node from its peers",
                ));
            }
            (Entry::Other, _) if self.version == 0 && Command::parse(&command.payload).is_none() => {
                return Err(MachineError::new(format!(
                    "slot {} holds a command without a session: a `service::Machine` can only take over a group \
                     that has always run in `Sessions`",
                    command.slot
                )));
            }
            _ => (0, mix(mix(command.slot.0) ^ command.id.node.0) ^ mix(command.id.sequence)),
        };
        if self.version == 0 {
            return Ok(None);
        }
        self.tick(time_ms);
        if let Some(uptime) = outage.filter(|_| !planted::is(Bug::OutageGoesUnnoticed)) {
            self.end_outage(uptime, &before);
        }
        Ok(Some(seed))
    }

    #[inline]
    fn tick(&mut self, time_ms: u64) {
        self.time_ms = self.time_ms.max(time_ms.min(MAX_TIME_MS));
        self.continuity.token =
            self.continuity.token.saturating_add(1).max(self.time_ms * TOKENS_PER_MILLISECOND);
    }

    fn end_outage(&mut self, uptime: Uptime, before: &Self) {
        let uptime_ms = match uptime {
            _ if before.version == 0 => self.time_ms,
            Uptime::AtLeast(uptime_ms) => uptime_ms.max(before.uptime_at(before.time_ms)),
            Uptime::Exactly(uptime_ms) => uptime_ms,
        };
        // A new version makes the replicas equal, so it must not depend on what each has counted.
        let counted_ms = if self.version > before.version { 0 } else { before.continuity.downtime_ms };
        self.continuity.downtime_ms = self.time_ms.saturating_sub(uptime_ms).max(counted_ms);
        self.continuity.since_ms = self.time_ms;
    }

    /// Assumes that there is no further outage until `time_ms`.
    pub(crate) const fn uptime_at(&self, time_ms: u64) -> u64 {
        time_ms.saturating_sub(self.continuity.downtime_ms)
    }

    /// Whether `leader` has recorded the outage that preceded its term.
    pub(crate) fn is_served_by(&self, leader: Option<Ballot>) -> bool {
        leader == Some(self.continuity.serving)
    }

    /// The tokens keep rising.
    pub(super) fn set_back_to(&mut self, time_ms: u64) {
        let by = self.time_ms.saturating_sub(time_ms);
        self.time_ms -= by;
        self.continuity.since_ms = self.continuity.since_ms.min(self.time_ms);
        self.continuity.downtime_ms = self.continuity.downtime_ms.saturating_sub(by);
    }

    /// The context of the latest command.
    #[inline]
    pub(crate) fn stamp_with(&self, seed: u64) -> Stamp {
        Stamp { seed, ..self.stamp(0) }
    }

    /// The context at `clock_ms`, or at the latest command if that is later.
    #[inline]
    pub(crate) fn stamp(&self, clock_ms: u64) -> Stamp {
        let Continuity { token, since_ms, downtime_ms, .. } = self.continuity;
        let time_ms = self.time_ms.max(clock_ms.min(MAX_TIME_MS));
        Stamp {
            time_ms,
            seed: 0,
            token,
            since_ms: since_ms.min(time_ms),
            downtime_ms,
            version: self.version,
            limits_reads: self.limits_reads,
        }
    }

    /// The time of a new version. It overtakes the tokens, so that those of all replicas continue from it.
    pub(crate) const fn time_of_raise(&self, clock_ms: u64) -> u64 {
        let reached = self.continuity.token / TOKENS_PER_MILLISECOND;
        // Such tokens come from one snapshot, so they are equal already.
        let was_set_back = reached > self.time_ms + 1_000;
        if reached < clock_ms || was_set_back { clock_ms } else { reached + 100 }
    }

    /// Zero for the default.
    pub(super) const fn digest(self) -> u64 {
        mix(mix(self.time_ms) ^ self.version as u64)
    }

    pub(super) fn write(self, history: Option<Page>, to: &mut dyn Write) -> io::Result<()> {
        let Self { version: version @ 1.., time_ms, limits_reads, continuity } = self else { return Ok(()) };
        let Page { start, records, .. } = history.unwrap_or(Page::NONE);
        let mut bytes = Vec::new();
        ciborium::into_writer(&Extension { start, records, continuity }, &mut bytes)
            .map_err(io::Error::other)?;
        let length = (bytes.len() as u64).to_le_bytes();
        let magic = if limits_reads { LIMITED_MAGIC } else { EXTENDED_MAGIC };
        to.write_all(&[&magic[..], &version.to_le_bytes(), &time_ms.to_le_bytes(), &length].concat())?;
        to.write_all(&bytes)
    }

    /// Also returns the feed's history, and the rest of the snapshot.
    pub(super) fn read(
        from: &mut dyn Read,
        own: u32,
    ) -> Result<(Self, Option<Page>, impl Read), MachineError> {
        let mut read = |bytes: &mut [u8]| {
            from.read_exact(bytes)
                .map_err(|error| MachineError::new(format!("cannot read the snapshot: {error}")))
        };
        let mut magic = [0; 4];
        let mut version = [0; 4];
        let mut time = [0; 8];
        let mut length = [0; 8];
        let mut state = Self::default();
        let mut history = None;
        read(&mut magic)?;
        if ![MAGIC, EXTENDED_MAGIC, LIMITED_MAGIC].contains(&magic) {
            return Ok((state, None, io::Cursor::new(magic.to_vec()).chain(from)));
        }
        read(&mut version)?;
        read(&mut time)?;
        state.version = supported(u32::from_le_bytes(version), own)?;
        state.time_ms = u64::from_le_bytes(time).min(MAX_TIME_MS);
        state.limits_reads = magic == LIMITED_MAGIC;
        if magic != MAGIC {
            read(&mut length)?;
            let Extension { start, records, continuity } =
                ciborium::from_reader(BufReader::new((&mut *from).take(u64::from_le_bytes(length))))
                    .map_err(|error| {
                        MachineError::new(format!("cannot read the prefix of the snapshot: {error}"))
                    })?;
            state.continuity = continuity;
            history = Some(Page { start, records, omitted: None });
        }
        state.continuity.token = state.continuity.token.max(state.time_ms * TOKENS_PER_MILLISECOND);
        Ok((state, history, io::Cursor::new(Vec::new()).chain(from)))
    }
}

fn supported(version: u32, own: u32) -> Result<u32, MachineError> {
    if version > own {
        return Err(MachineError::outdated(format!(
            "the group has moved on to version {version} of the service, and this node runs version {own}"
        )));
    }
    Ok(version)
}

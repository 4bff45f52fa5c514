//! Checks, stamps and proposes the commands of one client. It never waits, so it cannot reorder them.

use std::{
    boxed::Box,
    iter,
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use bytes::{Bytes, BytesMut};

use super::gate::{Gate, OVERLOADED};
use crate::{
    cause::UnavailableCause,
    error::ProposeError,
    host::{Condition, DISPUTE_REFUSAL, FILES_LOST_REFUSAL, STANDBY_REFUSAL},
    planted::{self, Bug},
    service::{
        error::Error,
        machine::{
            format::{STAMP_BYTES, put_stamped},
            pack::{self, Pack},
        },
    },
    sessions::{Call, Command, Link, Outcomes, answers},
    support::unwind::lock,
};

pub(super) struct Intake {
    gate: Gate,
    /// A call that its client will retry. The later ones are refused too, because it would fail if they overtook it.
    refused: Mutex<Option<(Call, ProposeError)>>,
    /// No command so far needs a higher version. While that one is active, they are not decoded here. The batcher's queue orders the accesses.
    max_needed: AtomicU32,
}

/// What the commands of a batch share.
struct Batch<'a> {
    gate: &'a Gate,
    refused: &'a mut Option<(Call, ProposeError)>,
    active_version: u32,
    is_checked: bool,
    time_ms: Option<u64>,
    max_packed_calls: usize,
    buffer: BytesMut,
}

impl Intake {
    pub(super) fn new(gate: Gate) -> Self {
        Self { gate, refused: Mutex::default(), max_needed: u32::MAX.into() }
    }

    /// For a client that calls [`expect`](Self::expect) before each command.
    pub(super) fn for_handle(gate: Gate) -> Self {
        Self { max_needed: 1.into(), ..Self::new(gate) }
    }

    /// `u32::MAX` stands for a command that has not been checked. Fails if the batcher would retry it in vain.
    pub(super) fn expect(&self, version: u32) -> Result<(), Error> {
        // A write for each call would move the cache line between the cores.
        if version > self.max_needed.load(Relaxed) {
            self.max_needed.fetch_max(version, Relaxed);
        }
        let (cause, why) = match self.gate.group.condition() {
            Condition::Standby { awaits_upgrade: true } => (UnavailableCause::Standby, STANDBY_REFUSAL),
            Condition::Disputed => (UnavailableCause::Withheld, DISPUTE_REFUSAL),
            Condition::FilesLost => (UnavailableCause::Waiting, FILES_LOST_REFUSAL),
            _ => return Ok(()),
        };
        Err(Error::unavailable(cause, why))
    }
}

impl Batch<'_> {
    /// Writes the command of the log that holds `command`, and as many of the `following` ones as it can. Returns
    /// how many it holds.
    #[inline]
    fn admit(
        &mut self,
        command: &Command<&[u8]>,
        following: &[Command<&[u8]>],
    ) -> Result<usize, ProposeError> {
        let (first, payload) = match *command {
            Command::Call(call, payload) => (call, payload),
            Command::Bare(_) => {
                return Err(ProposeError::Invalid("the command belongs to no session".into()));
            }
            Command::Open { .. } | Command::Close { .. } => {
                command.put(&mut self.buffer);
                return Ok(1);
            }
        };
        // A cancellation needs no clock, but the archive expects a stamp on every call.
        if payload.is_empty() && self.active_version > 0 {
            first.put(&mut self.buffer);
            put_stamped(&mut self.buffer, 0, 0, payload);
            return Ok(1);
        }
        let Some(time_ms) = self.check(first, payload)? else {
            command.put(&mut self.buffer);
            return Ok(1);
        };
        let seed = fastrand::u64(..);
        let payloads = self.pack_with(first, payload, following);
        if payloads.is_empty() {
            first.put(&mut self.buffer);
            put_stamped(&mut self.buffer, time_ms, seed, payload);
            return Ok(1);
        }
        let count = payloads.len();
        Pack { first, time_ms, seed }.put(payloads.into_iter(), &mut self.buffer);
        Ok(count)
    }

    /// The payloads of the pack that begins with an admitted call. Empty if none of the `following` can join it.
    fn pack_with<'c>(
        &mut self,
        first: Call,
        payload: &'c [u8],
        following: &[Command<&'c [u8]>],
    ) -> Vec<&'c [u8]> {
        let max_bytes = self.gate.max_command_bytes.min(pack::MAX_BYTES);
        let mut payloads = Vec::new();
        let mut bytes = pack::HEADER_BYTES + pack::MIN_CALL_BYTES + payload.len();
        for (command, index) in following.iter().zip(1..self.max_packed_calls as u64) {
            let Command::Call(call, next) = *command else { break };
            bytes += pack::MIN_CALL_BYTES + next.len();
            let is_next =
                call.sequence.checked_sub(index).map(|sequence| Call { sequence, ..call }) == Some(first);
            if !is_next || next.is_empty() || bytes > max_bytes || self.check(call, next).is_err() {
                break;
            }
            if payloads.is_empty() {
                payloads.reserve_exact(self.max_packed_calls.min(1 + following.len()));
                payloads.push(payload);
            }
            payloads.push(next);
        }
        payloads
    }

    /// Returns the time of a call that is admitted. At version 0 it has none.
    #[inline]
    fn check(&mut self, call: Call, payload: &[u8]) -> Result<Option<u64>, ProposeError> {
        if payload.is_empty() {
            return Ok(None);
        }
        if let Some((earlier, error)) = self.refused {
            if earlier.session == call.session && (call.acked..call.sequence).contains(&earlier.sequence) {
                return Err(error.clone());
            }
            *self.refused = None;
        }
        let needed = if self.is_checked {
            0
        } else {
            (self.gate.version_of)(payload).map_err(ProposeError::Invalid)?
        };
        let error = match self.time_ms {
            _ if needed > self.active_version => match self.gate.refuse_version(needed) {
                error if planted::is(Bug::InvalidCallBlocksBatch) => error,
                // In a new group, all commands wait for the first version.
                ProposeError::Deferred if self.active_version == 0 => OVERLOADED,
                error @ (ProposeError::Invalid(_) | ProposeError::Deferred) => return Err(error),
                error => error,
            },
            _ if self.active_version == 0 => return Ok(None),
            Some(time_ms) => return Ok(Some(time_ms)),
            None => self.gate.cut_off(),
        };
        *self.refused = Some((call, error.clone()));
        Err(error)
    }
}

impl Link for Intake {
    fn propose(&self, commands: &[Command<&[u8]>], timeout: Duration) -> Outcomes {
        let mut refused = lock(&self.refused);
        let active_version = *self.gate.active_version.borrow();
        let mut batch = Batch {
            gate: &self.gate,
            refused: &mut refused,
            active_version,
            is_checked: self.max_needed.load(Relaxed) <= active_version.min(u32::MAX - 1),
            time_ms: self.gate.time_ms(),
            max_packed_calls: if commands.len() > 1 { self.gate.max_packed_calls() } else { 1 },
            buffer: BytesMut::with_capacity(
                commands.iter().map(|command| command.max_bytes() + STAMP_BYTES).sum(),
            ),
        };
        let mut entries = Vec::new();
        // For each entry, how many commands it holds. In between, the errors of those that are refused here.
        let mut parts = Vec::new();
        let mut rest = commands;
        while let [command, following @ ..] = rest {
            let part = batch.admit(command, following);
            if part.is_ok() {
                entries.push(batch.buffer.split().freeze());
            }
            rest = &rest[length_of(&part)..];
            parts.push(part);
        }
        let (outcomes, admitted) = self.gate.group.propose_prefix(entries, Some(timeout));
        let mut proposed = 0..admitted;
        let before_refusal = parts.iter().take_while(|part| part.is_err() || proposed.next().is_some());
        if let Some(Command::Call(call, _)) = commands.get(before_refusal.map(length_of).sum::<usize>()) {
            *refused = Some((*call, OVERLOADED));
        }
        if planted::is(Bug::RefusalShiftsReplies) {
            parts.sort_by_key(Result::is_err);
        }
        Box::pin(async move { spread(outcomes.await, parts) })
    }

    fn is_steady(&self) -> bool {
        self.gate.has_leader()
    }

    fn keeps_order(&self) -> bool {
        true
    }
}

/// How many commands an entry holds, or why one command has none.
type Part = Result<usize, ProposeError>;

fn length_of(part: &Part) -> usize {
    *part.as_ref().unwrap_or(&1)
}

/// Turns the outcomes of the entries into those of the commands.
fn spread(
    of_entries: Vec<Result<Bytes, ProposeError>>,
    parts: Vec<Part>,
) -> Vec<Result<Bytes, ProposeError>> {
    if parts.iter().all(|part| *part == Ok(1)) {
        return of_entries;
    }
    let mut of_entries = of_entries.into_iter();
    let mut outcomes = Vec::with_capacity(parts.iter().map(length_of).sum());
    for part in parts {
        let count = length_of(&part);
        match part.and_then(|_| of_entries.next().unwrap_or(Err(ProposeError::Unknown))) {
            Ok(pack) if count > 1 => outcomes.extend(answers::split(&pack).map(Ok)),
            outcome => outcomes.extend(iter::repeat_n(outcome, count)),
        }
    }
    outcomes
}

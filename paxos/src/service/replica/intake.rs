//! Checks, stamps and proposes the commands of one client. It never waits, so it cannot reorder them.

use std::{
    boxed::Box,
    future::ready,
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use bytes::BytesMut;

use super::gate::{Gate, OVERLOADED};
use crate::{
    cause::UnavailableCause,
    error::ProposeError,
    host::{Condition, DISPUTE_REFUSAL, FILES_LOST_REFUSAL, STANDBY_REFUSAL},
    planted::{self, Bug},
    service::{
        error::Error,
        machine::format::{STAMP_BYTES, put_stamped},
    },
    sessions::{Call, Command, Link, Outcomes},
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
    seeds: fastrand::Rng,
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
    /// Writes the log entry for a session's command to the buffer.
    #[inline]
    fn admit(&mut self, command: &Command<&[u8]>) -> Result<(), ProposeError> {
        match *command {
            Command::Call(call, payload) => match self.check(call, payload)? {
                Some((time_ms, seed)) => {
                    call.put(&mut self.buffer);
                    put_stamped(&mut self.buffer, time_ms, seed, payload);
                }
                None => command.put(&mut self.buffer),
            },
            Command::Bare(_) => {
                return Err(ProposeError::Invalid("the command belongs to no session".into()));
            }
            Command::Open { .. } | Command::Close { .. } => command.put(&mut self.buffer),
        }
        Ok(())
    }

    /// Returns the time and the seed of a call that is admitted. At version 0 it has none.
    #[inline]
    fn check(&mut self, call: Call, payload: &[u8]) -> Result<Option<(u64, u64)>, ProposeError> {
        // A cancellation needs no clock, but the archive expects a stamp on every call.
        if payload.is_empty() {
            return Ok((self.active_version > 0).then_some((0, 0)));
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
            Some(time_ms) => return Ok(Some((time_ms, self.seeds.u64(..)))),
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
            seeds: fastrand::Rng::new(),
            buffer: BytesMut::with_capacity(
                commands.iter().map(|command| command.max_bytes() + STAMP_BYTES).sum(),
            ),
        };
        let mut entries = Vec::with_capacity(commands.len());
        let mut errors = Vec::new();
        for (index, command) in commands.iter().enumerate() {
            match batch.admit(command) {
                Ok(()) => entries.push(batch.buffer.split().freeze()),
                Err(error) => errors.push((index, error)),
            }
        }
        if entries.is_empty() {
            return Box::pin(ready(errors.into_iter().map(|(_, error)| Err(error)).collect()));
        }
        let (outcomes, admitted) = self.gate.group.propose_prefix(entries, Some(timeout));
        let first_refused =
            errors.iter().fold(admitted, |position, (index, _)| position + usize::from(*index <= position));
        if let Some(Command::Call(call, _)) = commands.get(first_refused) {
            *refused = Some((*call, OVERLOADED));
        }
        Box::pin(async move {
            let mut outcomes = outcomes.await;
            // The indexes ascend, so all earlier outcomes are in place.
            for (index, error) in errors {
                let index = if planted::is(Bug::RefusalShiftsReplies) { outcomes.len() } else { index };
                outcomes.insert(index, Err(error));
            }
            outcomes
        })
    }

    fn is_steady(&self) -> bool {
        self.gate.has_leader()
    }

    fn keeps_order(&self) -> bool {
        true
    }
}

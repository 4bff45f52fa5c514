//! A replica outside the cluster, which applies the recorded log.

use std::{
    boxed::Box,
    format,
    string::{String, ToString},
    vec::Vec,
};

use bytes::Bytes;

use super::sample::Sample;
use crate::{
    service,
    state_machine::{ApplyCommand, Chosen, DigestSource, StateMachine},
    support::{hash::mix, unwind::caught},
    types::Slot,
};

/// A round trip through a snapshot may change what a later command does, so one precedes every run with commands, as far as
/// this many bytes allow. Each run adds to them, which spreads further round trips over a long test.
const BUDGET_BYTES: u64 = 256 << 10;
const BUDGET_BYTES_PER_RUN: u64 = 128;
/// What opening a machine costs, as bytes of a snapshot.
const OPEN_BYTES: u64 = 256;
const OPEN_DATABASE_BYTES: u64 = 16 << 10;
/// Whatever it costs, a round trip precedes this many runs, and those whose number is a power of two.
const FIRST_RUNS: u64 = 12;

pub(super) type Open<'a> = dyn Fn() -> Result<Box<dyn StateMachine>, String> + 'a;

pub(super) struct Replay<'a> {
    open: &'a Open<'a>,
    machine: Box<dyn StateMachine>,
    uses_snapshots: bool,
    runs: u64,
    spent_bytes: u64,
}

impl<'a> Replay<'a> {
    pub(super) fn new(open: &'a Open<'a>, uses_snapshots: bool) -> Result<Self, String> {
        let machine = caught("opening the state panicked", open)??;
        if machine.reaches() > Slot::ZERO {
            return Err("a new directory does not give an empty state".into());
        }
        Ok(Self { open, machine, uses_snapshots, runs: 0, spent_bytes: 0 })
    }

    /// How two replays of `log` differ, of which one goes through snapshots.
    pub(super) fn difference(open: &'a Open<'a>, log: &[ApplyCommand]) -> Option<String> {
        let [plain, restored] =
            [false, true].map(|uses_snapshots| Self::new(open, uses_snapshots).ok()?.finish(log));
        plain?.difference(&restored?)
    }

    pub(super) fn finish(mut self, log: &[ApplyCommand]) -> Option<Sample> {
        for commands in log.chunk_by(|one, next| one.slot == next.slot) {
            self.apply(Chosen { upto: commands.first()?.slot, commands }).ok()?;
        }
        self.sample()
    }

    pub(super) const fn name(&self) -> &'static str {
        if self.uses_snapshots { "a later replay that went through snapshots" } else { "a later replay" }
    }

    pub(super) fn sample(&self) -> Option<Sample> {
        Sample::of(self.name().into(), &*self.machine)
    }

    pub(super) fn apply(&mut self, chosen: Chosen<'_>) -> Result<Vec<Bytes>, String> {
        let compute = |frozen: Option<Box<dyn DigestSource>>| frozen?.compute(&|| false).ok();
        let mut before = None;
        if self.uses_snapshots
            && chosen.commands.iter().any(|command| service::payload(&command.payload).is_some())
        {
            self.runs += 1;
            let is_affordable = self.spent_bytes <= BUDGET_BYTES + self.runs * BUDGET_BYTES_PER_RUN;
            if is_affordable || self.runs <= FIRST_RUNS || self.runs.is_power_of_two() {
                self.go_through_snapshot()?;
                before = compute(self.machine.freeze_digest())
                    .map(|digest| (digest, self.machine.freeze_digest()));
            }
        }
        let mut replies = Vec::new();
        caught("apply panicked", || self.machine.apply(chosen, &mut replies))?.map_err(|error| error.why)?;
        if before.is_some_and(|(digest, frozen)| compute(frozen).is_some_and(|later| later != digest)) {
            return Err("the command changes an earlier clone of the state, from which snapshots and digests are taken; \
                        a clone must share no mutable data, as `Arc<Mutex<_>>` does".into());
        }
        Ok(replies)
    }

    /// Does nothing if the machine has no snapshots.
    pub(super) fn go_through_snapshot(&mut self) -> Result<(), String> {
        let upto = self.machine.applied();
        let open_bytes = if self.machine.persistent().is_some() { OPEN_DATABASE_BYTES } else { OPEN_BYTES };
        // With a regular distance, the round trips could always miss the same step of a test's loop.
        self.spent_bytes += mix(self.runs, 0) % (2 * open_bytes);
        let source = (upto > Slot::ZERO).then(|| caught("snapshot panicked", || self.machine.snapshot()));
        let Some(Ok(Ok(source))) = source else { return Ok(()) };
        caught("the snapshot or its restore panicked", || {
            let mut bytes = Vec::new();
            source.write_to(&mut bytes).map_err(|error| error.to_string())?;
            self.spent_bytes += bytes.len() as u64;
            self.machine = (self.open)()?;
            self.machine
                .restore(upto, &mut &bytes[..])
                .map_err(|error| format!("its restore fails: {}", error.why))
        })?
    }
}

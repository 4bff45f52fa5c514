//! The state machine that deduplicates commands for an inner one.

use std::{boxed::Box, io, vec::Vec};

use bytes::Bytes;

use super::{
    ledger::{self, Ledger},
    limits::Limits,
    wire::{self, Command},
};
use crate::{
    forward_state_machine,
    recovery::poison::scope,
    state_machine::{
        ApplyCommand, Chosen, DigestSource, FileCheck, MachineError, Persistent, Provenance, SnapshotSource,
        StateMachine, interpreter::Interpreter,
    },
    types::Slot,
};

/// Wraps a [`StateMachine`] to execute commands exactly once. See the [module documentation](super).
#[derive(Clone, Debug)]
pub struct Sessions<M> {
    pub(crate) machine: M,
    pub(crate) ledger: Ledger,
    /// Those of the current run. They are kept for their allocations.
    admitted: Vec<ApplyCommand>,
    returned: Vec<Bytes>,
}

impl<M: StateMachine> Sessions<M> {
    /// Wraps `machine`, with the default limits.
    pub fn new(machine: M) -> Self {
        Self::with_limits(machine, Limits::default())
    }

    /// Wraps `machine`, with the given limits.
    pub fn with_limits(mut machine: M, limits: Limits) -> Self {
        let ledger = Ledger::new(limits, &mut machine);
        Self { machine, ledger, admitted: Vec::new(), returned: Vec::new() }
    }

    /// The inner machine.
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// Discards the sessions and returns the machine inside, for example to run a conformance suite on it.
    pub fn into_machine(self) -> M {
        self.machine
    }

    /// The number of open sessions. Expiry is lazy, so this may include expired ones.
    pub fn sessions(&self) -> usize {
        self.ledger.table.len()
    }

    /// The size of the reply cache, in bytes.
    pub const fn reply_bytes(&self) -> usize {
        self.ledger.cache.bytes()
    }
}

impl<M: StateMachine> StateMachine for Sessions<M> {
    forward_state_machine!(
        self.machine,
        except applied, apply, snapshot, restore, persistent, reaches, may_be_slow, digest, freeze_digest, packing
    );

    fn applied(&self) -> Slot {
        self.ledger.applied()
    }

    fn reaches(&self) -> Slot {
        self.machine.reaches().max(self.applied())
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.machine.persistent()?;
        Some(self)
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        wire::payload(command).is_some_and(|payload| self.machine.may_be_slow(payload))
    }

    fn apply(&mut self, chosen: Chosen<'_>, answers: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let Self { machine, ledger, admitted, returned } = self;
        let upto = chosen.upto;
        ledger.begin(machine, upto, &scope::skipped());
        for command in chosen.commands {
            if let Some(payload) = ledger.admit(command.slot, Command::parse(&command.payload)) {
                admitted.push(ApplyCommand { payload: command.payload.slice_ref(payload), ..*command });
            }
        }
        let apply = |machine: &mut M, commands: &[ApplyCommand]| {
            machine.apply(Chosen { upto, commands }, returned).map(|()| returned.len())
        };
        let executed = ledger.execute(machine, upto, admitted, |command| command.slot, apply);
        admitted.clear();
        let replies = returned.drain(..);
        let held = replies.len() - executed?;
        let mut new = replies.skip(held);
        // `execute` has checked that there is one reply for each new command.
        ledger.answer(upto, answers, |answer| answer.put(&new.next().unwrap_or_default()));
        Ok(())
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(self.ledger.freeze(self.machine.snapshot()?))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        self.ledger.restore(&mut self.machine, upto, from)
    }

    /// Covers the sessions and the inner machine. `None` if the inner machine has no digest.
    fn digest(&self) -> Option<u64> {
        Some(self.ledger.salt(&self.machine)?.add_to(self.machine.digest()?))
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        Some(self.ledger.salt(&self.machine)?.add_to_source(self.machine.freeze_digest()?))
    }
}

/// The session table stays in memory: a checkpoint is a snapshot with the inner machine's checkpoint in place
/// of its state.
impl<M: StateMachine> Persistent for Sessions<M> {
    fn interpreter(&mut self) -> Option<Interpreter> {
        ledger::interpreter(&mut self.machine)
    }

    fn provenance(&mut self) -> Option<Provenance> {
        self.machine.persistent()?.provenance()
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        ledger::database(&mut self.machine)?.set_provenance(provenance)
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(self.ledger.freeze(ledger::database(&mut self.machine)?.checkpoint()?))
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        self.machine.persistent().map_or(0, Persistent::checkpoint_bytes)
    }

    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        self.machine.persistent()?.file_check()
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        self.ledger.reopen(&mut self.machine, upto, from)
    }
}

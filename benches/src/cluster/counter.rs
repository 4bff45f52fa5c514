//! The state machine of the benchmarks.

use std::io;

use bytes::Bytes;
use paxos::{Chosen, MachineError, Slot, SnapshotSource, StateMachine};

/// A state machine that only tracks the applied slot, so that it adds no cost to the measurement.
#[derive(Default)]
pub struct Counter(Slot);

impl StateMachine for Counter {
    fn applied(&self) -> Slot {
        self.0
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        self.0 = chosen.upto;
        replies.extend(chosen.commands.iter().map(|_| Bytes::new()));
        Ok(())
    }

    fn query(&self, _: Bytes) -> Bytes {
        Bytes::new()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Self(self.0)))
    }

    fn restore(&mut self, upto: Slot, _: &mut dyn io::Read) -> Result<(), MachineError> {
        self.0 = upto;
        Ok(())
    }
}

impl SnapshotSource for Counter {
    fn write_to(self: Box<Self>, _: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }
}

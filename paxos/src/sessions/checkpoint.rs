//! Sessions around a persistent machine. The session table stays in memory, and a checkpoint is a
//! [snapshot](super::snapshot) with the inner machine's checkpoint in place of its state.

use std::{boxed::Box, io::Read};

use super::{
    Sessions,
    snapshot::{self, Tables},
};
use crate::{
    persistent::{Persistent, Provenance},
    state_machine::{MachineError, SnapshotSource, StateMachine},
    types::Slot,
};

impl<M: StateMachine> Sessions<M> {
    fn database(&mut self) -> Result<&mut dyn Persistent, MachineError> {
        let database = self.machine.persistent();
        database.ok_or_else(|| MachineError::new("the machine wrapped in Sessions is not persistent"))
    }
}

impl<M: StateMachine> Persistent for Sessions<M> {
    fn provenance(&mut self) -> Option<Provenance> {
        self.machine.persistent()?.provenance()
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.database()?.set_provenance(provenance)
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let inner = self.database()?.checkpoint()?;
        Ok(snapshot::freeze(self, inner))
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        self.machine.persistent().map_or(0, Persistent::checkpoint_bytes)
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        let tables = Tables::read_from(from, self.limits)?;
        self.database()?.reopen(upto, from)?;
        // The table must never be ahead of the database, or it would treat unexecuted commands as executed.
        if self.machine.applied() >= upto {
            tables.install(self, upto);
        }
        Ok(())
    }
}

//! A router with at least one persistent machine.
//!
//! Its checkpoint has the format of its [snapshot](super::snapshot). Each machine's part begins with a byte
//! that says whether the machine's checkpoint or its full snapshot follows.

use std::{
    boxed::Box,
    format,
    io::{self, Read, Write},
    vec::Vec,
};

use super::{
    machine::{Routed, Router},
    snapshot::{Frozen, cannot_read},
};
use crate::{
    state_machine::{
        FileCheck, MachineError, Persistent, Provenance, Scrub, SnapshotSource, interpreter::Interpreter,
    },
    types::Slot,
};

const SNAPSHOT: u8 = 0;
const CHECKPOINT: u8 = 1;

struct Tagged(u8, Box<dyn SnapshotSource>);

impl SnapshotSource for Tagged {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&[self.0])?;
        self.1.write_to(to)
    }
}

struct FileChecks(Vec<Box<dyn FileCheck>>);

impl FileCheck for FileChecks {
    fn check(&self) -> io::Result<()> {
        self.0.iter().try_for_each(|files| files.check())
    }

    fn scrub(&self) -> Scrub {
        let passes: Vec<_> = self.0.iter().map(|files| files.scrub()).collect();
        Box::new(passes.into_iter().flatten())
    }

    fn take_lost_checksums(&self) -> bool {
        self.0.iter().filter(|files| files.take_lost_checksums()).count() > 0
    }

    fn note_verified(&self) {
        self.0.iter().for_each(|files| files.note_verified());
    }
}

impl Routed {
    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(match self.machine.persistent() {
            Some(database) => Tagged(CHECKPOINT, database.checkpoint()?),
            None => Tagged(SNAPSHOT, self.machine.snapshot()?),
        }))
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        let mut tag = [0];
        from.read_exact(&mut tag).map_err(cannot_read)?;
        match tag {
            [SNAPSHOT] if self.machine.applied() < upto => self.machine.restore(upto, from),
            [SNAPSHOT] => Ok(()),
            // A machine that is no longer persistent cannot use its checkpoint. It stays at its current slot
            // until it is restored from a peer.
            [CHECKPOINT] => self.machine.persistent().map_or(Ok(()), |database| database.reopen(upto, from)),
            [tag] => Err(MachineError::new(format!("its part of the checkpoint has the unknown kind {tag}"))),
        }
    }
}

impl Persistent for Router {
    fn interpreter(&mut self) -> Option<Interpreter> {
        // The first part that has one speaks for all, since a program has only one SQLite.
        let mut parts = self.machines.iter_mut();
        let (id, interpreter) =
            parts.find_map(|(id, routed)| Some((*id, routed.machine.persistent()?.interpreter()?)))?;
        Some(interpreter.behind(&self.routes().command(id, &[]).ok()?))
    }

    fn provenance(&mut self) -> Option<Provenance> {
        let parts = self.machines.values_mut().filter_map(|routed| routed.machine.persistent()?.provenance());
        parts.reduce(Provenance::combine)
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        for (id, routed) in &mut self.machines {
            if let Some(database) = routed.machine.persistent() {
                database.set_provenance(provenance).map_err(|error| error.of(*id))?;
            }
        }
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.check_at_one_slot()?;
        let parts = self.machines.iter_mut().map(|(id, routed)| {
            routed.checkpoint().map(|source| (*id, source)).map_err(|error| error.of(*id))
        });
        Ok(Box::new(Frozen(parts.collect::<Result<_, _>>()?)))
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        let databases = self.machines.values_mut().filter_map(|routed| routed.machine.persistent());
        databases.map(Persistent::checkpoint_bytes).fold(0, u64::saturating_add)
    }

    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        let databases = self.machines.values_mut().filter_map(|routed| routed.machine.persistent());
        Some(Box::new(FileChecks(databases.filter_map(Persistent::file_check).collect())))
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        let has_reached = |routed: &Routed| routed.machine.applied() >= upto;
        self.read_parts(upto, from, has_reached, |routed, part| routed.reopen(upto, part))?;
        self.note_applied();
        Ok(())
    }
}

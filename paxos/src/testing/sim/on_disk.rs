//! The built-in workloads with their state in a simulated database.

use std::{
    boxed::Box,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    vec::Vec,
};

use bytes::Bytes;

use super::{
    Random,
    machine::{Auditor, Checking, Ledger, Script, Workload},
    sessions::{Retrying, with_sessions},
};
use crate::{
    sessions::Sessions,
    state_machine::{Chosen, MachineError, Persistent, Provenance, SnapshotSource, StateMachine},
    testing::database::Database,
    types::Slot,
};

/// Runs [`Checking`] or [`Retrying`] on a [`DiskLedger`]: `run(seed, &options, &OnDisk(Retrying))`.
#[derive(Clone, Copy, Debug, Default)]
pub struct OnDisk<W>(pub W);

impl Workload for OnDisk<Checking> {
    type Machine = DiskLedger;

    fn machine(&self) -> DiskLedger {
        Journal::default().ledger()
    }

    fn database(&self) -> Option<Box<dyn Database<DiskLedger>>> {
        Some(Box::new(Journal::default()))
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        self.0.command(random, unique)
    }

    fn query(&self, random: &mut Random) -> Bytes {
        self.0.query(random)
    }
}

impl Workload for OnDisk<Retrying> {
    type Machine = Sessions<DiskLedger>;

    fn machine(&self) -> Self::Machine {
        with_sessions(Journal::default().ledger())
    }

    fn database(&self) -> Option<Box<dyn Database<Self::Machine>>> {
        Some(Box::new(Journal::default()))
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        self.0.command(random, unique)
    }

    fn query(&self, random: &mut Random) -> Bytes {
        self.0.query(random)
    }

    fn script(&self) -> Option<Box<dyn Script>> {
        self.0.script()
    }

    fn auditor(&self) -> Option<Box<dyn Auditor>> {
        self.0.auditor()
    }
}

/// A mistake that an on-disk machine can make. The tests plant each one, and check that it is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(test), allow(dead_code, reason = "only the tests plant bugs"))]
enum Bug {
    /// The bug of etcd 3.5: the applied index is committed before the data that it covers.
    IndexBeforeData,
    DataBeforeIndex,
    CheckpointWithoutSync,
    /// `restore` deletes the old state, but keeps its applied index until the new state is written.
    RestoreNotAtomic,
    ProvenanceWithoutSync,
}

/// The contents of the database after a commit.
#[derive(Clone, Debug, Default)]
struct Image {
    applied: Slot,
    ledger: Ledger,
    provenance: Option<Provenance>,
}

#[derive(Clone, Debug, Default)]
struct Commits {
    synced: Image,
    /// Oldest first.
    unsynced: Vec<Image>,
}

/// A simulated database: commits are atomic, and a power failure loses a suffix of the unsynced ones.
#[derive(Clone, Debug, Default)]
struct Journal {
    commits: Arc<Mutex<Commits>>,
    bug: Option<Bug>,
}

impl Journal {
    fn commits(&self) -> MutexGuard<'_, Commits> {
        self.commits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ledger(&self) -> DiskLedger {
        let commits = self.commits();
        let image = commits.unsynced.last().unwrap_or(&commits.synced).clone();
        DiskLedger { journal: self.clone(), image }
    }

    /// Makes the first `count` unsynced commits durable, and discards the others.
    fn keep(&self, count: usize) {
        let mut commits = self.commits();
        if let Some(last) = core::mem::take(&mut commits.unsynced).into_iter().take(count).next_back() {
            commits.synced = last;
        }
    }

    fn sync(&self) {
        self.keep(usize::MAX);
    }

    fn lose_suffix(&self, random: &mut Random) {
        let unsynced = self.commits().unsynced.len();
        self.keep(random.index(unsynced + 1));
    }

    fn copy(&self) -> Self {
        Self { commits: Arc::new(Mutex::new(self.commits().clone())), bug: self.bug }
    }
}

impl Database<DiskLedger> for Journal {
    fn open(&mut self) -> DiskLedger {
        self.ledger()
    }

    fn backup(&self) -> Box<dyn Database<DiskLedger>> {
        Box::new(self.copy())
    }

    fn lose_unsynced(&mut self, random: &mut Random) {
        self.lose_suffix(random);
    }
}

impl Database<Sessions<DiskLedger>> for Journal {
    fn open(&mut self) -> Sessions<DiskLedger> {
        with_sessions(self.ledger())
    }

    fn backup(&self) -> Box<dyn Database<Sessions<DiskLedger>>> {
        Box::new(self.copy())
    }

    fn lose_unsynced(&mut self, random: &mut Random) {
        self.lose_suffix(random);
    }
}

/// A checkpoint syncs the database and writes no bytes.
impl SnapshotSource for Journal {
    fn write_to(self: Box<Self>, _: &mut dyn io::Write) -> io::Result<()> {
        if self.bug != Some(Bug::CheckpointWithoutSync) {
            self.sync();
        }
        Ok(())
    }
}

/// A [`Persistent`] [`Ledger`] in a simulated database, which loses unsynced commits in a crash.
#[derive(Debug)]
pub struct DiskLedger {
    journal: Journal,
    /// The last commit.
    image: Image,
}

impl DiskLedger {
    fn commit(&mut self, change: impl FnOnce(&mut Image)) {
        change(&mut self.image);
        self.journal.commits().unsynced.push(self.image.clone());
    }
}

impl StateMachine for DiskLedger {
    crate::forward_state_machine!(self.image.ledger, except applied, apply, restore, persistent, reaches);

    fn applied(&self) -> Slot {
        self.image.applied
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        Some(self)
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let mut ledger = self.image.ledger.clone();
        ledger.apply(chosen, replies)?;
        match self.journal.bug {
            Some(Bug::IndexBeforeData) => self.commit(|image| image.applied = chosen.upto),
            Some(Bug::DataBeforeIndex) => self.commit(|image| image.ledger = ledger.clone()),
            _ => {}
        }
        self.commit(|image| (image.applied, image.ledger) = (chosen.upto, ledger));
        Ok(())
    }

    /// Empties the database first, the weakest behaviour that the contract allows.
    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let applied =
            if self.journal.bug == Some(Bug::RestoreNotAtomic) { self.applied() } else { Slot::ZERO };
        self.commit(|image| *image = Image { applied, ..Image::default() });
        let mut ledger = Ledger::default();
        ledger.restore(upto, from)?;
        self.commit(|image| (image.applied, image.ledger) = (upto, ledger));
        Ok(())
    }
}

impl Persistent for DiskLedger {
    fn provenance(&mut self) -> Option<Provenance> {
        self.image.provenance
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.commit(|image| image.provenance = Some(provenance));
        if self.journal.bug != Some(Bug::ProvenanceWithoutSync) {
            self.journal.sync();
        }
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(self.journal.clone()))
    }
}

#[cfg(test)]
mod tests;

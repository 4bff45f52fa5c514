//! The parts of a node that survive a crash: its clock, its disk and its files.

use core::time::Duration;
use std::{boxed::Box, format, string::String, sync::Arc, vec, vec::Vec};

use super::probe::Defects;
use crate::{
    core::{PersistId, Tombstone},
    host::Loaded,
    state_machine::Provenance,
    support::SmallMap,
    testing::sim::{
        cluster::{
            group::{Group, group_id},
            world::{CLUSTER, World, index_of},
        },
        coverage::Event,
        disk::{Disk, Write},
        erased::{AnyDatabase, AnyWorkload},
        faults::{MS, SECOND},
        files::Directory,
        oracle::{Acceptor, Check, Violation},
        plan::Mode,
        store::Store,
        timers::NEVER,
    },
    types::{GroupId, Identity, Incarnation, NodeId, Slot, StorageId, Time},
};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// The reading at virtual time zero, in microseconds.
    base: u64,
    /// In thousandths of true speed.
    rate: u64,
}

impl Clock {
    pub(crate) fn read(self, now: u64) -> Time {
        Time::at(Duration::from_micros(self.base + now * self.rate / 1_000))
    }

    /// The earliest virtual time at which this clock shows at least `time`.
    pub(crate) fn when(self, time: Time) -> u64 {
        let nanos = time.since_origin().as_nanos() as u64;
        let micros = nanos.div_ceil(1_000).saturating_sub(self.base);
        (micros * 1_000).div_ceil(self.rate)
    }
}

/// The database of one group on one node.
pub(crate) struct NodeDatabase {
    pub(crate) current: Box<dyn AnyDatabase>,
    /// A copy from an earlier crash.
    pub(crate) backup: Option<Box<dyn AnyDatabase>>,
}

/// What a starting node does about a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Startup {
    /// Adds it with the initial membership.
    Add,
    /// Adds it without a membership.
    Join,
    /// Nothing, because it has begun to remove the group.
    Omit,
}

pub(crate) struct Hardware {
    pub(crate) id: NodeId,
    pub(crate) storage: StorageId,
    pub(crate) address: String,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    /// One snapshot store per group.
    pub(crate) files: Vec<Directory>,
    /// The user's storage, if the workload has one.
    pub(crate) store: Option<Store>,
    /// One per group, or none if the machine is in memory.
    pub(crate) databases: Vec<NodeDatabase>,
    pub(crate) is_disk_slow: bool,
    /// No sync completes before this time.
    pub(crate) disk_hangs_until: u64,
    pub(crate) is_disk_full: bool,
    /// For each group, whether the files are a copy that the other voters have yet to confirm.
    pub(crate) is_copy: Vec<bool>,
    /// One per group.
    pub(crate) startup: Vec<Startup>,
    /// One per group. Each is durable before the removal that it records begins.
    pub(super) tombstones: Vec<Tombstone>,
    /// One per group.
    pub(crate) defects: Vec<Arc<Defects>>,
}

impl Hardware {
    pub(super) fn new(world: &mut World<'_>, id: NodeId) -> Self {
        let mut hardware = Self {
            id,
            storage: StorageId(1_000 + id.0),
            address: format!("{id}"),
            clock: Clock {
                base: world.random.below(100 * SECOND),
                rate: world.plan.clock_rates[index_of(id)],
            },
            disk: Disk::default(),
            files: (0..world.plan.groups).map(|_| Directory::default()).collect(),
            store: None,
            databases: Vec::new(),
            is_disk_slow: false,
            disk_hangs_until: 0,
            is_disk_full: false,
            is_copy: vec![false; world.plan.groups],
            startup: vec![
                if index_of(id) < world.plan.nodes { Startup::Add } else { Startup::Join };
                world.plan.groups
            ],
            tombstones: vec![Tombstone::default(); world.plan.groups],
            defects: (0..world.plan.groups).map(|_| Arc::default()).collect(),
        };
        if world.plan.is_witness(index_of(id)) {
            hardware.storage = hardware.storage.to_witness();
        }
        hardware.create_databases(world.workload);
        hardware
    }

    pub(crate) const fn index(&self) -> usize {
        index_of(self.id)
    }

    pub(crate) const fn acceptor(&self) -> Acceptor {
        (self.id, self.storage)
    }

    pub(crate) const fn identity(&self) -> Identity {
        Identity { cluster: CLUSTER, node: self.id, storage: self.storage }
    }

    pub(super) fn provenance(&self, group: usize) -> Provenance {
        Provenance::new(self.identity(), group_id(group))
    }

    pub(crate) const fn is_witness(&self) -> bool {
        self.storage.is_witness()
    }

    /// Whether reads and the snapshot store hang too.
    pub(super) const fn is_disk_hung(&self) -> bool {
        self.disk_hangs_until == NEVER
    }

    pub(crate) const fn has_databases(&self) -> bool {
        !self.databases.is_empty()
    }

    /// Creates an empty database for each group, if the workload's machine is on disk.
    pub(crate) fn create_databases(&mut self, workload: &dyn AnyWorkload) {
        let databases = self.files.iter().filter(|_| !self.is_witness()).map_while(|_| workload.database());
        self.databases = databases.map(|current| NodeDatabase { current, backup: None }).collect();
    }

    /// Empties the log and the snapshot store of a stopped node. Its databases are kept.
    pub(crate) fn replace_disk(&mut self) {
        self.disk.replace();
        self.tombstones.fill(Tombstone::default());
        self.files.fill_with(Directory::default);
        self.storage = StorageId(self.storage.0 + 1_000);
    }

    /// Opens the disk and the user's storage, if any. Returns the new incarnation.
    pub(super) fn open(&mut self, workload: &dyn AnyWorkload) -> Result<Incarnation, Violation> {
        if self.store.is_none()
            && !self.is_witness()
            && let Some(place) = workload.place()
        {
            self.store = Some(Store::new(CLUSTER, self.id, place)?);
        }
        self.disk.incarnation += 1;
        if let Some(store) = &self.store {
            (self.storage, Incarnation(self.disk.incarnation)) = store.identity_and_incarnation();
        }
        Ok(Incarnation(self.disk.incarnation))
    }

    /// Reads a range of a group's log, up to the first damaged slot.
    pub(crate) fn load(
        &mut self,
        group: GroupId,
        (from, upto): (Slot, Slot),
        max_bytes: usize,
    ) -> Result<Loaded, Violation> {
        if let Some(store) = &mut self.store {
            let expected = self.disk.durable.group(group).read(from, upto, max_bytes);
            store.read(group, from, upto, max_bytes, &expected)?;
        }
        let view = self.disk.view.group(group);
        Ok(Loaded {
            entries: view.read(from, upto, max_bytes),
            damaged: view.damaged_run(from, upto),
            why: String::new(),
        })
    }

    /// Starts a sync if one is needed and none is in progress. Returns when it ends.
    pub(super) fn begin_sync(&mut self, world: &mut World<'_>) -> Option<u64> {
        if !self.disk.begin_sync() {
            return None;
        }
        world.coverage.record_if(self.disk.unsynced().len() > 1, Event::GroupCommit);
        let is_shared = self.disk.syncing_writes().any(|write| write.ids.len() > 1);
        world.coverage.record_if(is_shared, Event::SharedWrite);
        let usual = if world.is_calm { MS.min(world.plan.sync_mean) } else { world.plan.sync_mean };
        let mean = usual * if self.is_disk_slow { 20 } else { 1 };
        Some(world.now + (50 + world.random.exponential(mean)).min(500 * MS))
    }

    /// Completes the sync in progress. Returns each group's last write in it.
    pub(super) fn finish_sync(
        &mut self,
        world: &mut World<'_>,
        groups: &mut [Group],
    ) -> Result<SmallMap<GroupId, PersistId>, Violation> {
        if let Some(store) = &mut self.store {
            store.write(self.disk.syncing_writes(), true)?;
        }
        let writes = self.make_durable(world, groups, Disk::finish_sync)?;
        Ok(writes.iter().flat_map(|write| write.ids.iter().copied()).collect())
    }

    /// A power failure: the disk and each database keep a random prefix of their unsynced writes.
    pub(super) fn lose_power(&mut self, world: &mut World<'_>, groups: &mut [Group]) -> Check {
        for database in &mut self.databases {
            database.current.lose_unsynced(&mut world.random);
            if database.backup.is_none() || world.random.chance(300) {
                database.backup = Some(database.current.backup());
            }
        }
        let disk = &self.disk;
        let coverage = &mut world.coverage;
        let unsynced = disk.unsynced().len();
        let mut keep = if world.plan.mode == Mode::Sweep { 0 } else { world.random.index(unsynced + 1) };
        if let Some(store) = &mut self.store {
            keep = store.crash(&disk.durable, disk.unsynced().iter().take(keep))?;
        }
        let is_shared = disk.unsynced().iter().skip(keep).any(|write| write.ids.len() > 1);
        coverage.record_if(is_shared, Event::SharedWriteLost);
        coverage.record_if(keep < disk.syncing_writes().count(), Event::WriteTorn);
        coverage.record_if(keep < unsynced, Event::WritesLost);
        coverage.record_if(keep > 0, Event::WritesKept);
        coverage.record_if(keep > 0 && keep < unsynced, Event::WritesCut);
        for mut files in self.files.iter().map(Directory::lock) {
            coverage.record_if(files.is_receiving(), Event::ReceiverCrashed);
            files.crash();
        }
        world.trace(|| format!("n{} crashes, keeps {keep} of {unsynced} unsynced writes", self.id));
        self.make_durable(world, groups, |disk| disk.crash(keep)).map(drop)
    }

    /// Passes the writes that `flush` makes durable to the oracles, and returns them.
    fn make_durable(
        &mut self,
        world: &mut World<'_>,
        groups: &mut [Group],
        flush: impl FnOnce(&mut Disk) -> Vec<Write>,
    ) -> Result<Vec<Write>, Violation> {
        let writes = flush(&mut self.disk);
        for group in groups {
            group.durable(world, self.acceptor(), self.disk.durable.group(group.id()), &writes)?;
        }
        Ok(writes)
    }
}

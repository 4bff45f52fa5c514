//! State machines on disk: opening them as a node does, and the faults of their databases.

use std::{boxed::Box, format, io::Read, string::ToString};

use super::{
    CLUSTER, Cluster,
    apply::{call_machine, write_source},
    node::{Instance, Node, Process, group_id},
};
use crate::{
    persistent::Provenance,
    recovery::{self, LogState, Opened},
    snapshot::SnapshotStore,
    state_machine::{MachineError, StateMachine},
    testing::{
        database::{Database, Interrupted},
        sim::{
            coverage::MachineEvent,
            disk::DiskState,
            faults::Fault,
            files::FilesAtStart,
            machine::Workload,
            oracle::{Violation, ensure},
        },
    },
    types::{Identity, Slot},
};

type Check = Result<(), Violation>;

/// The database of one group on one node.
pub(super) struct NodeDatabase<M> {
    current: Box<dyn Database<M>>,
    /// A copy from an earlier crash.
    backup: Option<Box<dyn Database<M>>>,
}

impl<M> Node<M> {
    pub(super) fn provenance(&self, group: usize) -> Provenance {
        Provenance::new(Identity { cluster: CLUSTER, node: self.id, storage: self.storage }, group_id(group))
    }

    pub(super) const fn is_on_disk(&self) -> bool {
        !self.databases.is_empty()
    }
}

impl<W: Workload> Cluster<'_, W> {
    /// Gives a node an empty database for each group, if the workload's machine is on disk.
    pub(super) fn create_databases(&mut self, node: usize) {
        let databases = (0..self.groups.len()).map_while(|_| self.workload.database());
        self.nodes[node].databases =
            databases.map(|current| NodeDatabase { current, backup: None }).collect();
    }

    /// Opens or creates the machine of a starting replica, and runs the node's own recovery code on it.
    pub(super) fn open_machine(
        &mut self,
        node: usize,
        group: usize,
    ) -> Result<(W::Machine, Opened), Violation> {
        let (own, is_on_disk) = (self.nodes[node].provenance(group), self.nodes[node].is_on_disk());
        let Node { id, databases, files, disk, .. } = &mut self.nodes[node];
        let id = *id;
        let database = databases.get_mut(group);
        let mut machine =
            database.map_or_else(|| self.workload.machine(), |database| database.current.open());
        ensure!(
            !is_on_disk || machine.persistent().is_some(),
            "machine",
            "the workload has a database, but its machine's persistent() returns None"
        );
        let state = disk.durable.group(group_id(group));
        let log = LogState { is_empty: *state == DiskState::default(), trimmed: state.trimmed };
        let store = FilesAtStart::new(core::mem::take(&mut files[group]));
        let opened = call_machine(id, || {
            let store = self.plan.config.snapshots.then_some(&store as &dyn SnapshotStore);
            recovery::open(store, own, log, &mut machine).map_err(|error| MachineError(error.to_string()))
        });
        files[group] = store.into_inner();
        let opened = opened?;
        files[group].set_checkpoint_usable(opened.is_checkpoint);
        if opened.distrusted.is_some() {
            self.coverage.record_machine(MachineEvent::DatabaseDistrusted);
            return Ok((machine, opened));
        }
        let (applied, reaches) = (machine.applied(), machine.reaches());
        self.trace(|| format!("n{id} opens its machine at slot {applied}, reaching {reaches}"));
        if let Some(header) = opened.found.newest.as_ref().filter(|_| opened.is_checkpoint) {
            self.coverage.record_machine(MachineEvent::ReopenedFromCheckpoint);
            ensure!(header.upto >= log.trimmed, "I7", "{id} starts from a checkpoint behind its trimmed log");
        }
        if applied > Slot::ZERO && applied == reaches && !self.nodes[node].altered {
            self.state_matches_log(node, group, applied, machine.digest())?;
        }
        Ok((machine, opened))
    }

    /// Ends the process of a crashing node. Any checkpoint or restore in progress is partly executed, and
    /// then the databases suffer a power failure.
    pub(super) fn crash_databases(&mut self, node: usize, process: Process<W::Machine>) -> Check {
        if !self.nodes[node].is_on_disk() {
            return Ok(());
        }
        for (group, instance) in process.instances.into_iter().enumerate() {
            self.interrupt_machine(node, instance)?;
            let database = &mut self.nodes[node].databases[group];
            database.current.lose_unsynced(&mut self.random);
            if database.backup.is_none() || self.random.chance(300) {
                database.backup = Some(database.current.backup());
            }
        }
        Ok(())
    }

    fn interrupt_machine(&mut self, node: usize, mut instance: Instance<W::Machine>) -> Check {
        let id = self.nodes[node].id;
        if let Some(saving) = instance.saving.take().filter(|saving| saving.is_checkpoint) {
            self.coverage.record_machine(MachineEvent::CrashedInCheckpoint);
            if self.random.chance(500) {
                // The database is synced, but the checkpoint is not stored.
                write_source(id, saving.source)?;
            }
        }
        if let Some((upto, file)) = instance.installs.restoring.take() {
            self.coverage.record_machine(MachineEvent::CrashedInRestore);
            // Half of the time the restore completes, and the crash precedes `set_provenance`.
            let length = self.random.index(2 * file.len()).min(file.len());
            call_machine(id, || {
                if length == file.len() {
                    return instance.machine.restore(upto, &mut &file[..]);
                }
                let _interrupted = instance.machine.restore(upto, &mut file[..length].chain(Interrupted));
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Sometimes deletes a stopped node's database, or puts an older copy back, if its peers can repair that.
    pub(super) fn damage_databases(&mut self, node: usize) {
        for group in 0..self.nodes[node].databases.len() {
            if self.network.calm || !self.random.chance(400) || !self.can_spare_state(node, group) {
                continue;
            }
            let database = &mut self.nodes[node].databases[group];
            let (fault, event, replacement) = if self.random.chance(600) {
                let copy = database.backup.as_ref().map(|backup| backup.backup());
                (Fault::Damage, MachineEvent::OlderDatabasePutBack, copy)
            } else {
                (Fault::LostDisk, MachineEvent::DatabaseLost, self.workload.database())
            };
            let Some(replacement) = replacement.filter(|_| self.plan.faults.has(fault)) else {
                continue;
            };
            database.current = replacement;
            self.nodes[node].files[group].set_checkpoint_usable(false);
            self.groups[group].oracle.lost_snapshots(self.nodes[node].acceptor(), Slot::ZERO);
            self.coverage.record_machine(event);
            self.trace(|| format!("-- n{}{}: {}", node + 1, self.tag(group), event.name()));
        }
    }
}

//! How a simulated node saves, sends, receives and installs snapshots.

use std::format;

use bytes::Bytes;

use super::{
    Cluster,
    apply::{call_machine, write_source},
    node::{Node, Saving, Source},
};
use crate::{
    core::{Input, Message, Output},
    recovery,
    snapshot::SnapshotHeader,
    state_machine::StateMachine,
    testing::sim::{
        coverage::{Event as Sometimes, MachineEvent},
        event::{Event, Work},
        faults::{Fault, MS, SECOND},
        files::Stored,
        machine::Workload,
        oracle::{Violation, ensure},
    },
    types::{NodeId, Slot},
};

type Check = Result<(), Violation>;

impl<W: Workload> Cluster<'_, W> {
    /// Executes snapshot outputs, and queues the outputs that must wait for an installation. Returns any
    /// other output.
    pub(super) fn snapshot_output(
        &mut self,
        node: usize,
        group: usize,
        output: Output,
    ) -> Result<Option<Output>, Violation> {
        let Node { process, files, .. } = &mut self.nodes[node];
        let Some(instance) = process.as_mut().map(|process| &mut process.instances[group]) else {
            return Ok(None);
        };
        let install = match &output {
            Output::InstallSnapshot { upto } => files[group].open(*upto),
            _ => None,
        };
        let ordered = install.is_some() || matches!(output, Output::Apply(_) | Output::TakeSnapshot(_));
        if ordered && instance.installs.restoring.is_some() {
            self.coverage.record(if install.is_some() {
                Sometimes::InstallOvertaken
            } else {
                Sometimes::AppliesWaited
            });
            instance.installs.next.extend(install);
            instance.installs.backlog.push_back(output);
            return Ok(None);
        }
        match output {
            Output::TakeSnapshot(header) => self.freeze(node, group, header)?,
            Output::InstallSnapshot { upto } => self.begin_restore(node, group, upto, install)?,
            Output::LoadChunk { to, upto, offset, max_bytes } => {
                let work = Work::Load { to, upto, offset, max_bytes };
                self.do_later(node, group, MS, work);
            }
            Output::StoreChunk { upto, total, offset, data } => {
                let work = Work::Store { upto, total, offset, data };
                self.do_later(node, group, self.plan.store_mean, work);
            }
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    fn do_later(&mut self, node: usize, group: usize, mean: u64, work: Work) {
        let mean = if self.network.calm { mean.min(20 * MS) } else { mean };
        let delay = (50 + self.random.exponential(mean)).min(5 * SECOND / 2);
        let incarnation = self.nodes[node].disk.incarnation;
        self.after(delay, Event::Snapshot { node, incarnation, group, work });
    }

    pub(super) fn snapshot_work(&mut self, node: usize, group: usize, work: Work) -> Check {
        match work {
            Work::Save => self.save(node, group),
            Work::Load { to, upto, offset, max_bytes } => {
                let (total, mut data) = self.nodes[node].files[group].read(upto, offset, max_bytes);
                self.coverage.record_if(total == 0, Sometimes::SnapshotGone);
                if !data.is_empty() && self.goes_wrong(self.plan.chunk_damage_permille) {
                    let mut bytes = data.to_vec();
                    let place = self.random.index(bytes.len());
                    bytes[place] ^= 0x10;
                    data = bytes.into();
                }
                let input = Input::ChunkLoaded { to, upto, total, offset, data };
                self.input(node, group, input);
                Ok(())
            }
            Work::Store { upto, total, offset, data } => {
                let keep = self.plan.keep_snapshots;
                let input = match self.nodes[node].files[group].store(upto, total, offset, &data, keep) {
                    Stored::Upto(next_offset) => Input::ChunkStored { upto, next_offset },
                    Stored::Whole(header) => Input::SnapshotReceived(header),
                    Stored::Damaged => {
                        self.coverage.record(Sometimes::SnapshotDamaged);
                        Input::SnapshotFailed { upto }
                    }
                };
                self.input(node, group, input);
                Ok(())
            }
            Work::Restore => self.restore(node, group),
        }
    }

    fn goes_wrong(&mut self, permille: u64) -> bool {
        !self.network.calm && self.random.chance(permille)
    }

    fn freeze(&mut self, node: usize, group: usize, header: SnapshotHeader) -> Check {
        let (id, own) = (self.nodes[node].id, self.nodes[node].provenance(group));
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return Ok(());
        };
        ensure!(
            instance.applied == header.upto && instance.saving.is_none(),
            "contract",
            "{id} takes a snapshot of {} when {} is applied",
            header.upto,
            instance.applied
        );
        if instance.machine.reaches() > header.upto {
            // The database is still ahead of the log.
            self.input(node, group, Input::SnapshotFailed { upto: header.upto });
            return Ok(());
        }
        let is_checkpoint = instance.replica.wants_checkpoint();
        let machine = &mut instance.machine;
        let source = call_machine(id, || {
            if is_checkpoint { recovery::checkpoint(machine, own) } else { machine.snapshot() }
        })?;
        instance.saving = Some(Saving { header, source, is_checkpoint });
        self.do_later(node, group, self.plan.snapshot_mean, Work::Save);
        if is_checkpoint {
            self.crash_during(node, self.plan.snapshot_mean, 200);
        }
        Ok(())
    }

    /// Sometimes crashes a node during a database operation that takes about `mean` microseconds.
    fn crash_during(&mut self, node: usize, mean: u64, permille: u64) {
        if self.nodes[node].is_on_disk() && self.goes_wrong(permille) {
            let delay = self.random.below(mean / 2);
            self.after(delay, Event::StrikeNode { node, fault: Fault::Crash });
        }
    }

    fn save(&mut self, node: usize, group: usize) -> Check {
        let id = self.nodes[node].id;
        let saving = self.nodes[node].instance_mut(group).and_then(|instance| instance.saving.take());
        let Some(Saving { header, source, is_checkpoint }) = saving else {
            return Ok(());
        };
        let upto = header.upto;
        if self.goes_wrong(self.plan.snapshot_failure_permille) {
            self.coverage.record(Sometimes::SnapshotFailed);
            self.input(node, group, Input::SnapshotFailed { upto });
            return Ok(());
        }
        let bytes = write_source(id, source)?;
        if is_checkpoint {
            self.coverage.record_machine(MachineEvent::CheckpointTaken);
            self.trace(|| format!("n{id}{} checkpoint {upto} is durable", self.tag(group)));
            self.nodes[node].files[group].save_checkpoint(header, bytes.into());
            let now = self.nodes[node].clock(self.now);
            if let Some(instance) = self.nodes[node].instance_mut(group) {
                instance.replica.checkpoint_taken(now, upto);
            }
            // Schedules the poll that must follow.
            self.input(node, group, Input::Tick);
            return Ok(());
        }
        self.coverage.record(Sometimes::SnapshotTaken);
        self.nodes[node].files[group].save(&header, &bytes, self.plan.keep_snapshots);
        self.input(node, group, Input::SnapshotTaken { upto });
        Ok(())
    }

    fn begin_restore(&mut self, node: usize, group: usize, upto: Slot, file: Option<Bytes>) -> Check {
        let id = self.nodes[node].id;
        let round = self.queue.happened();
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return Ok(());
        };
        let file = instance.installs.next.pop_front().or(file);
        ensure!(
            file.is_some() && upto > instance.applied,
            "I7",
            "{id} installs a snapshot of {upto}; applied is {}, the snapshot is {}",
            instance.applied,
            if file.is_some() { "there" } else { "not there" }
        );
        instance.installs.installed_in = round;
        if upto <= instance.machine.applied() && !instance.is_distrusted {
            // The database already holds everything in the snapshot.
            instance.applied = upto;
            return self.answer_reads(node, group);
        }
        instance.installs.restoring = file.map(|file| (upto, file));
        let leader = instance.status.leader;
        let moved = instance.source.take().is_some_and(|source| source.leader != leader);
        self.coverage.record(Sometimes::SnapshotInstalled);
        self.coverage.record_if(moved, Sometimes::InstalledAcrossElection);
        let mut mean = self.plan.install_mean;
        if mean >= SECOND && self.random.chance(600) {
            // Make the node fall behind again, so that another snapshot may arrive during this installation.
            mean *= 10;
            let fault = Fault::Absence;
            self.after(1, Event::StrikeNode { node, fault });
        }
        self.do_later(node, group, mean, Work::Restore);
        self.crash_during(node, mean, 600);
        Ok(())
    }

    fn restore(&mut self, node: usize, group: usize) -> Check {
        let (id, own) = (self.nodes[node].id, self.nodes[node].provenance(group));
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return Ok(());
        };
        let Some((upto, file)) = instance.installs.restoring.take() else {
            return Ok(());
        };
        call_machine(id, || recovery::restore(&mut instance.machine, own, upto, &mut &file[..]))?;
        instance.is_distrusted = false;
        instance.applied = upto;
        instance.snapshot = upto;
        let digest = instance.machine.digest();
        self.state_matches_log(node, group, upto, digest)?;
        while let Some(instance) = self.nodes[node].instance_mut(group)
            && instance.installs.restoring.is_none()
            && let Some(output) = instance.installs.backlog.pop_front()
        {
            self.execute(node, group, output)?;
        }
        self.answer_reads(node, group)
    }

    /// I8: a restored or reopened machine has the same state as those that applied the log up to its slot.
    pub(super) fn state_matches_log(
        &mut self,
        node: usize,
        group: usize,
        upto: Slot,
        digest: Option<u64>,
    ) -> Check {
        let id = self.nodes[node].id;
        if self.groups[group].history.restored(id, upto, digest)? {
            return Ok(());
        }
        if self.nodes[node].is_on_disk() {
            let detail = format!(
                "the database of {id} reports slot {upto}, but differs from the replicas that applied that slot; \
                 the state and applied() must be committed atomically, in apply and in restore"
            );
            return Err(Violation::new("I8", detail));
        }
        let detail = format!(
            "{id} restored a snapshot of slot {upto}, but differs from the replicas that applied that slot"
        );
        Err(self.dispute(group, upto, detail))
    }

    /// Makes the calls that the driver of an on-disk machine makes after polling.
    pub(super) fn poll_snapshots(&mut self, node: usize, group: usize) -> Check {
        let id = self.nodes[node].id;
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return Ok(());
        };
        ensure!(
            !instance.replica.is_state_foreign(),
            "repair",
            "{id} rejects a database that its group wrote"
        );
        if let Some(upto) = instance.replica.take_obsolete_snapshots() {
            self.coverage.record_machine(MachineEvent::SnapshotRemoved);
            self.nodes[node].files[group].remove_snapshots(upto);
        }
        Ok(())
    }

    /// Records coverage for a snapshot message, and may disturb the transfer.
    pub(super) fn observe_snapshot(&mut self, node: usize, group: usize, from: NodeId, message: &Message) {
        match message {
            Message::Trimmed { .. } => self.coverage.record(Sometimes::Trimmed),
            Message::SnapshotChunk { upto, offset, total, .. } if *total > 0 => {
                let sender = self.nodes.iter().find(|sender| sender.id == from);
                let incarnation = sender.map_or(0, |sender| sender.disk.incarnation);
                let Some(instance) = self.nodes[node].instance_mut(group) else {
                    return;
                };
                let leader = instance.status.leader;
                let before = instance.source.as_ref().filter(|_| *offset > 0);
                let same = before.filter(|source| source.peer == from && source.upto == *upto);
                let resumed = same.is_some_and(|source| source.incarnation != incarnation);
                let leader = same.map_or(leader, |source| source.leader);
                instance.source = Some(Source { peer: from, upto: *upto, incarnation, leader });
                self.coverage.record_if(resumed, Sometimes::FetchResumed);
                self.disturb_transfer(group, [from, self.nodes[node].id]);
            }
            _ => {}
        }
    }

    /// Occasionally crashes one end of a transfer, or removes the leader.
    fn disturb_transfer(&mut self, group: usize, ends: [NodeId; 2]) {
        if self.network.calm || !self.random.chance(100) {
            return;
        }
        let victim = self.random.pick(&[Some(ends[0]), Some(ends[0]), Some(ends[1]), None]);
        let node = self.nodes.iter().position(|node| Some(node.id) == victim);
        let delay = self.random.below(2 * MS);
        let fault = Fault::Crash;
        let event = node.map_or(Event::Strike { group }, |node| Event::StrikeNode { node, fault });
        self.after(delay, event);
    }
}

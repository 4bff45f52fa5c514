//! A simulated node: its hardware, and the process that runs on it.

mod direct_reads;
mod event_loop;
mod hardware;
mod instance;
mod jobs;
mod monitor;
mod port;
mod probe;
mod process;
mod requests;
mod start;

use std::format;

use bytes::Bytes;

pub(super) use self::{
    event_loop::{Content, Sent},
    instance::Item,
    process::{Process, Then},
    requests::{Caller, draw_query},
};
use self::{hardware::Hardware, process::Outside};
pub(crate) use self::{hardware::Startup, instance::Instance};
use super::{
    group::{Group, group_id},
    world::{CLUSTER, World},
};
use crate::{
    core::{Phase, Status},
    host,
    recovery::fence::Fence,
    testing::sim::{
        coverage::Event,
        disk::DiskState,
        oracle::{Check, Violation, ensure},
    },
    types::{Ballot, NodeId, Quarantine, Slot},
    wire::{Frames, Prefix},
};

pub(crate) struct Node {
    /// Declared first, so that the machines are dropped before their databases.
    pub(crate) process: Option<Process>,
    pub(crate) hardware: Hardware,
}

impl Node {
    pub(super) fn new(world: &mut World<'_>, id: NodeId) -> Self {
        Self { process: None, hardware: Hardware::new(world, id) }
    }

    pub(crate) const fn id(&self) -> NodeId {
        self.hardware.id
    }

    pub(crate) const fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// `None` if the node is down, or the group has halted or was removed on it.
    pub(crate) fn instance_mut(&mut self, group: usize) -> Option<&mut Instance> {
        self.process.as_mut()?.instances[group].as_mut()
    }

    pub(crate) fn instance(&self, group: usize) -> Option<&Instance> {
        self.process.as_ref()?.instances[group].as_ref()
    }

    /// The status of a running replica after its last iteration.
    pub(crate) fn status(&self, group: usize) -> Option<&Status> {
        self.instance(group).map(Instance::status)
    }

    /// The last slot that a running replica's state machine has applied.
    pub(crate) fn applied(&self, group: usize) -> Option<Slot> {
        self.instance(group).map(Instance::applied)
    }

    pub(crate) fn reports_a_stranger(&self, world: &World<'_>) -> bool {
        let now = self.hardware.clock.read(world.now);
        self.process.as_ref().is_some_and(|process| process.reports_a_stranger(now))
    }

    pub(crate) fn uses_a_relay(&self) -> bool {
        self.process.as_ref().is_some_and(Process::uses_a_relay)
    }

    pub(crate) fn leads(&self, group: usize) -> bool {
        self.status(group).is_some_and(|status| status.phase == Phase::Leader)
    }

    pub(crate) fn leads_any(&self) -> bool {
        (0..self.hardware.files.len()).any(|group| self.leads(group))
    }

    pub(crate) fn quarantine(&self, group: usize) -> Option<Quarantine> {
        self.durable(group).hard.quarantine
    }

    /// Whether only a restart can end a fault: a job hangs, or a snapshot store is poisoned.
    pub(crate) fn needs_restart(&self) -> bool {
        let mut files = self.hardware.files.iter().enumerate();
        files.any(|(group, files)| {
            files.lock().is_poisoned || self.instance(group).is_some_and(Instance::has_hung_job)
        })
    }

    /// The part of a group's log that would survive a crash.
    pub(crate) fn durable(&self, group: usize) -> &DiskState {
        self.hardware.disk.durable.group(group_id(group))
    }

    /// Starts the node from its disk, unless it is already running or the disk is full.
    pub(super) fn start(&mut self, world: &mut World<'_>, groups: &mut [Group]) -> Check {
        let id = self.id();
        if self.is_running() {
            return Ok(());
        }
        if self.hardware.is_disk_full {
            world.coverage.record(Event::FullAtStart);
            world.trace(|| format!("n{id} cannot start: its disk is full"));
            return Ok(());
        }
        let process = self.process.insert(Process::start(&mut Outside {
            world,
            groups,
            hardware: &mut self.hardware,
        })?);
        world.trace(|| format!("n{id} starts, incarnation {}", process.incarnation.0));
        Ok(())
    }

    pub(super) fn crash(&mut self, world: &mut World<'_>, groups: &mut [Group]) -> Check {
        let Some(process) = self.process.take() else { return Ok(()) };
        process.kill(&mut Outside { world, groups, hardware: &mut self.hardware })?;
        self.hardware.lose_power(world, groups)
    }

    /// Handles the process's next timer.
    pub(super) fn step(&mut self, world: &mut World<'_>, groups: &mut [Group]) -> Result<Then, Violation> {
        let Some(process) = &mut self.process else { return Ok(Then::Nothing) };
        process.step(&mut Outside { world, groups, hardware: &mut self.hardware })
    }

    pub(super) fn remove_group(
        &mut self,
        world: &mut World<'_>,
        groups: &mut [Group],
        group: usize,
    ) -> Check {
        self.hardware.startup[group] = Startup::Omit;
        let Some(process) = &mut self.process else { return Ok(()) };
        process.remove_group(&mut Outside { world, groups, hardware: &mut self.hardware }, group)
    }

    pub(super) fn fence_group(
        &mut self,
        world: &mut World<'_>,
        groups: &mut [Group],
        group: usize,
        fence: Fence,
    ) {
        if let Some((database, empty)) = self.hardware.databases.get_mut(group).zip(world.workload.database())
        {
            database.current = empty;
            database.backup = None;
        }
        if let Some(process) = &mut self.process {
            process.fence_group(&mut Outside { world, groups, hardware: &mut self.hardware }, group, fence);
        }
    }

    pub(super) fn join_group(&mut self, world: &mut World<'_>, groups: &mut [Group], group: usize) -> Check {
        self.hardware.startup[group] = Startup::Join;
        // A database that outlives its log can only be replaced by a snapshot.
        if let Some(database) = self.hardware.databases.get_mut(group)
            && (!world.plan.config.snapshots || world.random.chance(400))
            && let Some(empty) = world.workload.database()
        {
            database.current = empty;
        }
        let Some(process) = &mut self.process else { return Ok(()) };
        process.add_group(&mut Outside { world, groups, hardware: &mut self.hardware }, group)
    }

    /// Verifies and decodes a frame from the network, and queues its contents.
    pub(super) fn receive(
        &mut self,
        world: &mut World<'_>,
        groups: &[Group],
        bytes: Bytes,
        sent_under: Option<Ballot>,
    ) -> Check {
        let id = self.id();
        let now = self.hardware.clock.read(world.now);
        let Some(process) = &mut self.process else { return Ok(()) };
        let malformed = |error| Violation::new("wire", format!("{id} cannot decode a peer's frame: {error}"));
        for mut frame in Frames::verify(bytes).map_err(malformed)?.iter() {
            let enclosed;
            if frame.is_relayed() && process.admits(frame, now) {
                enclosed = process.unwrap_relayed(frame, now)?;
                let Some(inner) = enclosed.iter().flat_map(Frames::iter).next() else { continue };
                frame = inner;
            }
            let prefix @ Prefix { cluster, from, storage, group } = frame.prefix();
            ensure!(cluster == CLUSTER && from != id, "wire", "{id} receives a frame with {prefix:?}");
            if !process.admits(frame, now) {
                continue;
            }
            if frame.is_skip() {
                process.receive_skip(
                    world,
                    self.hardware.identity(),
                    (from, storage),
                    frame.skip().map_err(malformed)?,
                )?;
                continue;
            }
            if frame.is_beat() {
                process.heard(world, &self.hardware, (from, storage), frame.beat().map_err(malformed)?)?;
                continue;
            }
            let (group, event) = if frame.is_audit() {
                let (group, message) = frame.audit().map_err(malformed)?;
                (group, host::Event::Audit { from, storage, message })
            } else {
                (group, host::Event::Message { from, storage, message: frame.message().map_err(malformed)? })
            };
            let Some(group) = groups.iter().find(|known| known.id() == group) else {
                return Err(Violation::new(
                    "wire",
                    format!("{id} receives a frame for no group: {prefix:?}"),
                ));
            };
            let is_late = sent_under.is_some_and(|ballot| group.oracle.highest_ballot() > ballot);
            world.coverage.record_if(is_late, Event::ReplayAcrossElection);
            process.push(world, group.index, Item::Event(event));
        }
        Ok(())
    }
}

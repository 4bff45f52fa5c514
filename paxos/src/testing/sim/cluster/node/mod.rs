//! A simulated node: its hardware, and the process that runs on it.

mod driver;
mod event_loop;
mod hardware;
mod instance;
mod process;

use std::format;

use bytes::Bytes;

pub(super) use self::{
    event_loop::Sent,
    process::{Process, Then},
};
use self::{hardware::Hardware, instance::Instance};
use super::{
    group::{Group, group_id},
    world::{CLUSTER, World},
};
use crate::{
    core::{Input, Phase, Status},
    testing::sim::{
        coverage::Event,
        disk::DiskState,
        oracle::{Check, Violation, ensure},
    },
    types::{Ballot, NodeId, Slot},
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

    pub(crate) fn instance(&self, group: usize) -> Option<&Instance> {
        self.process.as_ref().map(|process| &process.instances[group])
    }

    /// The status of a running replica after its last iteration.
    pub(crate) fn status(&self, group: usize) -> Option<&Status> {
        self.instance(group).map(Instance::status)
    }

    /// The last slot that a running replica's state machine has applied.
    pub(crate) fn applied(&self, group: usize) -> Option<Slot> {
        self.instance(group).map(Instance::applied)
    }

    pub(crate) fn leads(&self, group: usize) -> bool {
        self.status(group).is_some_and(|status| status.phase == Phase::Leader)
    }

    pub(crate) fn leads_any(&self) -> bool {
        (0..self.hardware.files.len()).any(|group| self.leads(group))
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
        let process = self.process.insert(Process::start(world, groups, &mut self.hardware)?);
        world.trace(|| format!("n{id} starts, incarnation {}", process.incarnation.0));
        Ok(())
    }

    pub(super) fn crash(&mut self, world: &mut World<'_>, groups: &mut [Group]) -> Check {
        let Some(process) = self.process.take() else { return Ok(()) };
        process.kill(world, groups, &mut self.hardware)?;
        self.hardware.lose_power(world, groups)
    }

    /// Handles the process's next timer.
    pub(super) fn step(&mut self, world: &mut World<'_>, groups: &mut [Group]) -> Result<Then, Violation> {
        let Some(process) = &mut self.process else { return Ok(Then::Nothing) };
        process.step(world, groups, &mut self.hardware)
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
        let Some(process) = &mut self.process else { return Ok(()) };
        let malformed = |error| Violation::new("wire", format!("{id} cannot decode a peer's frame: {error}"));
        for frame in Frames::verify(bytes).map_err(malformed)?.iter() {
            let prefix @ Prefix { cluster, from, storage, group } = frame.prefix();
            ensure!(cluster == CLUSTER && from != id, "wire", "{id} receives a frame with {prefix:?}");
            if frame.is_beat() {
                process.heard(world, &self.hardware, from, frame.beat().map_err(malformed)?);
                continue;
            }
            let Some(group) = groups.iter().find(|known| known.id() == group) else {
                return Err(Violation::new(
                    "wire",
                    format!("{id} receives a frame for no group: {prefix:?}"),
                ));
            };
            let is_late = sent_under.is_some_and(|ballot| group.oracle.highest_ballot() > ballot);
            world.coverage.record_if(is_late, Event::ReplayAcrossElection);
            let message = frame.message().map_err(malformed)?;
            process.input(world, group.index, Input::Message { from, storage, message });
        }
        Ok(())
    }
}

//! A running node: everything that a crash destroys.

use std::{collections::BTreeMap, vec, vec::Vec};

use super::{
    event_loop::{Context, EventLoop, Sent, Timer},
    hardware::Hardware,
    instance::Instance,
};
use crate::{
    core::Input,
    peers::{Beat, Change},
    testing::sim::{
        cluster::{
            group::Group,
            world::{Notice, World},
        },
        coverage::Event,
        faults::MS,
        oracle::{Check, Violation},
    },
    types::{Incarnation, NodeId},
    wire::Outgoing,
};

/// What an event has left for the cluster to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Then {
    Nothing,
    /// Find out which peers the node can reach, and call [`Process::connect`].
    Connect,
}

pub(crate) struct Process {
    pub(crate) incarnation: Incarnation,
    /// One for each group.
    pub(super) instances: Vec<Instance>,
    event_loop: EventLoop,
    /// The connected peers, each with its incarnation.
    connected: BTreeMap<NodeId, Incarnation>,
}

impl Process {
    pub(super) fn start(
        world: &mut World<'_>,
        groups: &mut [Group],
        hardware: &mut Hardware,
    ) -> Result<Self, Violation> {
        let incarnation = hardware.open(world.workload)?;
        let mut event_loop = EventLoop::new(&world.plan.config, incarnation, hardware.clock.read(world.now));
        event_loop.timers.push(world.within(MS), Timer::Watch);
        let start = |group| {
            Instance::start(&mut Context { world, group, hardware, event_loop: &mut event_loop }, incarnation)
        };
        let instances = groups.iter_mut().map(start).collect::<Result<_, _>>()?;
        Ok(Self { incarnation, instances, event_loop, connected: BTreeMap::new() })
    }

    /// Ends the process in the middle of whatever it is doing.
    pub(super) fn kill(
        mut self,
        world: &mut World<'_>,
        groups: &mut [Group],
        hardware: &mut Hardware,
    ) -> Check {
        for (instance, group) in self.instances.into_iter().zip(groups) {
            instance.kill(&mut Context { world, group, hardware, event_loop: &mut self.event_loop })?;
        }
        Ok(())
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.event_loop.is_paused
    }

    pub(crate) const fn pause(&mut self) {
        self.event_loop.is_paused = true;
    }

    pub(crate) fn resume(&mut self, world: &mut World<'_>) {
        self.event_loop.resume(world);
    }

    pub(crate) fn input(&mut self, world: &mut World<'_>, group: usize, input: Input) {
        self.event_loop.input(world, group, input);
    }

    pub(crate) fn input_at(&mut self, at: u64, group: usize, input: Input) {
        self.event_loop.timers.push(at, Timer::Input(group, input));
    }

    pub(crate) fn take_sent(&mut self) -> Vec<Sent> {
        core::mem::take(&mut self.event_loop.outbox)
    }

    /// Whether this node knows another node's current address.
    pub(crate) fn knows(&self, other: &Hardware) -> bool {
        self.event_loop.book.reached().get(&other.id) == Some(&other.address)
    }

    pub(crate) const fn due(&self) -> u64 {
        self.event_loop.timers.due()
    }

    /// Handles the next timer.
    pub(super) fn step(
        &mut self,
        world: &mut World<'_>,
        groups: &mut [Group],
        hardware: &mut Hardware,
    ) -> Result<Then, Violation> {
        let event_loop = &mut self.event_loop;
        match event_loop.timers.pop() {
            Some(Timer::Round) => self.round(world, groups, hardware)?,
            Some(Timer::Synced) => self.synced(world, groups, hardware)?,
            Some(Timer::Watch) => return self.watch(world, hardware),
            Some(Timer::Heard(from, beat)) => self.heard(world, hardware, from, beat),
            Some(Timer::Input(group, input)) => event_loop.input(world, group, input),
            Some(Timer::Work(group, work)) => {
                let mut context = Context { world, group: &mut groups[group], hardware, event_loop };
                self.instances[group].work(&mut context, work)?;
            }
            None => {}
        }
        Ok(Then::Nothing)
    }

    /// One event-loop iteration: steps all queued inputs, then executes all outputs. The writes of all groups
    /// are merged into one.
    fn round(&mut self, world: &mut World<'_>, groups: &mut [Group], hardware: &mut Hardware) -> Check {
        let event_loop = &mut self.event_loop;
        let mut is_stepped = vec![false; groups.len()];
        for (group, input) in event_loop.begin_round() {
            is_stepped[group] = true;
            let mut context = Context { world, group: &mut groups[group], hardware, event_loop };
            self.instances[group].step(&mut context, input)?;
        }
        for (instance, group) in self.instances.iter_mut().zip(groups) {
            if is_stepped[group.index] {
                instance.act(&mut Context { world, group, hardware, event_loop })?;
            }
        }
        self.sync(world, hardware);
        Ok(())
    }

    fn sync(&mut self, world: &mut World<'_>, hardware: &mut Hardware) {
        if let Some(at) = hardware.begin_sync(world) {
            self.event_loop.timers.push(at, Timer::Synced);
        }
    }

    fn synced(&mut self, world: &mut World<'_>, groups: &mut [Group], hardware: &mut Hardware) -> Check {
        if world.goes_wrong(world.plan.sync_failure_permille) || hardware.is_disk_full {
            world.coverage.record(if hardware.is_disk_full { Event::FullAtSync } else { Event::SyncFailed });
            world.trace(|| std::format!("n{} sync fails", hardware.id));
            world.notify(Notice::SyncFailed { node: hardware.index() });
            return Ok(());
        }
        let last = hardware.finish_sync(world, groups)?;
        for (instance, group) in self.instances.iter_mut().zip(groups) {
            if let Some(id) = last.get(&group.id()) {
                let event_loop = &mut self.event_loop;
                instance.persisted(&mut Context { world, group, hardware, event_loop }, *id)?;
            }
        }
        self.sync(world, hardware);
        Ok(())
    }

    /// Runs the failure detector: sends heartbeats and detects silent peers.
    fn watch(&mut self, world: &mut World<'_>, hardware: &Hardware) -> Result<Then, Violation> {
        if !self.is_paused() {
            let (beats, changes) = self.event_loop.peers.tick(hardware.clock.read(world.now));
            for (to, beat) in beats {
                self.event_loop.send(&[to], None, Outgoing::encode_beat(hardware.identity(), &beat))?;
            }
            self.notify_replicas(world, changes);
        }
        let next = hardware.clock.when(self.event_loop.peers.deadline()).max(world.now + MS);
        self.event_loop.timers.push(next + world.random.below(world.plan.tick_lateness), Timer::Watch);
        Ok(if self.is_paused() { Then::Nothing } else { Then::Connect })
    }

    /// Replaces the set of connected peers, and notifies the replicas of new connections.
    pub(crate) fn connect(&mut self, world: &mut World<'_>, reachable: BTreeMap<NodeId, Incarnation>) {
        for (peer, incarnation) in &reachable {
            if self.connected.get(peer) != Some(incarnation) {
                for group in 0..self.instances.len() {
                    self.input(world, group, Input::Connected(*peer));
                }
            }
        }
        self.connected = reachable;
    }

    /// Takes a node-level heartbeat, or postpones it during a pause.
    pub(super) fn heard(&mut self, world: &mut World<'_>, hardware: &Hardware, from: NodeId, beat: Beat) {
        if self.is_paused() {
            return self.event_loop.timers.push(world.now + 10 * MS, Timer::Heard(from, beat));
        }
        let changes = self.event_loop.peers.heard(from, beat, hardware.clock.read(world.now));
        self.notify_replicas(world, changes);
    }

    fn notify_replicas(&mut self, world: &mut World<'_>, changes: Vec<Change>) {
        for change in changes {
            for group in 0..self.instances.len() {
                self.input(world, group, change.into());
            }
        }
    }
}

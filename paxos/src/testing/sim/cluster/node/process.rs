//! A running node: everything that a crash destroys.

use std::{format, vec, vec::Vec};

use super::{
    event_loop::{Content, Context, EventLoop, Sent, Timer},
    hardware::{Hardware, Startup},
    instance::{Instance, Item, Stop},
};
use crate::{
    cluster::relay::{self, Arrival},
    core::PersistId,
    host::{Budget, End, Event},
    peers::{Beat, Change},
    recovery::fence::Fence,
    snapshot::SnapshotStore,
    support::SmallMap,
    testing::sim::{
        cluster::{
            group::{Group, group_id},
            world::{Notice, World},
        },
        coverage::Event as Sometimes,
        faults::MS,
        oracle::{Check, Violation},
        timers::NEVER,
    },
    types::{Identity, Incarnation, NodeId, Slot, StorageId, Time, WriteOp},
    wire::{
        Frame, Frames, Outgoing,
        skip::{self, SkipFrame, SkipMessage, Vote},
    },
};

/// What an event has left for the cluster to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Then {
    Nothing,
    /// Find out which peers the node can reach, and call [`Process::connect`].
    Connect,
}

/// Everything outside a process that it uses.
pub(super) struct Outside<'a, 'w> {
    pub(super) world: &'a mut World<'w>,
    pub(super) groups: &'a mut [Group],
    pub(super) hardware: &'a mut Hardware,
}

impl<'w> Outside<'_, 'w> {
    fn of<'c>(&'c mut self, group: usize, event_loop: &'c mut EventLoop) -> Context<'c, 'w> {
        Context { world: self.world, group: &mut self.groups[group], hardware: self.hardware, event_loop }
    }
}

pub(crate) struct Process {
    pub(crate) incarnation: Incarnation,
    /// One for each group, unless it has halted or was removed.
    pub(super) instances: Vec<Option<Instance>>,
    /// The number of groups that this process has removed.
    removals: u64,
    /// The votes on a skip that the operator has yet to take.
    pub(crate) votes: Vec<((NodeId, StorageId), skip::Request, Vote)>,
    event_loop: EventLoop,
    /// When the groups are notified of the last broken connection to each peer.
    disconnections: SmallMap<NodeId, u64>,
    /// The connected peers, each with its incarnation.
    connected: SmallMap<NodeId, Incarnation>,
}

impl Process {
    pub(super) fn start(outside: &mut Outside<'_, '_>) -> Result<Self, Violation> {
        let Outside { world, groups, hardware } = outside;
        let incarnation = hardware.open(world.workload)?;
        let mut event_loop = EventLoop::new(
            &world.plan.config,
            hardware.identity(),
            incarnation,
            hardware.clock.read(world.now),
        );
        event_loop.timers.push(world.within(MS), Timer::Watch);
        let instances = groups.iter().map(|_| None).collect();
        let mut process = Self {
            incarnation,
            instances,
            removals: 0,
            votes: Vec::new(),
            event_loop,
            connected: SmallMap::new(),
            disconnections: SmallMap::new(),
        };
        for group in 0..outside.groups.len() {
            if outside.hardware.startup[group] != Startup::Omit {
                process.add_group(outside, group)?;
            }
        }
        Ok(process)
    }

    pub(super) fn add_group(&mut self, outside: &mut Outside<'_, '_>, group: usize) -> Check {
        let incarnation = Incarnation(self.incarnation.0 << 16 | self.removals);
        let mut instance = match Instance::start(&mut outside.of(group, &mut self.event_loop), incarnation) {
            Err(refusal) if refusal.oracle == super::start::FOREIGN && outside.world.exceeds_tolerance() => {
                return Ok(());
            }
            started => started?,
        };
        let connected = self.connected.keys().map(|peer| Event::Connected(*peer));
        let reached = self.event_loop.contacts.reached().map(|(peer, storage)| Event::Reached(peer, storage));
        let relayed = self.event_loop.relays.routes().keys().map(|peer| Event::Connected(*peer));
        for event in
            connected.chain(reached).chain(self.event_loop.peers.known().map(Event::Peer)).chain(relayed)
        {
            instance.push(Item::Event(event));
        }
        self.instances[group] = Some(instance);
        Ok(())
    }

    /// Stops a group, deletes its snapshots, and queues the deletion of its log.
    pub(super) fn remove_group(&mut self, outside: &mut Outside<'_, '_>, group: usize) -> Check {
        let cx = &mut outside.of(group, &mut self.event_loop);
        if let Some(instance) = self.instances[group].take() {
            let tombstone = &mut cx.hardware.tombstones[group];
            tombstone.add(instance.membership().membership.identity(), instance.replica().extent());
            tombstone.had_skips |= instance.guard.gate.has_decisions();
            self.removals += 1;
            instance.stop(cx, &End::Stopped("the group was removed".into()))?;
        }
        let id = cx.group.id();
        let removed = cx.open_store(None).map_or(Ok(()), |store| store.remove_group(id));
        removed.map_err(|error| Violation::new("host", format!("group {id} cannot be removed: {error}")))?;
        cx.hardware.disk.submit(id, PersistId(0), vec![WriteOp::RemoveGroup { group: id }], true, NEVER);
        cx.update_book(|book| book.leave(id));
        self.sync(outside);
        Ok(())
    }

    /// Queues the writes that start the log of a removed group at `fence`.
    pub(super) fn fence_group(&mut self, outside: &mut Outside<'_, '_>, group: usize, fence: Fence) {
        let id = group_id(group);
        outside.hardware.disk.submit(id, PersistId(0), fence.writes(id), true, NEVER);
        outside.groups[group].oracle.conformance.expect_fence(outside.hardware.id, fence.slot);
        outside.groups[group].oracle.lost_snapshots(outside.hardware.acceptor(), Slot::ZERO);
        self.sync(outside);
    }

    /// Sends a message about a skip to a peer, or to this node itself.
    pub(crate) fn send_skip(
        &mut self,
        world: &mut World<'_>,
        (own, group): (Identity, usize),
        (to, message): (NodeId, SkipMessage),
    ) -> Check {
        let Some(instance) = &self.instances[group] else { return Ok(()) };
        world.trace(|| format!("n{}{} -> {to} {message:?}", own.node, world.tag(group)));
        let frame = SkipFrame {
            group: group_id(group),
            identity: instance.membership().membership.identity(),
            message,
        };
        if to == own.node {
            return self.receive_skip(world, own, (to, own.storage), frame);
        }
        self.event_loop.send(&[to], Content::Skip, Outgoing::encode_skip(own, frame))
    }

    pub(super) fn receive_skip(
        &mut self,
        world: &mut World<'_>,
        own: Identity,
        sender: (NodeId, StorageId),
        SkipFrame { group, identity, message }: SkipFrame,
    ) -> Check {
        let group = group.0 as usize - 1;
        let Some(instance) = self.instances[group].as_ref().filter(|_| !self.is_paused()) else {
            return Ok(());
        };
        if let SkipMessage::Vote(request, vote) = message {
            self.votes.push((sender, request, vote));
            return Ok(());
        }
        let reaction = instance.participant(own.node).receive(sender, identity, message);
        reaction.learned.into_iter().for_each(|it| self.push(world, group, Item::Event(it.into())));
        reaction.messages.into_iter().try_for_each(|message| self.send_skip(world, (own, group), message))
    }

    fn spread_decisions(&mut self, world: &mut World<'_>, own: Identity) -> Check {
        for group in 0..self.instances.len() {
            let skipping = self.instances[group].as_ref().filter(|it| it.guard.gate.has_decisions());
            for message in skipping.map_or_default(|it| it.participant(own.node).reminders()) {
                self.send_skip(world, (own, group), message)?;
            }
        }
        Ok(())
    }

    /// The node's identity check.
    pub(super) fn admits(&self, frame: Frame<'_>, now: Time) -> bool {
        let sender = (frame.prefix().from, frame.prefix().storage);
        !frame.needs_known_sender()
            || self.event_loop.contacts.is_peer(sender, now, || is_listed(&self.instances, sender))
    }

    /// Ends the process in the middle of whatever it is doing.
    pub(super) fn kill(mut self, outside: &mut Outside<'_, '_>) -> Check {
        for (group, instance) in self.instances.into_iter().enumerate() {
            instance
                .map_or(Ok(()), |instance| instance.kill(&mut outside.of(group, &mut self.event_loop)))?;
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

    /// Puts an input into a group's inbox, if the group is running.
    pub(crate) fn push(&mut self, world: &mut World<'_>, group: usize, item: Item) {
        if let Some(instance) = &mut self.instances[group] {
            instance.push(item);
            self.event_loop.wake(world);
        }
    }

    pub(crate) fn push_at(&mut self, at: u64, group: usize, event: Event) {
        if let Some(instance) = &mut self.instances[group] {
            instance.push_at(at, event);
        }
    }

    pub(crate) fn take_sent(&mut self) -> Vec<Sent> {
        core::mem::take(&mut self.event_loop.outbox)
    }

    /// Whether this node knows another node's current address.
    pub(crate) fn knows(&self, other: &Hardware) -> bool {
        self.event_loop.book.reached().get(&other.id) == Some(&other.address)
    }

    pub(crate) fn due(&self) -> u64 {
        self.next().0.max(self.event_loop.blocked_until)
    }

    /// The time of the next timer, and its group unless it is the event loop's.
    fn next(&self) -> (u64, Option<usize>) {
        let mut next = (self.event_loop.timers.due(), None);
        for (group, instance) in self.instances.iter().enumerate() {
            let due = instance.as_ref().map_or(NEVER, Instance::due);
            if due < next.0 {
                next = (due, Some(group));
            }
        }
        next
    }

    /// Handles the next timer.
    pub(super) fn step(&mut self, outside: &mut Outside<'_, '_>) -> Result<Then, Violation> {
        if let (_, Some(group)) = self.next() {
            return self.drive(outside, group, Instance::step).map(|()| Then::Nothing);
        }
        match self.event_loop.timers.pop() {
            Some(Timer::Round) if self.event_loop.begin_round() => self.round(outside)?,
            Some(Timer::Synced) => self.synced(outside)?,
            Some(Timer::Watch) => return self.watch(outside.world, outside.hardware),
            Some(Timer::Heard(from, beat)) => self.heard(outside.world, outside.hardware, from, beat)?,
            Some(Timer::Round) | None => {}
        }
        Ok(Then::Nothing)
    }

    /// Calls a group if it is running, and ends it if it cannot continue.
    fn drive(
        &mut self,
        outside: &mut Outside<'_, '_>,
        group: usize,
        call: impl FnOnce(&mut Instance, &mut Context<'_, '_>) -> Result<(), Stop>,
    ) -> Check {
        let instance = &mut self.instances[group];
        let cx = &mut outside.of(group, &mut self.event_loop);
        match instance.as_mut().map(|instance| call(instance, cx)) {
            Some(Err(stop)) => instance.take().map_or(Ok(()), |instance| instance.halt(cx, stop)),
            _ => Ok(()),
        }
    }

    /// One event-loop iteration: a cycle of each group that has work. Their writes are merged into one, and
    /// they share one time budget.
    fn round(&mut self, outside: &mut Outside<'_, '_>) -> Check {
        let is_due =
            |process: &Self, group: usize| process.instances[group].as_ref().is_some_and(Instance::is_due);
        for group in 0..self.instances.len() {
            if is_due(self, group) {
                self.drive(outside, group, Instance::flush)?;
            }
        }
        self.sync(outside);
        let mut budget = Budget::new(outside.hardware.clock.read(outside.world.now));
        for group in 0..self.instances.len() {
            if is_due(self, group) {
                self.drive(outside, group, |instance, cx| instance.work(cx, &mut budget))?;
            }
        }
        Ok(())
    }

    fn sync(&mut self, outside: &mut Outside<'_, '_>) {
        if let Some(at) = outside.hardware.begin_sync(outside.world) {
            self.event_loop.timers.push(at, Timer::Synced);
        }
    }

    fn synced(&mut self, outside: &mut Outside<'_, '_>) -> Check {
        let Outside { world, groups, hardware } = outside;
        if world.now < hardware.disk_hangs_until {
            // Poll, because the fault may be ended early.
            self.event_loop.timers.push(world.now + 20 * MS, Timer::Synced);
            return Ok(());
        }
        if world.goes_wrong(world.plan.sync_failure_permille) || hardware.is_disk_full {
            world.coverage.record(if hardware.is_disk_full {
                Sometimes::FullAtSync
            } else {
                Sometimes::SyncFailed
            });
            world.trace(|| format!("n{} sync fails", hardware.id));
            world.notify(Notice::SyncFailed { node: hardware.index() });
            return Ok(());
        }
        let last = hardware.finish_sync(world, groups)?;
        for group in 0..self.instances.len() {
            if let Some(id) = last.get(&outside.groups[group].id()) {
                self.drive(outside, group, |instance, cx| Ok(instance.persisted(cx, *id)?))?;
            }
        }
        self.sync(outside);
        Ok(())
    }

    /// Runs the failure detector: sends heartbeats and detects silent peers.
    fn watch(&mut self, world: &mut World<'_>, hardware: &Hardware) -> Result<Then, Violation> {
        if !self.is_paused() {
            let (beats, changes) = self.event_loop.peers.tick(hardware.clock.read(world.now));
            for (to, beat) in beats {
                self.event_loop.send(
                    &[to],
                    Content::Other,
                    Outgoing::encode_beat(hardware.identity(), &beat),
                )?;
            }
            self.notify_groups(world, changes);
            self.spread_decisions(world, hardware.identity())?;
            if world.plan.relays {
                self.update_relays(world, hardware)?;
            }
        }
        let next = hardware.clock.when(self.event_loop.peers.deadline()).max(world.now + MS);
        self.event_loop.timers.push(next + world.random.below(world.plan.tick_lateness), Timer::Watch);
        Ok(if self.is_paused() { Then::Nothing } else { Then::Connect })
    }

    fn update_relays(&mut self, world: &mut World<'_>, hardware: &Hardware) -> Check {
        let links = self.event_loop.peers.links();
        let now = hardware.clock.read(world.now);
        let (probes, changes) = self.event_loop.relays.tick(links, now);
        for change in changes {
            world.trace(|| format!("n{} {change:?}", hardware.id));
            for group in 0..self.instances.len() {
                let event = match change {
                    relay::Change::Relayed { peer, .. } => Event::Connected(peer),
                    relay::Change::Direct(peer) if self.connected.contains_key(&peer) => continue,
                    relay::Change::Direct(peer) => Event::Disconnected(peer),
                };
                self.push(world, group, Item::Event(event));
            }
        }
        probes.into_iter().try_for_each(|(to, probe)| self.event_loop.send(&[to], Content::Other, Ok(probe)))
    }

    /// Forwards a relayed frame, or returns the frame in it if this node is its target.
    pub(super) fn unwrap_relayed(
        &mut self,
        frame: Frame<'_>,
        now: Time,
    ) -> Result<Option<Frames>, Violation> {
        match self
            .event_loop
            .relays
            .receive(frame, now)
            .map_err(|error| Violation::new("wire", format!("{error}")))?
        {
            Arrival::Deliver(enclosed) => return Ok(Some(enclosed)),
            Arrival::Forward(to, frame) if !self.is_paused() => {
                self.event_loop.send(&[to], Content::Other, Ok(frame))?;
            }
            Arrival::Forward(..) | Arrival::Ignore => {}
        }
        Ok(None)
    }

    pub(super) fn uses_a_relay(&self) -> bool {
        !self.event_loop.relays.routes().is_empty()
    }

    /// Replaces the set of connected peers, and notifies the groups of new connections.
    pub(crate) fn connect(&mut self, world: &mut World<'_>, reachable: SmallMap<NodeId, Incarnation>) {
        for (peer, incarnation) in &reachable {
            if self.connected.get(peer) == Some(incarnation) {
                continue;
            }
            // A transport reports the end of a connection before the next one.
            let pending = self.disconnections.get(peer).copied().filter(|at| *at >= world.now);
            for group in 0..self.instances.len() {
                match pending {
                    Some(at) => self.push_at(at + 1, group, Event::Connected(*peer)),
                    None => self.push(world, group, Item::Event(Event::Connected(*peer))),
                }
            }
        }
        self.connected = reachable;
    }

    /// Notifies the groups of a broken connection at a later time.
    pub(crate) fn disconnect_at(&mut self, at: u64, peer: NodeId) {
        let last = self.disconnections.entry(peer).or_default();
        *last = at.max(*last);
        for group in 0..self.instances.len() {
            self.push_at(at, group, Event::Disconnected(peer));
        }
    }

    /// Takes a node-level heartbeat, or postpones it during a pause.
    pub(super) fn heard(
        &mut self,
        world: &mut World<'_>,
        hardware: &Hardware,
        sender: (NodeId, StorageId),
        beat: Beat,
    ) -> Check {
        if self.is_paused() {
            self.event_loop.postponed.push(Timer::Heard(sender, beat));
            return Ok(());
        }
        let (from, storage) = sender;
        let now = hardware.clock.read(world.now);
        let heard = self.event_loop.contacts.heard(sender, beat, now, || is_listed(&self.instances, sender));
        for group in (0..self.instances.len()).filter(|_| heard.is_newly_reached) {
            self.push(world, group, Item::Event(Event::Reached(from, storage)));
        }
        if heard.is_peer {
            let changes = self.event_loop.peers.heard(from, beat, now);
            self.notify_groups(world, changes);
        }
        heard.echo.map_or(Ok(()), |echo| {
            self.event_loop.send(&[from], Content::Other, Outgoing::encode_beat(hardware.identity(), &echo))
        })
    }

    pub(super) fn reports_a_stranger(&self, now: Time) -> bool {
        !self.event_loop.contacts.strangers(now).is_empty()
    }

    fn notify_groups(&mut self, world: &mut World<'_>, changes: Vec<Change>) {
        for change in changes {
            for group in 0..self.instances.len() {
                self.push(world, group, Item::Event(Event::Peer(change)));
            }
        }
    }
}

fn is_listed(instances: &[Option<Instance>], (node, storage): (NodeId, StorageId)) -> bool {
    instances.iter().flatten().any(|instance| instance.status().membership.lists(node, storage))
}

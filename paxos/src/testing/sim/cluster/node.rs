//! Simulated nodes: starting, crashing and failure detection.

use core::time::Duration;
use std::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
    format,
    string::String,
    vec::Vec,
};

use bytes::Bytes;

use super::{CLUSTER, Cluster, databases::NodeDatabase};
use crate::{
    address_book::AddressBook,
    core::{Config, Input, Message, Output, PersistId, Phase, Replica, Start, Status, Token},
    peers::{Beat, Change, Peers},
    recovery::Opened,
    snapshot::SnapshotHeader,
    state_machine::SnapshotSource,
    testing::sim::{
        coverage::Event as Sometimes,
        disk::Disk,
        event::Event,
        faults::{Fault, MS, SECOND},
        files::Files,
        machine::Workload,
        network::{Arrival, Fate},
        oracle::{Violation, ensure},
        random::Random,
        store::Store,
    },
    types::{Ballot, GroupId, Identity, Incarnation, Membership, NodeId, Slot, StorageId, Time},
};

/// The installation of snapshots received from peers.
#[derive(Default)]
pub(super) struct Installs {
    /// The snapshot being restored. Until that completes, outputs for the machine wait in `backlog`.
    pub(super) restoring: Option<(Slot, Bytes)>,
    pub(super) backlog: VecDeque<Output>,
    /// The contents of the snapshots in `backlog`, held here because the store may delete them meanwhile.
    pub(super) next: VecDeque<Bytes>,
    /// The event in which the last installation started.
    pub(super) installed_in: u64,
}

/// The origin of the current snapshot transfer, used to detect that it resumed after a crash.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) peer: NodeId,
    pub(super) upto: Slot,
    pub(super) incarnation: u64,
    pub(super) leader: Option<Ballot>,
}

/// A snapshot or a checkpoint that is being written.
pub(super) struct Saving {
    pub(super) header: SnapshotHeader,
    pub(super) source: Box<dyn SnapshotSource>,
    pub(super) is_checkpoint: bool,
}

/// One group on a running node: its replica, its state machine and the driver's state.
pub(super) struct Instance<M> {
    pub(super) replica: Replica,
    /// Messages that are sent once their write is durable.
    pub(super) messages: VecDeque<(PersistId, NodeId, Message)>,
    /// The last durable write, if the replica has not been notified of it.
    pub(super) durable: Option<PersistId>,
    pub(super) machine: M,
    pub(super) tick_at: Option<u64>,
    pub(super) applied: Slot,
    /// The slot of the snapshot that the machine was last restored from.
    pub(super) snapshot: Slot,
    pub(super) reads: Vec<(Slot, Token, Option<Ballot>)>,
    pub(super) status: Status,
    pub(super) saving: Option<Saving>,
    /// The database came from another log, so the next snapshot replaces it whatever its slot.
    pub(super) is_distrusted: bool,
    pub(super) installs: Installs,
    /// The replica has reported that it is drained, and has accepted no command since.
    pub(super) is_drained: bool,
    pub(super) source: Option<Source>,
}

/// A running node: everything that a crash destroys.
pub(super) struct Process<M> {
    pub(super) incarnation: u64,
    /// One for each group.
    pub(super) instances: Vec<Instance<M>>,
    /// Queued inputs, each with the index of its group.
    pub(super) inbox: VecDeque<(usize, Input)>,
    pub(super) round_due: bool,
    /// The failure detector.
    pub(super) peers: Peers,
    pub(super) book: AddressBook,
    /// The connected nodes, each with its incarnation.
    connected: BTreeMap<usize, u64>,
}

pub(super) struct Node<M> {
    pub(super) id: NodeId,
    pub(super) storage: StorageId,
    pub(super) address: String,
    pub(super) disk: Disk,
    /// One snapshot store per group.
    pub(super) files: Vec<Files>,
    /// The user's storage, if the workload has one.
    pub(super) store: Option<Store>,
    clock_base: u64,
    clock_rate: u64,
    pub(super) process: Option<Process<M>>,
    /// One per group, or none if the machine is in memory. Dropped after the machines in `process`.
    pub(super) databases: Vec<NodeDatabase<M>>,
    pub(super) paused: bool,
    pub(super) slow_disk: bool,
    pub(super) full_disk: bool,
    /// The disk was altered or rolled back, so the oracles ignore this node.
    pub(super) altered: bool,
    /// The node starts without an initial membership.
    pub(super) joins: bool,
}

impl<M> Node<M> {
    pub(super) fn new(id: NodeId, groups: usize, clock_base: u64, clock_rate: u64, joins: bool) -> Self {
        Self {
            id,
            storage: StorageId(1_000 + id.0),
            address: format!("{id}"),
            disk: Disk::default(),
            files: (0..groups).map(|_| Files::default()).collect(),
            store: None,
            clock_base,
            clock_rate,
            process: None,
            databases: Vec::new(),
            paused: false,
            slow_disk: false,
            full_disk: false,
            altered: false,
            joins,
        }
    }

    pub(super) const fn acceptor(&self) -> (NodeId, StorageId) {
        (self.id, self.storage)
    }

    pub(super) fn clock(&self, now: u64) -> Time {
        Time::at(Duration::from_micros(self.clock_base + now * self.clock_rate / 1_000))
    }

    /// The earliest virtual time at which this node's clock shows at least `time`.
    pub(super) fn when(&self, time: Time) -> u64 {
        let nanos = time.since_origin().as_nanos() as u64;
        let micros = nanos.div_ceil(1_000).saturating_sub(self.clock_base);
        (micros * 1_000).div_ceil(self.clock_rate)
    }

    pub(super) fn instance(&self, group: usize) -> Option<&Instance<M>> {
        self.process.as_ref().map(|process| &process.instances[group])
    }

    pub(super) fn instance_mut(&mut self, group: usize) -> Option<&mut Instance<M>> {
        self.process.as_mut().map(|process| &mut process.instances[group])
    }

    pub(super) fn leads(&self, group: usize) -> bool {
        self.instance(group).is_some_and(|instance| instance.status.phase == Phase::Leader)
    }

    pub(super) fn leads_any(&self) -> bool {
        let instances = self.process.iter().flat_map(|process| &process.instances);
        instances.into_iter().any(|instance| instance.status.phase == Phase::Leader)
    }
}

pub(super) const fn group_id(index: usize) -> GroupId {
    GroupId(index as u32 + 1)
}

type Check = Result<(), Violation>;

impl<W: Workload> Cluster<'_, W> {
    /// Starts a node from its disk, unless it is already running or the disk is full.
    pub(super) fn start(&mut self, node: usize) -> Check {
        let Node { id, process, full_disk, .. } = &self.nodes[node];
        let id = *id;
        if process.is_some() {
            return Ok(());
        }
        if *full_disk {
            self.coverage.record(Sometimes::FullAtStart);
            self.trace(|| format!("n{id} cannot start: its disk is full"));
            return Ok(());
        }
        self.open(node)?;
        let incarnation = Incarnation(self.nodes[node].disk.incarnation);
        let instances = (0..self.groups.len()).map(|group| self.instance(node, group, incarnation));
        let instances = instances.collect::<Result<Vec<_>, Violation>>()?;
        let inbox = (0..instances.len()).map(|group| (group, Input::Tick)).collect();
        self.nodes[node].process = Some(Process {
            incarnation: incarnation.0,
            instances,
            inbox,
            round_due: true,
            peers: self.peers(node, incarnation),
            book: AddressBook::default(),
            connected: BTreeMap::new(),
        });
        for group in 0..self.groups.len() {
            let in_force =
                self.nodes[node].instance(group).map(|instance| instance.status.membership.clone());
            if let Some(in_force) = in_force {
                self.update_book(node, |book| book.put_in_force(group_id(group), in_force));
            }
        }
        self.trace(|| format!("n{id} starts, incarnation {}", incarnation.0));
        let delay = self.random.below(1_000);
        let incarnation = incarnation.0;
        self.after(delay, Event::Round { node, incarnation });
        self.after(delay, Event::Watch { node, incarnation });
        Ok(())
    }

    /// Opens the disk and the user's storage, if any, and determines the new incarnation.
    fn open(&mut self, node: usize) -> Check {
        let place = self.workload.place();
        let Node { id, storage, disk, store, .. } = &mut self.nodes[node];
        if let (None, Some(place)) = (&store, place) {
            *store = Some(Store::new(CLUSTER, *id, place)?);
        }
        disk.incarnation += 1;
        if let Some(store) = store {
            (*storage, Incarnation(disk.incarnation)) = store.identity_and_incarnation();
        }
        Ok(())
    }

    fn instance(
        &mut self,
        node: usize,
        group: usize,
        incarnation: Incarnation,
    ) -> Result<Instance<W::Machine>, Violation> {
        self.observe_damage_at_start(node, group);
        let seed = self.random.bits();
        let (machine, opened) = self.open_machine(node, group)?;
        let Opened { is_checkpoint, distrusted, .. } = opened;
        let snapshot = opened.found.newest.clone();
        let upto = snapshot.as_ref().map_or(Slot::ZERO, |header| header.upto);
        let Node { id, storage, disk, .. } = &self.nodes[node];
        let now = self.nodes[node].clock(self.now);
        let oracle = &self.groups[group].oracle;
        let state = disk.durable.group(group_id(group));
        self.require_unless_altered(node, oracle.restarted((*id, *storage), state, upto))?;
        let tail = state.tail();
        let empty = Membership::default();
        let first = if self.nodes[node].joins { &empty } else { &self.membership };
        self.coverage.record_if(!tail.is_empty(), Sometimes::RestartedWithTail);
        let replays = upto > Slot::ZERO && upto < state.hard.chosen;
        self.coverage.record_if(replays, Sometimes::RestartedFromSnapshot);
        self.coverage.record_if(upto > state.hard.chosen, Sometimes::RestartedHalfInstalled);
        let start = Start {
            group: group_id(group),
            identity: Identity { cluster: CLUSTER, node: *id, storage: *storage },
            incarnation,
            seed,
            membership: opened
                .trimmed_membership(state.hard.membership, state.trimmed)
                .unwrap_or_else(|| state.membership(first)),
            hard_state: state.hard,
            trimmed: state.trimmed,
            tail,
            damaged: state.damaged.iter().copied().collect(),
            snapshot,
        };
        let mut replica = Replica::new(self.plan.config.clone(), start, now);
        if self.nodes[node].is_on_disk() {
            replica.apply_after_first_write();
            if self.plan.config.snapshots {
                replica.use_checkpoints(is_checkpoint);
            }
        }
        if let Some(slot) = distrusted {
            replica.distrust_state(slot);
        }
        let status = replica.status(now);
        self.require_unless_altered(node, oracle.status(*id, &status, None))?;
        ensure!(
            status.promised >= state.hard.promised,
            "I6",
            "{id} restarted with a lower promise than its disk holds"
        );
        Ok(Instance {
            replica,
            messages: VecDeque::new(),
            durable: None,
            machine,
            tick_at: None,
            applied: upto,
            snapshot: upto,
            reads: Vec::new(),
            status,
            saving: None,
            is_distrusted: distrusted.is_some(),
            installs: Installs::default(),
            is_drained: false,
            source: None,
        })
    }

    /// Kills a node. Its disk keeps a random prefix of the unsynced writes.
    pub(super) fn crash(&mut self, node: usize) -> Check {
        let Some(process) = self.nodes[node].process.take() else {
            return Ok(());
        };
        self.crash_databases(node, process)?;
        let Node { id, disk, files, store, .. } = &mut self.nodes[node];
        let id = *id;
        let unsynced = disk.unsynced().len();
        let syncing_writes = disk.syncing_writes().count();
        let mut keep = self.random.index(unsynced + 1);
        if let Some(store) = store {
            keep = store.crash(&disk.durable, disk.unsynced().iter().take(keep))?;
        }
        let lost = disk.unsynced().iter().skip(keep);
        let shared = lost.filter(|write| write.ids.len() > 1).count() > 0;
        self.coverage.record_if(shared, Sometimes::SharedWriteLost);
        self.coverage.record_if(keep < syncing_writes, Sometimes::WriteTorn);
        self.coverage.record_if(keep < unsynced, Sometimes::WritesLost);
        self.coverage.record_if(keep > 0, Sometimes::WritesKept);
        self.coverage.record_if(keep > 0 && keep < unsynced, Sometimes::WritesCut);
        let before = disk.durable.hard_states();
        let writes = disk.crash(keep);
        for files in files {
            self.coverage.record_if(files.is_receiving(), Sometimes::ReceiverCrashed);
            files.crash();
        }
        self.trace(|| format!("n{id} crashes, keeps {keep} of {unsynced} unsynced writes"));
        self.now_durable(node, &writes, &before)?;
        self.nodes[node].paused = false;
        self.forget_transfers(node);
        for group in &mut self.groups {
            group.history.crashed(id);
            group.changes.retain(|_, asked| *asked != id);
        }
        self.hang_up(node);
        Ok(())
    }

    pub(super) fn crash_for_a_while(&mut self, node: usize) -> Check {
        self.coverage.record_if(self.nodes[node].leads_any(), Sometimes::LeaderCrashed);
        self.crash(node)?;
        self.damage_databases(node);
        self.restart_later(node);
        Ok(())
    }

    fn hang_up(&mut self, gone: usize) {
        for node in 0..self.nodes.len() {
            self.notice(node, gone);
        }
    }

    /// With some probability, notifies a node that its connection to a peer broke.
    pub(super) fn notice(&mut self, node: usize, gone: usize) {
        if node != gone && self.plan.faults.has(Fault::Hangup) && self.random.chance(700) {
            let delay = self.random.below(5_000);
            for group in 0..self.groups.len() {
                let input = Input::Disconnected(self.nodes[gone].id);
                self.after(delay, Event::Hint { node, group, input });
            }
        }
    }

    fn peers(&self, node: usize, incarnation: Incarnation) -> Peers {
        let now = self.nodes[node].clock(self.now);
        let Config { heartbeat_interval, election_timeout, .. } = self.plan.config;
        Peers::new(incarnation, heartbeat_interval, election_timeout, now)
    }

    /// Updates a node's address book, and the set of peers that its failure detector monitors.
    pub(super) fn update_book(&mut self, node: usize, update: impl FnOnce(&mut AddressBook) -> bool) {
        let (id, now) = (self.nodes[node].id, self.nodes[node].clock(self.now));
        if let Some(process) = &mut self.nodes[node].process
            && update(&mut process.book)
        {
            let others = process.book.members().keys().copied();
            process.peers.watch(others.filter(|other| *other != id), now);
        }
    }

    /// Whether a node knows another node's current address.
    pub(super) fn knows(&self, node: usize, other: usize) -> bool {
        let Node { id, address, .. } = &self.nodes[other];
        let process = self.nodes[node].process.as_ref();
        process.is_some_and(|process| process.book.reached().get(id) == Some(address))
    }

    /// Updates a node's connections, and notifies its replicas of new ones.
    fn connect(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            let cut = self.network.is_cut(node, other) || self.network.is_cut(other, node);
            let reached = !cut && self.knows(node, other) && !self.nodes[other].paused;
            let other_incarnation = self.nodes[other].process.as_ref().map(|process| process.incarnation);
            let other_incarnation = other_incarnation.filter(|_| reached);
            let Some(process) = &mut self.nodes[node].process else {
                return;
            };
            let before = match other_incarnation {
                Some(now) => process.connected.insert(other, now),
                None => process.connected.remove(&other),
            };
            if other_incarnation.is_some() && other_incarnation != before {
                let peer = self.nodes[other].id;
                for group in 0..self.groups.len() {
                    self.input(node, group, Input::Connected(peer));
                }
            }
        }
    }

    /// Runs a node's failure detector: sends heartbeats and detects silent peers.
    pub(super) fn watch(&mut self, node: usize) {
        let now = self.nodes[node].clock(self.now);
        let paused = self.nodes[node].paused;
        let Some(process) = &mut self.nodes[node].process else {
            return;
        };
        let number = process.incarnation;
        if !paused {
            let (beats, changes) = process.peers.tick(now);
            self.connect(node);
            for (to, beat) in beats {
                self.beat(node, to.0 as usize - 1, beat);
            }
            self.notify_replicas(node, changes);
        }
        let Some(process) = &self.nodes[node].process else {
            return;
        };
        let next = self.nodes[node].when(process.peers.deadline());
        let late = self.random.below(self.plan.tick_lateness);
        let watch = Event::Watch { node, incarnation: number };
        self.at(next.max(self.now + MS) + late, watch);
    }

    fn beat(&mut self, from: usize, to: usize, beat: Beat) {
        if !self.knows(from, to) {
            return;
        }
        let fate = self.network.fate(&self.plan, &mut self.random, self.now, from, to);
        if let Fate::Delivered(arrivals) = fate {
            for arrival in arrivals {
                let (Arrival::At(at) | Arrival::Replay(at)) = arrival;
                self.at(at, Event::Heard { to, from, beat });
            }
        }
    }

    /// Delivers a node-level heartbeat, or postpones it while the receiver is paused.
    pub(super) fn heard(&mut self, to: usize, from: usize, beat: Beat) {
        let (now, id) = (self.nodes[to].clock(self.now), self.nodes[from].id);
        if self.network.is_cut(from, to) {
            return;
        }
        if self.nodes[to].paused {
            return self.after(10 * MS, Event::Heard { to, from, beat });
        }
        if let Some(process) = &mut self.nodes[to].process {
            let changes = process.peers.heard(id, beat, now);
            self.notify_replicas(to, changes);
        }
    }

    /// Forwards the failure detector's findings to all replicas on a node.
    fn notify_replicas(&mut self, node: usize, changes: Vec<Change>) {
        for change in changes {
            for group in 0..self.groups.len() {
                self.input(node, group, change.into());
            }
        }
    }

    /// The leader of a random group.
    pub(super) fn some_leader(&mut self) -> Option<usize> {
        let group = self.random.index(self.groups.len());
        (0..self.nodes.len()).find(|node| self.nodes[*node].leads(group))
    }

    /// A random initial reading for a node's clock.
    pub(super) fn clock_base(random: &mut Random) -> u64 {
        random.below(100 * SECOND)
    }
}

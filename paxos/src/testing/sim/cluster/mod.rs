//! The system under test: nodes, the network between them, and the oracles that watch them.

mod group;
mod network;
mod node;
mod world;

use std::{format, time::Duration, vec, vec::Vec};

use bytes::Bytes;

use self::{
    group::Group,
    network::{Network, Packet},
    node::{Caller, Content, Item, Process, Sent, Then},
};
pub(super) use self::{
    group::group_id,
    network::{Arrival, Lag, Partition},
    node::{Instance, Node, Startup},
    world::{Exposure, Notice, World, index_of},
};
use super::{
    coverage::Event,
    faults::{Fault, MS, SECOND},
    history::{Operation, Outcome, Request},
    oracle::{Check, ensure},
    timers::NEVER,
};
use crate::{
    core::Token,
    host::{self, Read},
    recovery::fence::Fence,
    types::{Member, Membership, NodeId, Slot, Time},
    wire::skip::SkipMessage,
};

/// A timeout that no run reaches.
pub(super) const NO_TIMEOUT: u64 = 3_600 * SECOND;

pub(super) struct Cluster<'w> {
    pub(super) world: World<'w>,
    pub(super) network: Network,
    pub(super) nodes: Vec<Node>,
    pub(super) groups: Vec<Group>,
    /// A stopped node whose address another process uses, and the frames that this process has yet to take.
    pub(super) diverted: Option<(usize, Vec<Bytes>)>,
    last_token: u64,
    /// The number of protocol messages sent.
    pub(super) messages: u64,
}

impl<'w> Cluster<'w> {
    pub(super) fn new(mut world: World<'w>) -> Self {
        let ids = |count: usize| (1..=count as u64).map(NodeId);
        let first = Membership::new(ids(world.plan.nodes).map(|id| Member::voter(id, format!("{id}"))));
        let count = world.plan.nodes + world.plan.spares;
        Self {
            network: Network::new(count),
            nodes: ids(count).map(|id| Node::new(&mut world, id)).collect(),
            groups: (0..world.plan.groups).map(|group| Group::new(group, first.clone(), &world)).collect(),
            world,
            diverted: None,
            last_token: 0,
            messages: 0,
        }
    }

    pub(super) fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id() == id)
    }

    pub(super) const fn any_node(&mut self) -> usize {
        self.world.random.index(self.nodes.len())
    }

    pub(super) const fn any_group(&mut self) -> usize {
        self.world.random.index(self.groups.len())
    }

    /// The first node that believes that it leads the group.
    pub(super) fn leader(&self, group: usize) -> Option<usize> {
        self.nodes.iter().position(|node| node.leads(group))
    }

    /// The group's latest chosen membership.
    pub(super) fn membership(&self, group: usize) -> &Membership {
        self.groups[group].oracle.membership()
    }

    pub(super) fn is_member(&self, node: usize, group: usize) -> bool {
        self.membership(group).member(self.nodes[node].id()).is_some()
    }

    pub(super) fn members(&self, group: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.is_member(*node, group)).collect()
    }

    /// The members that are not witnesses.
    pub(super) fn data_members(&self, group: usize) -> Vec<usize> {
        self.members(group).into_iter().filter(|node| !self.nodes[*node].hardware.is_witness()).collect()
    }

    /// Whether any disk holds a damaged record of the group.
    pub(super) fn has_damage(&self, group: usize) -> bool {
        self.nodes.iter().any(|node| !node.durable(group).damaged.is_empty())
    }

    /// Starts a node from its disk, unless it is already running or the disk is full.
    pub(super) fn start(&mut self, node: usize) -> Check {
        self.nodes[node].start(&mut self.world, &mut self.groups)
    }

    /// Kills a node. Its disk keeps a random prefix of the unsynced writes.
    pub(super) fn crash(&mut self, node: usize) -> Check {
        if self.nodes[node].is_running() {
            self.nodes[node].crash(&mut self.world, &mut self.groups)?;
            (0..self.nodes.len()).for_each(|peer| self.hang_up(node, peer));
        }
        Ok(())
    }

    /// Stops a group on a node, and begins to delete its data.
    pub(super) fn remove_group(&mut self, node: usize, group: usize) -> Check {
        self.nodes[node].remove_group(&mut self.world, &mut self.groups, group)
    }

    /// Empties the database of a removed group, and begins to write its fence.
    pub(super) fn fence_group(&mut self, node: usize, group: usize, fence: Fence) {
        self.nodes[node].fence_group(&mut self.world, &mut self.groups, group, fence);
    }

    /// Sends a message from the coordinator of a skip.
    pub(super) fn send_skip(
        &mut self,
        (node, group): (usize, usize),
        to: NodeId,
        message: SkipMessage,
    ) -> Check {
        let Node { process: Some(process), hardware } = &mut self.nodes[node] else { return Ok(()) };
        process.send_skip(&mut self.world, (hardware.identity(), group), (to, message))?;
        self.transmit_all(node)
    }

    /// Starts a removed group on a node again, without a membership.
    pub(super) fn join_group(&mut self, node: usize, group: usize) -> Check {
        self.nodes[node].join_group(&mut self.world, &mut self.groups, group)
    }

    pub(super) fn resume(&mut self, node: usize) {
        if let Some(process) = &mut self.nodes[node].process {
            process.resume(&mut self.world);
        }
    }

    /// With some probability, `to` notices that its connection from `from` broke.
    pub(super) fn hang_up(&mut self, from: usize, to: usize) {
        if from != to && self.world.has(Fault::Hangup) && self.world.random.chance(700) {
            let at = self.world.within(5 * MS);
            let peer = self.nodes[from].id();
            if let Some(process) = &mut self.nodes[to].process {
                process.disconnect_at(at, peer);
            }
        }
    }

    /// Passes an event to a group's host, if it is running.
    pub(super) fn notify(&mut self, node: usize, group: usize, event: host::Event) {
        self.push(node, group, Item::Event(event));
    }

    /// Like [`notify`](Self::notify), at a later time, unless the host ends before then.
    pub(super) fn notify_at(&mut self, at: u64, node: usize, group: usize, event: host::Event) {
        if let Some(process) = &mut self.nodes[node].process {
            process.push_at(at, group, event);
        }
    }

    fn push(&mut self, node: usize, group: usize, item: Item) {
        if let Some(process) = &mut self.nodes[node].process {
            process.push(&mut self.world, group, item);
        }
    }

    /// Makes a request that is neither a read nor a write. It is lost if the host is not running.
    pub(super) fn administer(&mut self, node: usize, group: usize, request: host::Request) -> Token {
        let token = self.new_token();
        self.push(node, group, Item::Request(Caller::new(token, None), request));
        token
    }

    /// The reading of a node's clock after this many microseconds.
    pub(super) fn deadline(&self, node: usize, timeout: u64) -> Time {
        self.nodes[node].hardware.clock.read(self.world.now + timeout)
    }

    const fn new_token(&mut self) -> Token {
        self.last_token += 1;
        Token(self.last_token)
    }

    /// A number that identifies the next request.
    pub(super) const fn unique(&self) -> u64 {
        self.last_token + 1
    }

    /// One of the workload's commands, or occasionally an empty or oversized one.
    pub(super) fn command(&mut self) -> Bytes {
        if self.world.has(Fault::Oddities) {
            match self.world.random.below(60) {
                0 => return Bytes::new(),
                1 => return Bytes::from(vec![0; self.world.plan.config.max_command_bytes + 1]),
                _ => {}
            }
        }
        let unique = self.unique();
        self.world.workload.command(&mut self.world.random, unique)
    }

    /// Proposes a random command. Returns `None` if the node is down.
    pub(super) fn propose(&mut self, node: usize, group: usize) -> Option<Token> {
        let command = self.command();
        self.request(node, group, Request::Write(command))
    }

    /// Starts an operation that almost never times out. Returns `None` if the host is not running.
    pub(super) fn request(&mut self, node: usize, group: usize, request: Request) -> Option<Token> {
        self.request_within(NO_TIMEOUT, node, group, request)
    }

    /// Starts an operation that is cancelled after `timeout`. Returns `None` if the host is not running.
    pub(super) fn request_within(
        &mut self,
        timeout: u64,
        node: usize,
        group: usize,
        request: Request,
    ) -> Option<Token> {
        let incarnation = self.nodes[node].instance(group)?.incarnation();
        let token = self.new_token();
        let world = &mut self.world;
        let gives_up = world.has(Fault::Oddities) && world.random.chance(30);
        let timeout = if gives_up { world.random.exponential(20 * MS) } else { timeout };
        let leaves_after = (gives_up && world.random.chance(500)).then(|| world.random.below(3));
        let deadline = self.deadline(node, timeout);
        let world = &mut self.world;
        let asked = match &request {
            Request::Write(command) => host::Request::Propose {
                commands: host::Commands::One(command.clone()),
                deadline: (timeout < NO_TIMEOUT).then_some(deadline),
            },
            Request::Read => {
                let by_lease = world.plan.config.lease.is_some() && world.random.chance(600);
                let read = if by_lease { Read::Lease } else { Read::Linearizable };
                host::Request::Read { read, query: node::draw_query(world), deadline }
            }
            Request::BoundedRead(age) => {
                let query = node::draw_query(world);
                let read = match query {
                    // `Group::read_barrier` has no bounded form.
                    host::Query::Barrier => Read::Linearizable,
                    // The node's clock may be 5% slow.
                    _ => Read::Bounded { max_staleness: Duration::from_micros(age * 94 / 100) },
                };
                host::Request::Read { read, query, deadline }
            }
            Request::StaleRead => {
                let at_least = world.random.pick(&[Slot::ZERO, self.groups[group].oracle.chosen()]);
                host::Request::Read {
                    read: Read::Stale { at_least },
                    query: node::draw_query(world),
                    deadline,
                }
            }
        };
        self.groups[group].history.begin(self.world.now, token, self.nodes[node].id(), incarnation, request);
        self.push(node, group, Item::Request(Caller::new(token, leaves_after), asked));
        Some(token)
    }

    pub(super) fn operation(&self, token: Token) -> Option<&Operation> {
        self.groups.iter().find_map(|group| group.history.operation(token))
    }

    /// The outcome of an operation, unless it is pending.
    pub(super) fn outcome(&self, token: Token) -> Option<Outcome> {
        Some(self.operation(token)?.outcome).filter(|outcome| *outcome != Outcome::Open)
    }

    /// The time of the next event, and its node unless it is the network's.
    pub(super) fn due(&self) -> (u64, Option<usize>) {
        let mut next = (self.network.due(), None);
        for (index, node) in self.nodes.iter().enumerate() {
            let due = node.process.as_ref().map_or(NEVER, Process::due);
            if due < next.0 {
                next = (due, Some(index));
            }
        }
        next
    }

    /// Handles the event that [`due`](Self::due) has returned.
    pub(super) fn step(&mut self, node: Option<usize>) -> Check {
        let Some(node) = node else {
            let Some(Packet { to, frame, sent_under, .. }) = self.network.receive(&mut self.world) else {
                return Ok(());
            };
            if let Some((_, frames)) = self.diverted.as_mut().filter(|(node, _)| *node == to) {
                frames.push(frame);
                return Ok(());
            }
            self.nodes[to].receive(&mut self.world, &self.groups, frame, sent_under)?;
            return self.transmit_all(to);
        };
        let stepped = self.nodes[node].step(&mut self.world, &mut self.groups);
        self.transmit_all(node)?;
        if stepped? == Then::Connect {
            self.connect(node);
        }
        Ok(())
    }

    /// Sends a frame from a process outside the cluster that runs at the address of `from`.
    pub(super) fn inject(&mut self, from: NodeId, to: NodeId, frame: Bytes) {
        let packet = Packet { from: index_of(from), to: index_of(to), frame, sent_under: None, name: None };
        let _ = self.network.send(&mut self.world, packet);
    }

    /// Whether a node knows another node's current address.
    fn knows(&self, node: usize, other: usize) -> bool {
        self.nodes[node].process.as_ref().is_some_and(|process| process.knows(&self.nodes[other].hardware))
    }

    fn transmit_all(&mut self, from: usize) -> Check {
        let sent = self.nodes[from].process.as_mut().map_or_default(Process::take_sent);
        sent.into_iter().try_for_each(|sent| self.transmit(from, sent))
    }

    fn transmit(&mut self, from: usize, Sent { to: receiver, hop, content, frame }: Sent) -> Check {
        let sender = self.nodes[from].id();
        ensure!(
            self.node(receiver).is_some(),
            "contract",
            "{sender} sends to {receiver}, which does not exist"
        );
        let to = index_of(hop);
        let (group, name) = match content {
            Content::Message { group, name } => (Some(group), Some(name)),
            Content::Skip => (None, Some("skip")),
            Content::Other => (None, None),
        };
        let is_known = self.knows(from, to);
        let is_down = !self.nodes[to].is_running();
        let sent_under = group.map(|group| self.groups[group].oracle.highest_ballot());
        let world = &mut self.world;
        let is_refused = !is_known
            || (is_down && world.has(Fault::Refusal) && world.random.chance(500))
            || self.network.send(world, Packet { from, to, frame, sent_under, name }).is_err();
        let Some(group) = group else { return Ok(()) };
        self.messages += 1;
        if is_refused {
            world.coverage.record(Event::Refused);
            world.coverage.record_if(!is_known, Event::UnknownPeer);
            self.notify_at(self.world.now + 1, from, group, host::Event::Refused(receiver));
        }
        Ok(())
    }

    fn connect(&mut self, node: usize) {
        let reachable = self.nodes.iter().enumerate().filter_map(|(other, peer)| {
            let process = peer.process.as_ref().filter(|process| other != node && !process.is_paused())?;
            let is_cut = self.network.is_cut(node, other) || self.network.is_cut(other, node);
            (!is_cut && self.knows(node, other)).then_some((peer.id(), process.incarnation))
        });
        let reachable = reachable.collect();
        if let Some(process) = &mut self.nodes[node].process {
            process.connect(&mut self.world, reachable);
        }
    }
}

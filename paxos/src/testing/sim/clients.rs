//! Simulated clients. They propose and read at random nodes, time out, and retry elsewhere.

use std::{boxed::Box, vec::Vec};

use bytes::Bytes;

use super::{
    cluster::{Cluster, Exposure, NO_TIMEOUT, World, index_of},
    faults::Fault,
    history::Request,
    machine::Script,
    service::Duties,
    timers::Timers,
};
use crate::{core::Token, types::NodeId};

/// A client with at most one operation in flight.
struct Client {
    /// The operation in flight, and its group if it is a write.
    waits_for: Option<(Token, Option<usize>)>,
    /// The leader named in the last rejection.
    hint: Option<usize>,
    /// One for each group, if the workload has scripts.
    scripts: Vec<Box<dyn Script>>,
}

enum Timer {
    Act(usize),
    Timeout(Token),
}

pub(super) struct Clients {
    all: Vec<Client>,
    /// For each group, if the workload is a service.
    duties: Vec<Option<Duties>>,
    timers: Timers<Timer>,
    are_enabled: bool,
    /// Clients are mostly idle until this time.
    lull_until: u64,
}

impl Clients {
    pub(super) fn new(world: &World<'_>) -> Self {
        let client = |_| Client {
            waits_for: None,
            hint: None,
            scripts: (0..world.plan.groups).map_while(|_| world.workload.script()).collect(),
        };
        let all = (0..world.plan.clients).map(client).collect();
        let duties = std::vec![Duties::of(&world.workload.setup()); world.plan.groups];
        Self { all, duties, timers: Timers::default(), are_enabled: false, lull_until: 0 }
    }

    pub(super) fn start(&mut self, world: &mut World<'_>) {
        self.are_enabled = true;
        for client in 0..self.all.len() {
            self.think(world, client);
        }
    }

    /// Starts no more operations. Those in flight still end or time out.
    pub(super) const fn stop(&mut self) {
        self.are_enabled = false;
    }

    pub(super) const fn due(&self) -> u64 {
        self.timers.due()
    }

    pub(super) fn step(&mut self, cluster: &mut Cluster<'_>) {
        match self.timers.pop() {
            Some(Timer::Act(client)) => self.act(cluster, client),
            Some(Timer::Timeout(token)) => self.ended(&mut cluster.world, token, None, None),
            None => {}
        }
    }

    fn think(&mut self, world: &mut World<'_>, client: usize) {
        self.timers.push(world.after_about(world.plan.think_mean), Timer::Act(client));
    }

    fn act(&mut self, cluster: &mut Cluster<'_>, client: usize) {
        if !self.are_enabled || self.all[client].waits_for.is_some() {
            return;
        }
        if let Some(until) = self.lull(&mut cluster.world) {
            return self.timers.push(until, Timer::Act(client));
        }
        let node = self.all[client].hint.take().unwrap_or_else(|| cluster.any_node());
        let group = cluster.any_group();
        if cluster.nodes[node].instance(group).is_none() {
            return self.think(&mut cluster.world, client);
        }
        if let Some(command) = self.duty(cluster, node, group) {
            cluster.request(node, group, Request::Write(command));
        }
        if cluster.world.has(Fault::Overload) && cluster.world.random.chance(50) {
            cluster.world.expose(Exposure::Burst { group });
            for _ in 0..cluster.world.random.between(10, 100) {
                let group = cluster.any_group();
                cluster.propose(node, group);
            }
        }
        let client = &mut self.all[client];
        let unique = cluster.unique();
        let request = if cluster.world.random.chance(cluster.world.plan.reads_permille) {
            match cluster.world.random.below(20) {
                0..3 => Request::StaleRead,
                3..6 if cluster.world.has(Fault::Oddities) => Request::BoundedRead(
                    cluster.world.random.pick(&[1, 2, 8]) * cluster.world.plan.election() / 2,
                ),
                _ => Request::Read,
            }
        } else if let Some(script) = client.scripts.get_mut(group) {
            Request::Write(script.command(&mut cluster.world.random, unique))
        } else {
            Request::Write(cluster.command())
        };
        let written = matches!(request, Request::Write(_)).then_some(group);
        // Some clients move on without cancelling their operation.
        let timeout =
            if cluster.world.random.chance(100) { NO_TIMEOUT } else { cluster.world.plan.client_timeout };
        if let Some(token) = cluster.request_within(timeout, node, group, request) {
            client.waits_for = Some((token, written));
            self.timers.push(cluster.world.now + cluster.world.plan.client_timeout, Timer::Timeout(token));
        }
    }

    fn duty(&mut self, cluster: &mut Cluster<'_>, node: usize, group: usize) -> Option<Bytes> {
        let duties = self.duties[group].as_mut()?;
        let unique = cluster.unique();
        let instance = cluster.nodes[node].instance_mut(group)?;
        let leader = instance.status().leader.filter(|ballot| index_of(ballot.node) == node)?;
        duties.next(leader, instance.machine()?, &mut cluster.world.random, unique)
    }

    /// Occasionally makes all clients nearly idle for a while. Returns until when this one stays idle.
    fn lull(&mut self, world: &mut World<'_>) -> Option<u64> {
        if !world.has(Fault::Lull) {
            return None;
        }
        if world.now >= self.lull_until && world.random.chance(6) {
            self.lull_until = world.now + world.random.between(1, 6) * world.plan.election();
        }
        if world.now >= self.lull_until || world.random.chance(100) {
            return None;
        }
        Some(world.random.below(2 * (self.lull_until - world.now)) + world.after_about(world.plan.think_mean))
    }

    /// Lets the client that was waiting for an operation continue.
    pub(super) fn ended(
        &mut self,
        world: &mut World<'_>,
        token: Token,
        reply: Option<&Bytes>,
        leader: Option<NodeId>,
    ) {
        let is_waiting = |client: &Client| client.waits_for.is_some_and(|(awaited, _)| awaited == token);
        let Some(number) = self.all.iter().position(is_waiting) else { return };
        let client = &mut self.all[number];
        let written = client.waits_for.take().and_then(|(_, group)| group);
        if let Some(script) = written.and_then(|group| client.scripts.get_mut(group)) {
            script.ended(&mut world.random, reply);
        }
        client.hint = leader.map(index_of);
        self.think(world, number);
    }
}

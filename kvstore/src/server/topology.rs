//! Which node leads which hash slots, as Redis Cluster would say it.
//!
//! In a cluster a node that leads a slot's group is what Redis Cluster calls its master; the group's other members are its
//! replicas. So a node may lead some slots and have a copy of others, which Redis has no word for: a node that leads anything
//! is a master and nobody's replica.
//!
//! Nodes that serve all keys are one Redis server to ordinary clients. To those that ask for a cluster all the same they
//! are one with a single master, so that whatever is asked of every master is answered once.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use bytes::BytesMut;
use paxos::NodeId;

use super::{ClusterMode, Route, Session, Shared, availability, sentinel::Port, view::members};
use crate::{machine::NodeAddresses, net::ListenerKind as Door, resp::write, shards::HASH_SLOTS};

/// What a server says that is no part of a cluster.
pub(super) const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";

/// Libraries that look at a node's role only to verify what a Sentinel has told them.
const CHECK_ROLE_ONLY_WITH_SENTINEL: [&str; 1] = ["ioredis"];

/// A node's role in Redis' replication.
#[derive(Debug)]
pub(super) enum Role {
    Master,
    /// With the address of its master, if it names one.
    Replica(Option<NodeAddresses>),
}

impl Role {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Replica(_) => "slave",
        }
    }
}

/// Hash slots that follow each other and belong to the same nodes.
#[derive(Debug, PartialEq, Eq)]
struct SlotRange {
    first: u16,
    last: u16,
    /// Whom clients are sent to with commands.
    master: NodeId,
    replicas: Vec<NodeId>,
}

/// What this node knows of where the slots are. Slots of which nobody is known to be the master are in no range.
#[derive(Debug, Default)]
pub(super) struct Topology {
    ranges: Vec<SlotRange>,
    pub(super) addresses: BTreeMap<NodeId, NodeAddresses>,
    pub(super) silent: BTreeSet<NodeId>,
}

/// A node's name: as long as Redis Cluster's.
pub(super) fn id(node: NodeId) -> String {
    format!("{:040x}", node.0)
}

impl Shared {
    /// Whether this node is one of a Redis Cluster to all clients, each leader with the slots that it leads.
    pub(super) fn is_cluster(&self) -> bool {
        match self.options.cluster_mode {
            ClusterMode::Yes => true,
            ClusterMode::No => false,
            ClusterMode::Auto => self.settings.route == Route::Redirect,
        }
    }

    /// Whether clients that ask for a cluster are told of one.
    pub(super) fn answers_cluster(&self) -> bool {
        self.options.cluster_mode != ClusterMode::No
    }

    /// Whether each group's leader is the master of its slots, as opposed to one master for all slots.
    pub(super) fn has_master_per_group(&self) -> bool {
        self.is_cluster() || self.settings.route == Route::Redirect
    }

    /// The role that this node reports to a client.
    ///
    /// A follower forwards writes, so by default it reports `master`: some clients that are given one address
    /// refuse to write to a replica. Where clients discover the master, it reports the role under which
    /// `CLUSTER` and `SENTINEL` list it.
    pub(super) fn role(&self, session: &Session) -> Role {
        let by_leader = self.has_master_per_group();
        let is_discovered = by_leader
            || self.sentinel_address.get().is_some()
            || session.uses_library(&CHECK_ROLE_ONLY_WITH_SENTINEL);
        if !is_discovered && self.availability.is_serving() {
            return Role::Master;
        }
        let (own, topology) = (self.settings.node, self.advertised_topology(by_leader, session.door));
        if topology.masters().contains(&own) {
            return Role::Master;
        }
        Role::Replica(topology.master_of(own).and_then(|master| topology.addresses.get(&master).cloned()))
    }

    /// The `redis_mode` that this node reports to a client.
    pub(super) fn mode(&self, session: &Session) -> &'static str {
        match session.port {
            Port::Sentinel => "sentinel",
            Port::Data if self.is_cluster() => "cluster",
            Port::Data => "standalone",
        }
    }

    /// The groups whose keys this node tells of when it is asked for all: in a cluster those whose master it is, or the node that
    /// it follows.
    pub(super) fn told_groups(&self, door: Door) -> Vec<usize> {
        let all = 0..self.groups.len();
        if !self.is_cluster() {
            return all.collect();
        }
        let (own, topology) = (self.settings.node, self.topology(true, door));
        let master = if topology.masters().contains(&own) { Some(own) } else { topology.master_of(own) };
        all.filter(|group| master.is_some() && topology.master_at(self.shards.slots(*group).start) == master)
            .collect()
    }

    /// The [topology](Self::topology) for clients that look for a master. An unavailable node names none: its
    /// view is stale.
    pub(super) fn advertised_topology(&self, by_leader: bool, door: Door) -> Topology {
        let mut topology = self.topology(by_leader, door);
        if !self.availability.is_serving() {
            topology.ranges.clear();
        }
        topology
    }

    /// Why this node names no master, if it does not.
    pub(super) fn why_no_master(&self) -> &'static str {
        availability::reason(self.availability.get()).unwrap_or("no leader has been elected yet: try again")
    }

    /// Where the slots are for clients that come through such a door: with their leaders, or all of them with the leader of
    /// the first group.
    fn topology(&self, by_leader: bool, door: Door) -> Topology {
        let mut topology = Topology { silent: self.silent_nodes(), ..Topology::default() };
        topology.addresses.insert(self.settings.node, self.own_addresses(door));
        for (index, group) in self.groups.iter().enumerate().take(if by_leader { usize::MAX } else { 1 }) {
            let members: Vec<NodeId> = members(group).collect();
            for node in &members {
                if !topology.addresses.contains_key(node)
                    && let Some(addresses) = self.reached(*node, door)
                {
                    topology.addresses.insert(*node, addresses);
                }
            }
            let is_known = |node: &NodeId| members.contains(node) && topology.addresses.contains_key(node);
            // A leader that these clients do not reach, or that has not said yet where, is reached through this node.
            let led_through = self.leader(index).map(|_| self.settings.node);
            let Some(master) = self.last_leader(index).filter(is_known).or(led_through) else {
                continue;
            };
            let replicas = members.iter().copied().filter(|node| *node != master && is_known(node)).collect();
            let slots = if by_leader { self.shards.slots(index) } else { 0..HASH_SLOTS };
            topology.add(SlotRange { first: slots.start, last: slots.end - 1, master, replicas });
        }
        topology.settle_roles();
        topology
    }

    pub(super) fn cluster_info(&self, topology: &Topology) -> String {
        let assigned: u16 = topology.ranges.iter().map(|range| range.last - range.first + 1).sum();
        let led = (0..self.groups.len()).filter(|group| self.leader(*group).is_some());
        let led: u16 = led.map(|group| self.shards.slots(group).len() as u16).sum();
        let state = if led == HASH_SLOTS && assigned == HASH_SLOTS { "ok" } else { "fail" };
        let epoch = self.leader(0).map_or(0, |ballot| ballot.round);
        let mut text = String::new();
        for (fact, value) in [
            ("cluster_state", state.to_owned()),
            ("cluster_slots_assigned", assigned.to_string()),
            ("cluster_slots_ok", led.min(assigned).to_string()),
            ("cluster_slots_pfail", "0".to_owned()),
            ("cluster_slots_fail", assigned.saturating_sub(led).to_string()),
            ("cluster_known_nodes", topology.addresses.len().to_string()),
            ("cluster_size", topology.masters().len().to_string()),
            ("cluster_current_epoch", epoch.to_string()),
            ("cluster_my_epoch", epoch.to_string()),
        ] {
            let _ = write!(text, "{fact}:{value}\r\n");
        }
        text
    }
}

impl Topology {
    /// Adds the next slots, to the range before them if they belong to the same nodes.
    fn add(&mut self, range: SlotRange) {
        match self.ranges.last_mut() {
            Some(last)
                if last.last + 1 == range.first
                    && last.master == range.master
                    && last.replicas == range.replicas =>
            {
                last.last = range.last;
            }
            _ => self.ranges.push(range),
        }
    }

    /// Clients believe what they are told last of a node: who is a master somewhere must not be called a replica.
    fn settle_roles(&mut self) {
        let masters = self.masters();
        for range in &mut self.ranges {
            range.replicas.retain(|node| !masters.contains(node));
        }
    }

    pub(super) fn masters(&self) -> BTreeSet<NodeId> {
        self.ranges.iter().map(|range| range.master).collect()
    }

    fn master_at(&self, slot: u16) -> Option<NodeId> {
        self.nodes_at(slot).map(|(master, _)| master)
    }

    /// The master and the replicas of a slot.
    pub(super) fn nodes_at(&self, slot: u16) -> Option<(NodeId, &[NodeId])> {
        let range = self.ranges.iter().find(|range| (range.first..=range.last).contains(&slot))?;
        Some((range.master, &range.replicas))
    }

    fn led_by(&self, node: NodeId) -> impl Iterator<Item = &SlotRange> {
        self.ranges.iter().filter(move |range| range.master == node)
    }

    /// The master whom a node that leads nothing is said to follow.
    pub(super) fn master_of(&self, node: NodeId) -> Option<NodeId> {
        if self.led_by(node).next().is_some() {
            return None;
        }
        let range = self.ranges.iter().find(|range| range.replicas.contains(&node));
        range.map(|range| range.master)
    }

    fn address(&self, node: NodeId) -> (&str, &str) {
        self.addresses.get(&node).map_or(NodeAddresses::UNKNOWN, NodeAddresses::host_and_port)
    }

    /// Name, address, flags, whom it follows, pings, epoch, link, slots.
    pub(super) fn line(&self, node: NodeId, own: NodeId) -> String {
        let myself = if node == own { "myself," } else { "" };
        let (kind, follows) = match self.master_of(node) {
            Some(master) => ("slave", id(master)),
            None if self.ranges.is_empty() => ("slave", "-".to_owned()),
            None => ("master", "-".to_owned()),
        };
        let (fail, link) =
            if self.silent.contains(&node) { (",fail", "disconnected") } else { ("", "connected") };
        let (host, port) = self.address(node);
        let mut line = format!("{} {host}:{port}@0 {myself}{kind}{fail} {follows} 0 0 0 {link}", id(node));
        for SlotRange { first, last, .. } in self.led_by(node) {
            let _ = if first == last { write!(line, " {first}") } else { write!(line, " {first}-{last}") };
        }
        line
    }

    /// For each range of slots: first, last, and the nodes that have it, the master first. Replicas that are not heard are
    /// left out: nobody should read from them.
    pub(super) fn slots(&self, reply: &mut BytesMut) {
        write::array(reply, self.ranges.len());
        for range in &self.ranges {
            let replicas = range.replicas.iter().filter(|node| !self.silent.contains(node));
            let nodes: Vec<NodeId> = [&range.master].into_iter().chain(replicas).copied().collect();
            write::array(reply, 2 + nodes.len());
            write::integer(reply, i64::from(range.first));
            write::integer(reply, i64::from(range.last));
            for node in nodes {
                let (host, port) = self.address(node);
                write::array(reply, 4);
                write::bulk(reply, host.as_bytes());
                write::integer(reply, port.parse().unwrap_or(0));
                write::bulk(reply, id(node).as_bytes());
                write::array(reply, 0);
            }
        }
    }

    /// For each master: its slots, itself and whoever has any of them too.
    pub(super) fn shards(&self, reply: &mut BytesMut) {
        let masters = self.masters();
        write::array(reply, masters.len());
        for master in masters {
            let ranges: Vec<&SlotRange> = self.led_by(master).collect();
            let replicas: BTreeSet<NodeId> = ranges.iter().flat_map(|range| range.replicas.clone()).collect();
            write::map(reply, 2);
            write::bulk(reply, b"slots");
            write::array(reply, 2 * ranges.len());
            for range in ranges {
                write::integer(reply, i64::from(range.first));
                write::integer(reply, i64::from(range.last));
            }
            write::bulk(reply, b"nodes");
            write::array(reply, 1 + replicas.len());
            for (node, role) in
                [(master, "master")].into_iter().chain(replicas.into_iter().map(|node| (node, "replica")))
            {
                let (host, port) = self.address(node);
                let health = if self.silent.contains(&node) { "failed" } else { "online" };
                write::map(reply, 7);
                write::bulk(reply, b"id");
                write::bulk(reply, id(node).as_bytes());
                write::bulk(reply, b"port");
                write::integer(reply, port.parse().unwrap_or(0));
                for (fact, value) in [("ip", host), ("endpoint", host), ("role", role)] {
                    write::bulk(reply, fact.as_bytes());
                    write::bulk(reply, value.as_bytes());
                }
                write::bulk(reply, b"replication-offset");
                write::integer(reply, 0);
                write::bulk(reply, b"health");
                write::bulk(reply, health.as_bytes());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_that_belong_to_the_same_nodes_are_one_range() {
        let mut topology = Topology::default();
        let range = |first, last, master| SlotRange {
            first,
            last,
            master: NodeId(master),
            replicas: vec![NodeId(3 - master)],
        };
        for next in [range(0, 9, 1), range(10, 19, 1), range(20, 29, 2), range(30, 39, 1)] {
            topology.add(next);
        }
        assert_eq!(topology.ranges, [range(0, 19, 1), range(20, 29, 2), range(30, 39, 1)]);
        assert_eq!(topology.master_of(NodeId(2)), None);
    }

    #[test]
    fn who_is_a_master_is_nobody_s_replica() {
        let range = |first, master, replicas: [u64; 2]| SlotRange {
            first,
            last: first + 9,
            master: NodeId(master),
            replicas: replicas.map(NodeId).to_vec(),
        };
        let mut topology = Topology::default();
        topology.add(range(0, 1, [2, 3]));
        topology.add(range(10, 2, [1, 3]));
        topology.settle_roles();
        assert!(topology.ranges.iter().all(|range| range.replicas == [NodeId(3)]), "{topology:?}");
        assert_eq!([1, 2, 3].map(|node| topology.master_of(NodeId(node))), [None, None, Some(NodeId(1))]);
    }

    #[test]
    fn a_silent_replica_is_called_so_and_not_offered() {
        let addresses = |port: u16| NodeAddresses { resp: format!("[::1]:{port}"), http: String::new() };
        let mut topology = Topology {
            addresses: (1..=3).map(|node| (NodeId(node), addresses(node as u16))).collect(),
            silent: BTreeSet::from([NodeId(3)]),
            ..Topology::default()
        };
        topology.add(SlotRange {
            first: 0,
            last: 9,
            master: NodeId(1),
            replicas: vec![NodeId(2), NodeId(3)],
        });
        let told = |tell: fn(&Topology, &mut BytesMut)| {
            let mut reply = BytesMut::new();
            tell(&topology, &mut reply);
            String::from_utf8(reply.to_vec()).unwrap()
        };
        let slots = told(Topology::slots);
        assert!(slots.starts_with("*1\r\n*4\r\n:0\r\n:9\r\n*4\r\n$3\r\n::1\r\n:1\r\n"), "{slots}");
        assert!(!slots.contains(":3\r\n$40"), "{slots}");
        let shards = told(Topology::shards);
        assert_eq!((shards.matches("online").count(), shards.matches("failed").count()), (2, 1), "{shards}");
        let line = |node| topology.line(NodeId(node), NodeId(1));
        assert!(line(1).ends_with(" ::1:1@0 myself,master - 0 0 0 connected 0-9"), "{}", line(1));
        assert!(line(3).ends_with(&format!(" ::1:3@0 slave,fail {} 0 0 0 disconnected", id(NodeId(1)))));
    }
}

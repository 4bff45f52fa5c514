//! The assignment of hash slots to nodes, in Redis Cluster's terms.
//!
//! The leader of a slot's group is its master, and the other members are its replicas. A node can lead one
//! group and follow another, which Redis cannot express: a node that leads any group is a master, and never a
//! replica.
//!
//! With `--route forward`, cluster clients are shown a single master, so that a command which they send to
//! every master is executed once.

use std::collections::BTreeSet;

use kvstore_engine::NodeAddresses;
use paxos::{NodeId, internal::SmallMap};

/// Consecutive hash slots with the same nodes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SlotRange {
    pub(crate) first: u16,
    pub(crate) last: u16,
    pub(crate) master: NodeId,
    pub(crate) replicas: Vec<NodeId>,
}

#[derive(Debug, Default)]
pub(crate) struct Topology {
    /// In slot order. Slots without a known master are in no range.
    pub(crate) ranges: Vec<SlotRange>,
    pub(crate) addresses: SmallMap<NodeId, NodeAddresses>,
    pub(crate) down: BTreeSet<NodeId>,
}

impl Topology {
    /// Appends a range, merging it with the previous one if possible.
    pub(crate) fn push(&mut self, range: SlotRange) {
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

    /// Removes masters from all replica lists, because clients keep the last role that they read for a node.
    pub(crate) fn settle_roles(&mut self) {
        let masters = self.masters();
        for range in &mut self.ranges {
            range.replicas.retain(|node| !masters.contains(node));
        }
    }

    pub(crate) fn masters(&self) -> BTreeSet<NodeId> {
        self.ranges.iter().map(|range| range.master).collect()
    }

    pub(crate) fn range_at(&self, slot: u16) -> Option<&SlotRange> {
        self.ranges.iter().find(|range| (range.first..=range.last).contains(&slot))
    }

    pub(crate) fn ranges_of(&self, master: NodeId) -> impl Iterator<Item = &SlotRange> {
        self.ranges.iter().filter(move |range| range.master == master)
    }

    /// The master of a replica; `None` for a master.
    pub(crate) fn master_of(&self, node: NodeId) -> Option<NodeId> {
        let range = self.ranges.iter().find(|range| range.replicas.contains(&node));
        range.map(|range| range.master)
    }

    pub(crate) fn host_and_port(&self, node: NodeId) -> (&str, &str) {
        self.addresses.get(&node).map_or(NodeAddresses::UNKNOWN, NodeAddresses::host_and_port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u16, last: u16, master: u64) -> SlotRange {
        let replicas = (1..=3).filter(|node| *node != master).map(NodeId).collect();
        SlotRange { first, last, master: NodeId(master), replicas }
    }

    #[test]
    fn adjacent_ranges_of_the_same_nodes_are_merged() {
        let mut topology = Topology::default();
        for next in [range(0, 9, 1), range(10, 19, 1), range(20, 29, 2), range(30, 39, 1)] {
            topology.push(next);
        }
        assert_eq!(topology.ranges, [range(0, 19, 1), range(20, 29, 2), range(30, 39, 1)]);
    }

    #[test]
    fn a_master_is_never_listed_as_a_replica() {
        let mut topology = Topology { ranges: vec![range(0, 9, 1), range(10, 19, 2)], ..Topology::default() };
        topology.settle_roles();
        assert!(topology.ranges.iter().all(|range| range.replicas == [NodeId(3)]), "{topology:?}");
        assert_eq!([1, 2, 3].map(|node| topology.master_of(NodeId(node))), [None, None, Some(NodeId(1))]);
    }
}

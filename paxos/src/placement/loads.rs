//! How much each node holds, and whether a move improves the balance.
//!
//! The imbalance is the sum, over all nodes, of the squared number of replicas and their weighted squared size, where a
//! group of the mean size counts as one. A move must lower it by more than the usual fluctuation of the sizes could, so
//! balancing ends, and does not start again by itself.
//!
//! The weight is four. Sizes are in units of the mean group, or of 16 MiB if that is more, and a group within a
//! quarter of a unit of the mean counts as exactly one. Such groups are therefore balanced by count alone. The
//! fluctuation is taken to be a sixteenth.

use super::map::{GroupEntry, Map};
use crate::{support::SmallMap, types::NodeId};

/// The relative size of an ordinary group.
const UNIT: i64 = 64;
/// A group counts as ordinary within this distance of the mean, and has its real size from twice this distance on.
const TOLERANCE: i64 = UNIT / 4;
/// Sizes outweigh counts, so that a large group can move although the counts get worse until a small one moves back.
const SIZE_WEIGHT: i64 = 4;
/// Sizes are compared with at least this, because differences of a few megabytes are not worth a move.
const MIN_SCALE_BYTES: i128 = 16 << 20;

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    replicas: i64,
    /// The sum of their relative sizes.
    size: i64,
    /// The part of that which can fluctuate, because the groups are not ordinary.
    irregular: i64,
    bytes: i128,
}

pub(super) struct Loads {
    nodes: SmallMap<NodeId, Load>,
    mean_bytes: i128,
}

impl Loads {
    /// Counts the voters in `map`.
    pub(super) fn of(map: &Map) -> Self {
        let total: i128 = map.groups.values().map(|entry| i128::from(entry.bytes)).sum();
        let mut loads = Self { nodes: SmallMap::new(), mean_bytes: total / map.groups.len().max(1) as i128 };
        for entry in map.groups.values() {
            entry.voters.iter().for_each(|node| loads.add(*node, entry, 1));
        }
        loads
    }

    /// The relative size of a group.
    pub(super) fn size(&self, entry: &GroupEntry) -> i64 {
        let scale = self.mean_bytes.max(MIN_SCALE_BYTES);
        // No group exceeds the mean by more than the number of groups.
        let difference = ((i128::from(entry.bytes) - self.mean_bytes) * i128::from(UNIT) / scale) as i64;
        UNIT + difference.signum() * (2 * (difference.abs() - TOLERANCE)).clamp(0, difference.abs())
    }

    /// Adds `count` replicas, which may be negative.
    pub(super) fn add(&mut self, node: NodeId, entry: &GroupEntry, count: i64) {
        let size = self.size(entry);
        let load = self.nodes.entry(node).or_default();
        load.replicas += count;
        load.size += count * size;
        load.irregular += if size == UNIT { 0 } else { count * size };
        load.bytes += i128::from(count) * i128::from(entry.bytes);
    }

    fn get(&self, node: NodeId) -> Load {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    /// Orders the nodes by their number of replicas and their size together.
    pub(super) fn total(&self, node: NodeId) -> i64 {
        let Load { replicas, size, .. } = self.get(node);
        replicas * UNIT + SIZE_WEIGHT * size
    }

    pub(super) fn is_improved(&self, entry: &GroupEntry, from: NodeId, to: NodeId) -> bool {
        let size = self.size(entry);
        let from = self.get(from);
        let to = self.get(to);
        let fluctuation = (from.irregular + to.irregular) / 16;
        let by_count = (from.replicas - to.replicas - 1) * UNIT * UNIT;
        by_count + SIZE_WEIGHT * size * (from.size - to.size - size - fluctuation) >= UNIT * UNIT / 2
    }

    /// Whether less than a ninth of the node's capacity is free.
    pub(super) fn is_nearly_full(&self, node: NodeId, free_bytes: u64) -> bool {
        8 * i128::from(free_bytes) < self.get(node).bytes
    }

    /// Whether a fifth of the node's capacity stays free with one more replica. It is then far from nearly full.
    pub(super) fn has_headroom(&self, node: NodeId, free_bytes: u64, entry: &GroupEntry) -> bool {
        let added = i128::from(entry.bytes);
        4 * (i128::from(free_bytes) - added) >= self.get(node).bytes + added
    }
}

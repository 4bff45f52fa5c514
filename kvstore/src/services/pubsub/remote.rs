//! The number of subscribers that the other nodes have for each channel and pattern.

use std::{
    collections::HashMap,
    sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

use bytes::Bytes;
use paxos::{NodeId, internal::SmallMap};

use super::pattern::matches;
use crate::{
    resp::{Args, number},
    services::clients::SubscriptionKind as Kind,
};

/// Indexed by [`Kind`].
type Counts = [HashMap<Bytes, u64>; 3];

#[derive(Debug, Default)]
pub(crate) struct RemoteSubscribers(RwLock<SmallMap<NodeId, Counts>>);

impl RemoteSubscribers {
    /// Applies an update from a node: `reset|change (kind name count)*`. Returns false for a `change` if
    /// this node has no counts from the sender, which must then start again with a `reset`.
    pub(crate) fn update(&self, from: NodeId, update: Args<'_>) -> bool {
        let mut nodes = self.write();
        if update.get(0) == b"reset" {
            nodes.insert(from, Counts::default());
        }
        let Some(counts) = nodes.get_mut(&from) else { return false };
        for at in (1..update.len()).step_by(3) {
            let kind = Kind::ALL.into_iter().find(|kind| kind.prefix().as_bytes() == update.get(at));
            let Some(counts) = kind.map(|kind| &mut counts[kind as usize]) else { continue };
            match number::integer(update.get(at + 2)).and_then(|count| u32::try_from(count).ok()) {
                Some(count @ 1..) => counts.insert(Bytes::copy_from_slice(update.get(at + 1)), count.into()),
                _ => counts.remove(update.get(at + 1)),
            };
        }
        true
    }

    pub(super) fn retain_nodes(&self, is_reachable: impl Fn(NodeId) -> bool) {
        self.write().retain(|node, _| is_reachable(*node));
    }

    pub(super) fn count(&self, kind: Kind, name: &[u8]) -> u64 {
        self.read().values().filter_map(|counts| counts[kind as usize].get(name)).sum()
    }

    /// The number of subscriptions that a message matches.
    pub(super) fn recipients(&self, is_sharded: bool, channel: &[u8]) -> u64 {
        if is_sharded {
            return self.count(Kind::Shard, channel);
        }
        let of_node = |counts: &Counts| {
            let patterns =
                counts[Kind::Pattern as usize].iter().filter(|(pattern, _)| matches(pattern, channel));
            patterns.map(|(_, count)| count).chain(counts[Kind::Channel as usize].get(channel)).sum::<u64>()
        };
        self.read().values().map(of_node).sum()
    }

    /// The most names that any one node has subscribers for.
    pub(super) fn max_name_count(&self, kind: Kind) -> usize {
        self.read().values().map(|counts| counts[kind as usize].len()).max().unwrap_or(0)
    }

    /// The subscribed channels or patterns. One that has subscribers on several nodes appears several times.
    pub(super) fn names(&self, kind: Kind) -> Vec<Bytes> {
        self.read().values().flat_map(|counts| counts[kind as usize].keys()).cloned().collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, SmallMap<NodeId, Counts>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, SmallMap<NodeId, Counts>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

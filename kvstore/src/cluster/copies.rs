//! Whether other nodes have the data that this node is about to discard.
//!
//! Being a member is not enough: a node that is joining, repairing or far behind may be waiting for a
//! snapshot from this one. Only a node's own answer counts, so a release that cannot be asked has no copy.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use bytes::BytesMut;
use paxos::{NodeId, Slot, internal::tasks::join_all, node::GroupStatus};

use super::{
    calls::{Callee, Calls},
    replica::Replica,
    replicas::Replicas,
};
use crate::resp::write;

/// The reply has one integer per group: the slot that the node's copy has reached, or 0 if it has none.
pub(crate) const COPIES_REQUEST: &[u8] = b"copies";

#[derive(Debug, Default)]
pub(crate) struct Copies {
    is_withdrawn: AtomicBool,
}

impl Copies {
    /// Stops offering this node's copies, and returns whether each of `replicas` has one on another live member. The
    /// order matters: two damaged nodes must not rely on each other.
    pub(crate) async fn withdraw(&self, replicas: &[Arc<Replica>], calls: &Calls) -> bool {
        self.is_withdrawn.store(true, Relaxed);
        let ask = |Callee { node, .. }| async move {
            let reply = calls.call(node, &[COPIES_REQUEST]).await;
            (node, decode(&reply.unwrap_or_default()))
        };
        let copies = join_all(calls.callees().into_iter().map(ask)).await;
        let statuses = join_all(replicas.iter().map(|replica| replica.status())).await;
        replicas.iter().map(|replica| replica.index).zip(&statuses).all(
            |(group, GroupStatus { replica, .. })| {
                let mut members = replica.membership.members.iter();
                members.any(|member| can_replace(&copies, member.node, group, replica.trimmed))
            },
        )
    }

    /// Answers [`COPIES_REQUEST`].
    pub(crate) async fn report(&self, replicas: &Replicas, reply: &mut BytesMut) {
        let local = replicas.local();
        let mut slots = vec![0; replicas.groups()];
        let statuses = join_all(local.iter().map(|replica| replica.status())).await;
        // A failed read is recorded before the repair withdraws the copies.
        let is_damaged = |replica: &Arc<Replica>| {
            replica.value_cache.get().is_some_and(|cache| cache.damage(replica.id().0).is_some())
        };
        let is_offered = !self.is_withdrawn.load(Relaxed) && !local.iter().any(is_damaged);
        for (replica, status) in local.iter().zip(statuses) {
            if is_offered
                && status.condition.serves()
                && !status.replica.lacks_snapshot
                && !status.replica.withholds_state
            {
                slots[replica.index] = status.applied.0;
            }
        }
        write::array(reply, slots.len());
        slots.into_iter().for_each(|slot| write::count(reply, slot));
    }
}

/// Empty for an error reply.
fn decode(reply: &[u8]) -> Vec<Slot> {
    let slot = |line: &str| line.strip_prefix(':')?.parse().ok().map(Slot);
    String::from_utf8_lossy(reply).lines().skip(1).map_while(slot).collect()
}

/// Whether `node` can send a snapshot from which a log that is trimmed up to `trimmed` continues.
fn can_replace(copies: &[(NodeId, Vec<Slot>)], node: NodeId, group: usize, trimmed: Slot) -> bool {
    let copy = copies.iter().find(|(owner, _)| *owner == node).and_then(|(_, slots)| slots.get(group));
    copy.is_some_and(|slot| *slot >= trimmed.max(Slot(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_must_reach_the_trimmed_part_of_the_log() {
        let copies = [(NodeId(2), decode(b"*2\r\n:10\r\n:0\r\n")), (NodeId(3), decode(b"-ERR unknown\r\n"))];
        let can = |node, group, trimmed| can_replace(&copies, NodeId(node), group, Slot(trimmed));
        assert!(can(2, 0, 0) && can(2, 0, 10));
        assert!(!can(2, 0, 11) && !can(2, 1, 0) && !can(2, 2, 0) && !can(3, 0, 0) && !can(4, 0, 0));
    }
}

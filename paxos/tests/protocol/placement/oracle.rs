//! The invariants of placement, checked from outside the nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use paxos::{GroupId, Membership, NodeId, Slot};

#[derive(Clone, Default)]
pub(super) struct Oracle(Arc<Mutex<State>>);

#[derive(Default)]
pub(super) struct State {
    pub(super) groups: BTreeMap<GroupId, History>,
    pub(super) violations: Vec<String>,
    /// The largest number of voters that the policy has asked for.
    pub(super) max_voters: usize,
    /// How many replicas were opened on a node that had none.
    pub(super) copies: usize,
    /// The longest time between two acknowledged writes of a group.
    pub(super) longest_pause: Duration,
}

#[derive(Default)]
pub(super) struct History {
    /// The commands, in the order in which the first replica applied them.
    pub(super) commands: Vec<u64>,
    pub(super) acknowledged: u64,
    /// The size that its leader reports, if not the usual one.
    pub(super) bytes: Option<u64>,
    memberships: BTreeMap<u64, Membership>,
    /// The highest slot that each node has ever synced.
    synced: BTreeMap<NodeId, Slot>,
    pub(super) replicas: BTreeSet<NodeId>,
    has_deleted: BTreeSet<NodeId>,
}

impl Oracle {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(super) fn require(&self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.lock().violations.push(violation());
        }
    }

    pub(super) fn with<T>(&self, group: GroupId, use_history: impl FnOnce(&mut History) -> T) -> T {
        use_history(self.lock().groups.entry(group).or_default())
    }

    pub(super) fn applied(&self, group: GroupId, index: usize, command: u64) {
        let first = self.with(group, |history| {
            if index == history.commands.len() {
                history.commands.push(command);
            }
            history.commands[index]
        });
        self.require(first == command, || format!("group {group} has two commands at position {index}"));
    }

    pub(super) fn enacted(&self, group: GroupId, membership: Membership) {
        let voters = membership.voters().count();
        let max = self.lock().max_voters;
        self.require(voters <= max, || format!("group {group} has {voters} voters"));
        self.with(group, |history| history.memberships.insert(membership.version, membership));
    }

    pub(super) fn synced(&self, group: GroupId, node: NodeId, slot: Slot) {
        self.with(group, |history| {
            history.synced.entry(node).and_modify(|it| *it = slot.max(*it)).or_insert(slot).0
        });
    }

    /// Returns whether the node had no replica.
    pub(super) fn opened(&self, group: GroupId, node: NodeId, is_initial: bool) -> bool {
        let (is_new, has_deleted) =
            self.with(group, |history| (history.replicas.insert(node), history.has_deleted.contains(&node)));
        self.lock().copies += usize::from(is_new);
        self.require(!(is_initial && has_deleted), || format!("node {node} bootstraps group {group} again"));
        is_new
    }

    /// A node deletes its log, whose commit index is `chosen`.
    pub(super) fn deleting(&self, group: GroupId, node: NodeId, chosen: Slot) {
        let (is_voter, has_copies) = self.with(group, |history| {
            history.replicas.remove(&node);
            history.has_deleted.insert(node);
            let later =
                history.memberships.values().rev().take_while(|it| it.voters().all(|voter| voter != node));
            let later: Vec<_> = later.collect();
            let has_log =
                |voter: &paxos::Member| history.synced.get(&voter.node).is_some_and(|it| *it >= chosen);
            (later.is_empty(), later.iter().any(|membership| membership.is_quorum(has_log)))
        });
        self.require(!is_voter, || format!("node {node} deletes group {group} while it votes"));
        self.require(is_voter || has_copies, || {
            format!("node {node} deletes group {group} before a quorum has its log up to slot {chosen}")
        });
    }
}

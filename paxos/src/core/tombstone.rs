//! What a node keeps of a group that it has removed, and how that binds its next replica of the group.
//!
//! The node has forgotten its votes, but its disk has the same id, so some memberships still count it as a voter. The
//! next replica therefore keeps the old promise, and takes no part in phase 1 for any slot in which the old one may
//! have voted. It accepts and learns as usual, and is free once it knows those slots to be chosen.
//!
//! A group can also be created again with the same id. Forgotten votes do not bind in a group with another identity,
//! nor in a bootstrap for which *all* initial voters have empty logs. A deleted log without an identity could belong to any
//! group, so it binds until such a bootstrap, and is then dropped.
//!
//! The old group may survive on nodes that are not initial voters. A replica that has stopped being bound must never
//! return to it, so a new bootstrap *supersedes* the deleted logs, and `crate::cluster::identity` treats their groups as foreign.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Base, Replica, report::DurableState};
use crate::{
    planted::{self, Bug},
    support::SmallSet,
    types::{Ballot, GroupIdentity, NodeId, Slot},
};

/// How many bootstraps of one group id are remembered.
const MAX_LOGS: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Tombstone {
    promised: Ballot,
    /// The deleted logs, oldest first, and at most one per identity.
    logs: Vec<DeletedLog>,
    /// Whether a removed replica may have known of a skip. The next one must then ask its peers for the decisions.
    #[serde(default)]
    pub(crate) had_skips: bool,
    /// Whether a removal is unfinished. The log may then be left without its snapshots and skips.
    #[serde(default)]
    pub(crate) is_log_unusable: bool,
    /// Whether the present replica has found all its initial voters empty.
    #[serde(default)]
    is_superseded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct DeletedLog {
    identity: Option<u64>,
    last: Slot,
}

impl Tombstone {
    /// Records the deletion of a log that held `held`.
    pub(crate) fn add(&mut self, identity: Option<GroupIdentity>, held: DurableState) {
        self.promised = self.promised.max(held.promised);
        self.is_superseded = false;
        let identity = identity.map(|identity| identity.0);
        let last = self
            .logs
            .extract_if(.., |log| log.identity == identity)
            .map(|log| log.last)
            .fold(held.slot, Slot::max);
        if last > Slot::ZERO {
            self.logs.push(DeletedLog { identity, last });
        }
        self.logs.drain(..self.logs.len().saturating_sub(MAX_LOGS));
    }

    /// Records that the group's skips are about to be deleted.
    #[cfg(feature = "runtime")]
    pub(crate) const fn forget_skips(&mut self) {
        self.had_skips = true;
        self.is_log_unusable = true;
    }

    /// Prepares for a new bootstrap, which could not be distinguished from a log without an identity.
    pub(crate) fn drop_unidentified(&mut self) {
        self.logs.retain(|log| log.identity.is_some());
    }

    fn has_unidentified(&self) -> bool {
        self.logs.iter().any(|log| log.identity.is_none())
    }

    fn has_identified(&self) -> bool {
        self.logs.iter().any(|log| log.identity.is_some())
    }

    fn last(&self, matches: impl Fn(u64) -> bool) -> Slot {
        let logs = self.logs.iter().filter(|log| log.identity.is_none_or(&matches));
        logs.map(|log| log.last).max().unwrap_or_default()
    }
}

/// A replica's view of its predecessors.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Forgotten {
    tombstone: Tombstone,
    /// The initial members that have reported a log without any entry. One that merely knows of no chosen membership may
    /// hold an acknowledged write.
    empty_logs: SmallSet<NodeId>,
}

impl Replica {
    /// Binds this replica by what its node has deleted. Call this before the first [`step`](Self::step).
    pub(crate) fn inherit(&mut self, tombstone: Tombstone) {
        if planted::is(Bug::RemovalLeavesNoTombstone)
            || planted::is(Bug::RejoinWithoutFence)
            || planted::is(Bug::PlacementWithoutFence)
        {
            return;
        }
        if tombstone.promised > self.base.log.promised() {
            self.base.log.promise(tombstone.promised);
        }
        self.base.forgotten.tombstone = tombstone;
    }

    /// Returns the tombstone if it has changed. The driver must store it before any later write of this replica.
    pub(crate) fn revise_tombstone(&mut self) -> Option<Tombstone> {
        let base = &mut self.base;
        let drops = base.awaits_empty_logs() && base.is_new_bootstrap();
        let supersedes = base.supersedes_deleted_logs() && !base.forgotten.tombstone.is_superseded;
        let tombstone = &mut base.forgotten.tombstone;
        if drops {
            tombstone.drop_unidentified();
        }
        tombstone.is_superseded |= supersedes;
        (drops || supersedes).then(|| tombstone.clone())
    }

    /// Whether this replica belongs to a new bootstrap that has no identity yet, and follows a group that had one.
    pub(crate) fn supersedes_deleted_logs(&self) -> bool {
        self.base.supersedes_deleted_logs()
    }

    /// Whether this node has deleted a log of the group with this identity.
    pub(crate) fn has_deleted(&self, identity: GroupIdentity) -> bool {
        self.base.forgotten.tombstone.logs.iter().any(|log| log.identity == Some(identity.0))
    }

    /// Whether this replica does not know yet if it is returning to a group or belongs to a new one.
    pub(crate) fn awaits_identity(&self) -> bool {
        self.base.awaits_identity()
    }

    /// An upper bound on what this replica has promised and accepted.
    pub(crate) fn extent(&self) -> DurableState {
        let log = &self.base.log;
        log.holds().join(DurableState { slot: log.last().max(log.chosen()), promised: log.promised() })
    }

    /// Whether this replica takes no part in elections until it has caught up.
    #[cfg(feature = "testing")]
    pub(crate) fn abstains(&self) -> bool {
        self.base.has_forgotten_after(Slot::ZERO)
    }
}

impl Base {
    /// Whether this node may have forgotten a vote above `slot`, and does not know the outcome.
    pub(super) fn has_forgotten_after(&self, slot: Slot) -> bool {
        let may_be_this_group =
            |identity| self.group_identity().map_or_else(|| !self.is_new_bootstrap(), |own| own == identity);
        self.forgotten.tombstone.last(may_be_this_group) > slot.max(self.log.chosen())
    }

    /// What the deleted logs of this group held. A replica reports that as its own, so that its peers suspect no
    /// rollback, and an idle leader fills those slots.
    pub(super) fn forgotten_state(&self) -> DurableState {
        let tombstone = &self.forgotten.tombstone;
        DurableState {
            slot: tombstone.last(|identity| self.group_identity() == Some(identity)),
            promised: tombstone.promised,
        }
    }

    /// Whether the [forgotten state](Self::forgotten_state) is unknown until a peer has sent its membership.
    pub(super) fn awaits_identity(&self) -> bool {
        self.forgotten.tombstone.has_identified()
            && self.newest_membership().0 == Slot::ZERO
            && !self.is_new_bootstrap()
    }

    fn supersedes_deleted_logs(&self) -> bool {
        self.forgotten.tombstone.has_identified() && self.is_new_bootstrap()
    }

    pub(super) const fn has_deleted_log(&self) -> bool {
        !self.forgotten.tombstone.logs.is_empty()
    }

    pub(super) fn note_empty_peer(&mut self) {
        // The peer may soon be elected, after which no log is empty.
        if self.needs_empty_logs() {
            self.introduce_to_voters();
        }
    }

    pub(super) fn note_empty_log(&mut self, peer: NodeId) {
        if self.needs_empty_logs() && self.log.members().member(peer).is_some() {
            self.forgotten.empty_logs.insert(peer);
        }
    }

    /// Whether this replica does not know yet which of its deleted logs belong to its group.
    pub(super) fn needs_empty_logs(&self) -> bool {
        self.awaits_empty_logs() || self.awaits_identity()
    }

    fn awaits_empty_logs(&self) -> bool {
        self.forgotten.tombstone.has_unidentified() && self.log.last().max(self.log.known()) == Slot::ZERO
    }

    fn group_identity(&self) -> Option<u64> {
        self.newest_membership().1.identity().map(|identity| identity.0)
    }

    fn is_new_bootstrap(&self) -> bool {
        let (at, initial) = self.newest_membership();
        let is_empty = |voter| voter == self.identity.node || self.forgotten.empty_logs.contains(&voter);
        at == Slot::ZERO
            && initial.version > 0
            && (self.forgotten.tombstone.is_superseded || initial.voters().all(is_empty))
    }
}

//! Handles a state machine whose database was written from another log of the group.
//!
//! There are two cases. If this node has lost its log, a peer's snapshot should replace the database. If the
//! database is *foreign*, such as a backup of a history that this group never had, it must not be
//! overwritten. The peers' replies distinguish the two. A snapshot is accepted only if it is at or above the
//! database's slot. The database is declared foreign once so many voters' logs end below that slot that the
//! remaining voters cannot form a quorum.

use alloc::vec::Vec;

use crate::{
    core::{Base, Replica},
    support::SmallMap,
    types::{Member, NodeId, Slot, StorageId, Time},
};

/// How many election timeouts a replica keeps answering its peers after finding that its database is foreign.
/// They may hold copies of the same database, and need its replies to reach the same conclusion.
const LINGER_TIMEOUTS: u32 = 8;

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Distrust {
    /// The database's slot.
    pub(super) slot: Slot,
    /// The peers that have reported that their logs end below `slot`.
    behind: SmallMap<NodeId, StorageId>,
    foreign_at: Option<Time>,
    /// Set if the state comes from this log but is wrong: the peers that may replace it.
    donors: Option<Vec<NodeId>>,
}

#[cfg(feature = "runtime")]
impl Base {
    pub(crate) fn seek_replacement(&mut self, slot: Slot, donors: Vec<NodeId>) {
        // A database from another log keeps its own conditions.
        self.catch_up.distrust.get_or_insert(Distrust { slot, donors: Some(donors), ..Distrust::default() });
        // The donors must learn of that slot first.
        self.catch_up.fetching.restart_at(self.retry_at().plus(self.retry_interval()));
    }

    pub(crate) fn cancel_replacement(&mut self) {
        self.catch_up.distrust.take_if(|distrust| distrust.donors.is_some());
    }
}

impl Base {
    pub(super) fn may_fetch_from(&self, peer: NodeId) -> bool {
        self.catch_up
            .distrust
            .as_ref()
            .and_then(|it| it.donors.as_ref())
            .is_none_or(|donors| donors.contains(&peer))
    }

    pub(crate) const fn distrusts_state(&self) -> bool {
        self.catch_up.distrust.is_some()
    }

    /// Records that the log of `peer` ends below `slot`.
    pub(crate) fn note_peer_behind(&mut self, (peer, storage): (NodeId, StorageId), slot: Slot) {
        let Some(distrust) =
            self.catch_up.distrust.as_mut().filter(|it| it.slot == slot && it.donors.is_none())
        else {
            return;
        };
        distrust.behind.insert(peer, storage);
        let members = self.log.members();
        // A new disk says nothing about what its voter has accepted.
        let may_have_voted =
            |voter: &Member| distrust.behind.get(&voter.node).is_none_or(|disk| !voter.admits(*disk));
        if members.version > 0 && !members.is_quorum(may_have_voted) {
            let linger = self.config.election_timeout * LINGER_TIMEOUTS;
            // The verdict is final: the log may reach the slot later, but with different commands.
            if self.log.known() < slot {
                distrust.foreign_at.get_or_insert(self.now.plus(linger));
            }
        }
    }

    /// Whether the database has turned out to be foreign, so that no snapshot may replace it.
    pub(super) fn protects_state(&self) -> bool {
        self.foreign_at().is_some()
    }

    pub(crate) fn foreign_at(&self) -> Option<Time> {
        self.catch_up.distrust.as_ref()?.foreign_at
    }
}

impl Replica {
    /// Declares that the machine's state, which reaches `slot`, was not produced by this log. Nothing is
    /// applied until an [`Output::InstallSnapshot`](crate::core::Output::InstallSnapshot) at or above that
    /// slot, which the driver must execute regardless of the machine's applied slot. Call this before the
    /// first [`step`](Self::step), on a replica that was started without a snapshot.
    pub fn distrust_state(&mut self, slot: Slot) {
        self.base.catch_up.distrust = Some(Distrust { slot, ..Distrust::default() });
    }

    /// Whether the peers have shown that the group never reached the slot of a
    /// [distrusted](Self::distrust_state) state. The driver should then halt the replica. Call this after
    /// polling.
    pub fn is_state_foreign(&self) -> bool {
        self.base.foreign_at().is_some_and(|at| self.base.now >= at)
    }
}

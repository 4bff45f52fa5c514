//! Lets a new replica start at a slot that the group's members name.
//!
//! The replica starts at a *fence*, as if it had lost only its snapshots: it knows that the earlier slots are chosen,
//! and waits for a peer's snapshot of them. It therefore never votes in them, even if its node has deleted an earlier
//! replica under a release before 0.2.4, which left no tombstone.

use alloc::{vec, vec::Vec};

use serde::{Deserialize, Serialize};

use crate::{
    planted::{self, Bug},
    storage::RecoveredGroup,
    types::{Ballot, ChosenMembership, GroupId, HardState, Slot, WriteOp},
};

/// A point in a group's log that covers every vote of the nodes that were no longer voters by then. It comes from
/// `Group::fence_for`, and can be serialized for the node that calls `Node::rejoin_group`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(Default))]
pub struct Fence {
    /// The slot of a chosen membership.
    pub(crate) slot: Slot,
    /// A ballot that was promised by then.
    pub(crate) ballot: Ballot,
}

impl Fence {
    pub(crate) const fn at(chosen: &ChosenMembership) -> Self {
        Self { slot: chosen.at, ballot: chosen.ballot }
    }

    /// The writes that turn an empty log into [`log`](Self::log).
    pub(crate) fn writes(self, group: GroupId) -> Vec<WriteOp> {
        if planted::is(Bug::RejoinWithoutFence) {
            return Vec::new();
        }
        vec![
            WriteOp::HardState { group, state: self.log().hard_state },
            WriteOp::Trim { group, upto: self.slot },
        ]
    }

    pub(crate) fn log(self) -> RecoveredGroup {
        let hard_state =
            HardState { promised: self.ballot, chosen: self.slot, membership: self.slot, quarantine: None };
        RecoveredGroup { hard_state, trimmed: self.slot, ..RecoveredGroup::default() }
    }

    /// Whether a log has not advanced since its fence was written.
    pub(crate) fn begins(log: &RecoveredGroup) -> bool {
        let HardState { promised, chosen, membership, .. } = log.hard_state;
        promised > Ballot::ZERO && chosen > Slot::ZERO && (membership, log.trimmed) == (chosen, chosen)
    }
}

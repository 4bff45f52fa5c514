//! Lets a node join a group again after it has deleted its replica.
//!
//! The node has forgotten its votes, but its disk has the same id. A replica that lags, and still counts it as a
//! voter, could form a quorum with it and choose other entries for the same slots. The new replica therefore starts
//! at a *fence*, as if it had lost only its snapshots: it knows that the earlier slots are chosen, and waits for a
//! peer's snapshot of them.

use serde::{Deserialize, Serialize};

use crate::{
    storage::RecoveredGroup,
    types::{Ballot, ChosenMembership, HardState, Slot},
};

/// The slot of a chosen membership, and a ballot that was promised by then. It covers every vote of the nodes that
/// had left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Fence {
    pub(crate) slot: Slot,
    pub(crate) ballot: Ballot,
}

impl Fence {
    pub(crate) const fn at(chosen: &ChosenMembership) -> Self {
        Self { slot: chosen.at, ballot: chosen.ballot }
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

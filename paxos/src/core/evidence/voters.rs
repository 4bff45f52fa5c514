//! What each voter has reported as durable.
//!
//! The invariant is that every incarnation starts with everything that earlier incarnations on the same disk
//! reported. It holds only for voters: other members may discard their state, as
//! [`Node::remove_group`](crate::Node::remove_group) does.

use alloc::vec::Vec;
use core::{cmp::Ordering, slice};

use serde::{Deserialize, Serialize};

use crate::core::report::{AcceptorId, DurableState, IncarnationState};
use crate::types::{Membership, NodeId};

/// The reports of one voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Observed {
    pub(super) voter: AcceptorId,
    /// The newest incarnation, with `holds` set to the field-wise maximum over all incarnations.
    pub(super) state: IncarnationState,
    /// The state that the disk has lost. Once set, it stays set.
    pub(super) lost: Option<DurableState>,
}

impl Observed {
    /// Combines two reports of the same disk, which may have been made in either order.
    fn merge(self, other: Self) -> Self {
        let (earlier, later) = match self.state.incarnation.cmp(&other.state.incarnation) {
            Ordering::Less => (self.state, other.state),
            Ordering::Equal | Ordering::Greater => (other.state, self.state),
        };
        let has_forgotten = earlier.incarnation < later.incarnation && later.began.lacks(earlier.holds);
        let lost = self.lost.or(other.lost).or(has_forgotten.then_some(earlier.holds));
        Self { voter: self.voter, state: later.with(earlier.holds), lost }
    }
}

/// At most one entry per voter of a membership.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct Voters {
    /// The membership's version. Each voter has been one ever since its reports.
    version: u64,
    reports: Vec<Observed>,
}

impl Voters {
    pub(super) const fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn iter(&self) -> slice::Iter<'_, Observed> {
        self.reports.iter()
    }

    pub(super) fn get(&self, voter: AcceptorId) -> Option<&Observed> {
        self.iter().find(|known| known.voter == voter)
    }

    pub(super) fn add(&mut self, new: Observed) {
        match self.reports.iter_mut().find(|known| known.voter.0 == new.voter.0) {
            None => self.reports.push(new),
            Some(known) if known.voter == new.voter => *known = known.merge(new),
            // A membership that has not recorded the voter's storage id admits any disk.
            Some(known) if known.state.incarnation < new.state.incarnation => *known = new,
            Some(_) => {}
        }
    }

    /// Keeps the reports of those that have remained voters. That is unknown if memberships were skipped.
    pub(super) fn on_membership(&mut self, members: &Membership) {
        let is_consecutive = matches!(members.version.checked_sub(self.version), Some(0 | 1));
        self.reports.retain(|known| is_consecutive && members.may_vote(known.voter.0, known.voter.1));
        self.version = members.version;
    }

    /// A voter that the two sets of reports together show to be rolled back, and the state that it lost.
    pub(super) fn contradicted_by(&self, other: &Self) -> Option<(NodeId, DurableState)> {
        self.iter().find_map(|own| Some((own.voter.0, own.merge(*other.get(own.voter)?).lost?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Ballot, Incarnation, Member, Role, Slot, StorageId};

    const VOTER: AcceptorId = (NodeId(1), StorageId(1));

    const fn holding(slot: u64, round: u64) -> DurableState {
        DurableState { slot: Slot(slot), promised: Ballot { round, node: NodeId(1) } }
    }

    const fn report(number: u64, began: DurableState, holds: DurableState) -> Observed {
        let state = IncarnationState { incarnation: Incarnation(number), began, holds };
        Observed { voter: VOTER, state, lost: None }
    }

    fn after(reports: &[Observed]) -> Voters {
        let mut voters = Voters { version: 1, reports: Vec::new() };
        for report in reports {
            voters.add(*report);
        }
        voters
    }

    fn lost_after(reports: &[Observed]) -> Option<DurableState> {
        after(reports).reports[0].lost
    }

    #[test]
    fn a_later_incarnation_must_start_with_all_state_reported_earlier() {
        let first = report(1, holding(0, 0), holding(7, 3));
        for began in [holding(7, 3), holding(8, 3), holding(7, 4)] {
            assert_eq!(lost_after(&[first, report(2, began, began)]), None);
        }
        for began in [holding(6, 3), holding(7, 2), holding(9, 2)] {
            let second = report(2, began, holding(20, 20));
            let third = report(3, holding(20, 20), holding(20, 20));
            for reports in [[first, second, third], [second, first, third]] {
                assert_eq!(lost_after(&reports), Some(holding(7, 3)));
            }
        }
    }

    #[test]
    fn late_and_duplicated_reports_are_not_mistaken_for_a_rollback() {
        let early = report(1, holding(0, 0), holding(3, 3));
        let late = report(1, holding(0, 0), holding(7, 3));
        let next = report(2, holding(7, 3), holding(7, 3));
        let grown = report(2, holding(7, 3), holding(20, 5));
        for reports in [
            [early, late, next, grown],
            [grown, next, late, early],
            [next, early, grown, late],
            [late, early, early, next],
        ] {
            assert_eq!(lost_after(&reports), None, "{reports:?}");
        }
    }

    #[test]
    fn a_new_disk_is_not_mistaken_for_a_rollback() {
        let old = report(1, holding(0, 0), holding(7, 3));
        let new = Observed { voter: (NodeId(1), StorageId(2)), ..report(2, holding(0, 0), holding(1, 3)) };
        assert_eq!(after(&[old, new, old]).reports, [new]);
    }

    #[test]
    fn reports_are_dropped_if_the_voter_may_have_discarded_its_state() {
        for (version, role, kept) in [(2, Role::Voter, 1), (2, Role::Learner, 0), (3, Role::Voter, 0)] {
            let mut voters = after(&[report(1, holding(0, 0), holding(7, 3))]);
            let member = Member { role, ..Member::voter(NodeId(1), "") };
            voters.on_membership(&Membership { version, ..Membership::new([member]) });
            assert_eq!(voters.reports.len(), kept, "version {version}, {role:?}");
        }
    }
}

//! What a node knows about the states from which its group's bases and digests were taken.

use paxos::{Membership, NodeId, Slot, node::DigestComparison};

use crate::archive::{
    Object,
    disputes::{Disputes, Mark},
    segment::Checks,
};

#[derive(Clone, Debug, Default)]
pub(super) struct Trust {
    /// Those that this node has seen or listed. They only grow, so a store that loses one gets it again.
    pub(super) disputes: Disputes,
    pub(super) checks: Checks,
    /// The newest base that was not suspect when the bases were last listed.
    base: Option<Object>,
    has_listed_bases: bool,
    /// The machine has no digest, so no comparison will confirm a base.
    pub(super) lacks_digest: bool,
}

impl Trust {
    /// Returns whether the disputes have changed.
    pub(super) fn on_comparison(
        &mut self,
        (own, time): (NodeId, u64),
        comparison: &DigestComparison,
        members: &Membership,
        has_mismatches: bool,
    ) -> bool {
        let DigestComparison { slot, equal, different, is_disputed, .. } = comparison;
        self.lacks_digest = false;
        let mark = |node| Mark { node, slot: *slot, time };
        let is_confirmed = !is_disputed
            && !equal.is_empty()
            && members.is_quorum(|it| it.node == own || it.is_witness() || equal.contains(&it.node));
        if !is_confirmed {
            return !different.is_empty() && self.suspect(mark(own));
        }
        self.checks.agree(mark(own));
        // A peer whose difference only a scan shows has an equal digest in the rounds between two scans.
        equal.iter().filter(|_| !has_mismatches).for_each(|peer| self.checks.agree(mark(*peer)));
        different.iter().filter(|peer| self.suspect(mark(**peer))).count() > 0
    }

    /// The replica has taken a peer's state.
    pub(super) fn on_replaced(&mut self, at: Mark) {
        self.suspect(at);
        self.disputes.cleared.insert(Mark { time: at.time + 1, ..at });
    }

    /// Returns whether that is new.
    fn suspect(&mut self, at: Mark) -> bool {
        self.disputes.open(at.node).is_none()
            && self.disputes.suspected.insert((at, self.checks.agreed_before(at)))
    }

    /// Clears the replicas that have since agreed with their peers, or have left. `now` is this replica's position. Returns
    /// whether there were any.
    pub(super) fn clear(&mut self, now: Mark, members: &Membership) -> bool {
        let with_state = || members.members.iter().filter(|member| !member.is_witness());
        if self.lacks_digest || with_state().count() == 1 {
            // With nothing to compare, whatever a replica has is the group's state.
            with_state().for_each(|member| self.checks.agree(Mark { node: member.node, ..now }));
        }
        let end_of = |open: Mark| {
            let left = members.member(open.node).is_none().then_some(Mark { node: open.node, ..now });
            left.or_else(|| self.checks.agreement(open.node)).filter(|end| *end > open)
        };
        let ends: Vec<_> = self.disputes.all_open().into_iter().filter_map(end_of).collect();
        self.disputes.cleared.extend(&ends);
        !ends.is_empty()
    }

    /// Moves the start of the suspicions that `stored` lacks to a later agreement, of which this node has learned since.
    pub(super) fn narrow(&mut self, stored: &Disputes) {
        let unsaved: Vec<_> = self.disputes.suspected.difference(&stored.suspected).copied().collect();
        for (mark, first) in unsaved {
            self.disputes.suspected.remove(&(mark, first));
            self.disputes.suspected.insert((mark, first.max(self.checks.agreed_before(mark))));
        }
    }

    /// With the end of the last dispute, which then outlasts the loss of its objects.
    pub(super) fn to_pass_on(&self) -> Checks {
        let mut checks = self.checks.clone();
        checks.renew_from = checks.renew_from.max(self.disputes.end());
        checks
    }

    /// `bases` are ordered by slot.
    pub(super) fn on_bases(&mut self, bases: &[Object]) {
        self.base = bases.iter().rfind(|base| !self.disputes.is_suspect(Mark::of(base))).copied();
        self.has_listed_bases = true;
    }

    /// Whether a dispute has ended, and no base is known to follow it.
    pub(super) fn awaits_base(&self) -> bool {
        !self.disputes.cleared.is_empty()
            && !self.base.is_some_and(|base| self.disputes.are_settled_by(&base))
    }

    /// Whether older objects may be deleted in favor of `base`: its uploader has agreed with its peers since, or has left.
    pub(super) fn is_confirmed(&self, base: &Object, members: &Membership) -> bool {
        !self.disputes.is_suspect(Mark::of(base))
            && (members.member(base.node).is_none()
                || self.checks.agreement(base.node).is_some_and(|agreed| agreed.slot >= base.last))
    }

    /// From which slot and why the archive may not give the state that the group serves.
    pub(super) fn doubt(&self, leader: Option<NodeId>) -> Option<(Slot, String)> {
        if let Some(Mark { node, slot, .. }) = leader.and_then(|leader| self.disputes.open(leader)) {
            let why = format!(
                "the state of its leader, node {node}, has differed from a peer's at slot {slot}; a new base snapshot \
                 follows the repair, or 'member adopt'"
            );
            return Some((slot, why));
        }
        let end = self.disputes.end();
        (self.has_listed_bases && self.awaits_base()).then(|| {
            let why = format!(
                "a replica's state has differed or was replaced at slot {end}, and the leader has not uploaded a base \
                 snapshot since; if this lasts, transfer the leadership"
            );
            (end, why)
        })
    }
}

//! Validates the membership changes that clients request, and derives the automatic ones.
//!
//! A voter may hold unchosen entries of an earlier leader beyond the end of the log. The leader overwrites them
//! with no-ops before a requested change, because fewer voters might have no quorum of intact records for those
//! slots.

use alloc::vec::Vec;

use super::{Leader, progress::Progress, stage::ChangeRequest};
use crate::core::Base;
use crate::types::{ChangeRejection, GroupIdentity, Member, Membership, NodeId, Role, StorageId};

/// How far above all known rounds a member with a new disk starts, so that it never reuses a ballot. With its
/// old disk it may have used rounds that no other node saw, but not this many: each such round required a
/// successful pre-vote and a failed election.
const ROUND_GAP: u64 = 1 << 20;

impl Leader {
    /// The members that `next` removes and that can be drained: this node and live peers.
    pub(super) fn leaving(&self, base: &Base, next: &Membership) -> Vec<NodeId> {
        let members = base.log.members().members.iter().map(|member| member.node);
        let leaves = members
            .filter(|node| next.member(*node).is_none())
            .filter(|node| *node == base.identity.node || self.is_alive(base, *node));
        leaves.collect()
    }

    /// Validates a change and returns the resulting membership.
    pub(super) fn check_change(
        &self,
        base: &Base,
        change: &ChangeRequest,
    ) -> Result<Membership, ChangeRejection> {
        let current = base.log.members();
        let expected = change.expected;
        let present = current.version;
        if present != expected {
            return Err(ChangeRejection::VersionMismatch { expected, present });
        }
        if self.is_in_transition() {
            return Err(ChangeRejection::UnderWay);
        }
        if !self.is_established(base) {
            return Err(ChangeRejection::NotReady);
        }
        let mut next = current.changed(&change.changes, next_first_round(base))?;
        self.pin(base, &mut next);
        if next.favors_witnesses(current) {
            return Err(ChangeRejection::TooManyWitnesses);
        }
        if !change.force {
            self.check_voters(base, &next)?;
        }
        Ok(next)
    }

    /// Rejects a change if a new voter is unreachable or lagging, or if `next` would lack a quorum that is
    /// caught up.
    fn check_voters(&self, base: &Base, next: &Membership) -> Result<(), ChangeRejection> {
        let is_reached =
            |voter: &&Member| self.voter_satisfies(base, voter, |peer| peer.contact.is_alive(base), true);
        let (reached, unreached): (Vec<&Member>, Vec<&Member>) = next.voting().partition(is_reached);
        let (ready, behind): (Vec<&Member>, Vec<&Member>) =
            reached.into_iter().partition(|voter| self.has_caught_up(base, voter.node));
        let enough = ready.len() >= next.quorum();
        let is_new = |voter: &&Member| !base.log.members().voters().any(|node| node == voter.node);
        let blamed = |voters: Vec<&Member>| -> Vec<NodeId> {
            let counts = |voter: &&Member| !enough || is_new(voter);
            voters.into_iter().filter(counts).map(|voter| voter.node).collect()
        };
        match (blamed(unreached), blamed(behind)) {
            (nodes, _) if !nodes.is_empty() => Err(ChangeRejection::Unreachable { nodes }),
            (_, nodes) if !nodes.is_empty() => Err(ChangeRejection::Behind { nodes }),
            _ => Ok(()),
        }
    }

    /// Whether the member has the state, has everything that was chosen in its absence, and is within
    /// `max_ahead` slots of the commit index. The distance alone proves nothing: a few slots may stand for a
    /// snapshot of any size.
    fn has_caught_up(&self, base: &Base, node: NodeId) -> bool {
        let is_current = |peer: &Progress| {
            let has_state = peer.has_state && peer.known_chosen >= peer.missed.max(base.log.trimmed());
            has_state
                && base.log.chosen().since(peer.holds()) <= base.max_ahead()
                // A tombstone far beyond this log would keep the member out of elections.
                && peer.last_stored.since(self.next) <= base.max_ahead()
        };
        node == base.identity.node || self.peers.get(node).is_some_and(is_current)
    }

    /// Whether the storage id of a live member, or the group's identity, has yet to be recorded.
    pub(super) fn has_disk_to_pin(&self, base: &Base) -> bool {
        let is_due = |member: &Member| member.storage.is_none() && self.disk_of(base, member.node).is_some();
        let members = base.log.members();
        base.config.pin_storages && (members.members.iter().any(is_due) || due_identity(base).is_some())
    }

    /// The automatic membership change that is due, if any: pinning storage ids, readmitting members with new
    /// disks, and promoting learners.
    pub(super) fn own_change(&self, base: &Base) -> Option<Membership> {
        if self.is_in_transition() || !self.is_established(base) {
            return None;
        }
        let current = base.log.members();
        let mut next = current.clone();
        let has_waited = base.now.since(self.since) >= base.config.election_timeout;
        let is_known =
            |member: &Member| member.storage.is_some() || self.disk_of(base, member.node).is_some();
        if has_waited || current.members.iter().all(is_known) {
            self.pin(base, &mut next);
        }
        for place in 0..next.members.len() {
            let Some(admitted) = self.admitted(base, &next.members[place]) else { continue };
            let mut with = next.clone();
            with.members[place] = admitted;
            if !with.favors_witnesses(&next) {
                next = with;
            }
        }
        if next == *current {
            return None;
        }
        next.version += 1;
        Some(next)
    }

    /// The member after its readmission or automatic promotion, if either is due.
    fn admitted(&self, base: &Base, before: &Member) -> Option<Member> {
        let storage = self.disk_of(base, before.node).filter(|_| self.has_caught_up(base, before.node))?;
        let mut member = before.clone();
        if base.config.readmit && !member.admits(storage) {
            member.storage = Some(storage);
            member.first_round = next_first_round(base);
        }
        if base.config.promote_learners && (member.storage == Some(storage) || !base.config.pin_storages) {
            member.role = Role::Voter;
        }
        (member != *before).then_some(member)
    }

    /// The current storage id of a member, if it is this node or a live peer.
    fn disk_of(&self, base: &Base, node: NodeId) -> Option<StorageId> {
        if node == base.identity.node {
            return Some(base.identity.storage);
        }
        self.peers.get(node)?.storage.filter(|_| self.is_alive(base, node))
    }

    /// Records the storage id of each member that has none yet, and the identity if the group has none.
    fn pin(&self, base: &Base, membership: &mut Membership) {
        if base.config.pin_storages {
            for member in &mut membership.members {
                member.storage = member.storage.or_else(|| self.disk_of(base, member.node));
            }
            if let Some(identity) = due_identity(base) {
                membership.identify(identity);
            }
        }
    }
}

fn due_identity(base: &Base) -> Option<GroupIdentity> {
    base.proposed_identity.filter(|_| base.log.members().identity().is_none())
}

/// The first round for a member whose earlier ballots are unknown. Those of its previous disk began at that disk's
/// first round, which no ballot here may have reached.
fn next_first_round(base: &Base) -> u64 {
    let first_rounds = base.log.members().members.iter().map(|member| member.first_round);
    first_rounds.fold(base.log.highest_ballot().round, u64::max).saturating_add(ROUND_GAP)
}

//! Decides which messages reach a replica.
//!
//! A replica is *new* until it has learned a chosen membership. It cannot know the group's identity yet, so
//! it listens only to the nodes that it has reached at the addresses that it was given, and adopts theirs. It
//! takes part in a first election only if none of them reports an existing group; see [`FirstElection`].
//!
//! Any other replica obeys a disk that its membership does not list only after that disk has presented a
//! membership with the same identity. Leaders send theirs to every silent peer, and candidates with every
//! pre-vote, so a dropped message causes the presentation.

use super::{
    first_election::{Claim, FirstElection},
    stranger::{Sighting, insert_bounded},
};
use crate::{
    core::{Message, Replica},
    planted::{self, Bug},
    support::SmallMap,
    types::{ChosenMembership, GroupIdentity, Membership, NodeId, Slot, StorageId, Time},
};

/// One replica's knowledge of which disks belong to its group.
#[derive(Clone, Debug)]
pub(crate) struct Screen {
    pub(crate) first_election: FirstElection,
    /// The identity that a peer has presented while the replica's log had none.
    adopted: Option<GroupIdentity>,
    /// The disks that have presented a membership, or were listed in a newer one of this group.
    presented: SmallMap<NodeId, (StorageId, Origin)>,
    /// See [`Contacts`](super::Contacts).
    reached: SmallMap<NodeId, StorageId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Same,
    Foreign,
}

/// What to do with a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Deliver,
    /// Deliver it, and send the new replica that it came from the [introduction](Screen::introduction).
    Answer,
    Drop,
    /// Drop it, and report the sender.
    Report(Sighting),
    /// Likewise, and halt: the sender is a former peer of this sole initial member, which has bootstrapped again.
    Halt(Sighting),
}

impl Screen {
    pub(crate) const fn new(first_election: FirstElection) -> Self {
        Self { first_election, adopted: None, presented: SmallMap::new(), reached: SmallMap::new() }
    }

    /// The replica's membership as a message. From a new replica it asks whether the group exists: every
    /// release replies with its commit index or its membership.
    pub(crate) fn introduction(replica: &Replica) -> Message {
        let ChosenMembership { at, membership, .. } = replica.chosen_membership();
        Message::Members { at: *at, membership: membership.clone() }
    }

    /// Records a reached disk. Returns whether to send it the [introduction](Self::introduction).
    pub(crate) fn on_reached(&mut self, replica: &Replica, node: NodeId, storage: StorageId) -> bool {
        insert_bounded(&mut self.reached, node, storage);
        self.first_election.forget_answer(node);
        let own = replica.chosen_membership();
        is_new(own)
            && !planted::is(Bug::EmptyNodesBootstrapAgain)
            && (own.membership.version == 0 || own.membership.member(node).is_some())
    }

    /// Whether to send the [introduction](Self::introduction) on a new connection. A replica without a leader
    /// would otherwise send it at its next election timeout, by when an empty peer may have bootstrapped a new group.
    pub(crate) fn on_connected(&self, replica: &Replica, node: NodeId) -> bool {
        let own = replica.chosen_membership();
        self.first_election.is_strict
            && !is_new(own)
            && !replica.has_leader()
            && own.membership.voters().any(|voter| voter == node)
    }

    pub(crate) fn check(
        &mut self,
        replica: &Replica,
        now: Time,
        (node, storage): (NodeId, StorageId),
        message: &Message,
    ) -> Verdict {
        let own = replica.chosen_membership();
        let claim = self.first_election.claim(replica, now, node, message);
        if claim == Claim::InTime {
            insert_bounded(&mut self.reached, node, storage);
        }
        if claim != Claim::Late && self.is_unreached(own, node, storage) {
            return Verdict::Report(Sighting { node, storage, foreign: None });
        }
        if is_new(own) && self.could_mix_groups(replica, (node, storage), message) {
            return Verdict::Drop;
        }
        let mut verdict = Verdict::Deliver;
        if let Message::Members { at, membership } | Message::NotAdmitted { at, membership } = message {
            // A replica that leads has no identity until it has recorded one.
            let is_second = claim == Claim::Late && is_new(own);
            match if is_second { Some(Origin::Foreign) } else { self.origin_of(replica, *at, membership) } {
                Some(Origin::Foreign) => {
                    insert_bounded(&mut self.presented, node, (storage, Origin::Foreign));
                    let sighting = Sighting { node, storage, foreign: Some(membership.clone()) };
                    return if claim == Claim::Late {
                        Verdict::Halt(sighting)
                    } else {
                        Verdict::Report(sighting)
                    };
                }
                Some(Origin::Same) => self.accept(own, (node, storage), *at, membership),
                None if *at > own.at && !self.is_trusted(own, node, storage) => return Verdict::Drop,
                None => {}
            }
            if *at == Slot::ZERO && !is_new(own) {
                verdict = Verdict::Answer;
            }
        } else if has_authority(message) && !self.is_trusted(own, node, storage) {
            return Verdict::Drop;
        }
        if is_new(own) && !self.may_elect(replica, now, node, message) { Verdict::Drop } else { verdict }
    }

    /// Whether the disk is known to be foreign, or a new replica has not reached it.
    pub(crate) fn is_stranger(&self, replica: &Replica, node: NodeId, storage: StorageId) -> bool {
        self.presented.get(&node) == Some(&(storage, Origin::Foreign))
            || self.is_unreached(replica.chosen_membership(), node, storage)
    }

    fn is_unreached(&self, own: &ChosenMembership, node: NodeId, storage: StorageId) -> bool {
        is_new(own) && self.has_addresses(own) && self.reached.get(&node) != Some(&storage)
    }

    /// Whether a new replica was told where its peers are. Otherwise it joins the first group that asks.
    const fn has_addresses(&self, own: &ChosenMembership) -> bool {
        own.membership.version > 0 || self.first_election.is_strict
    }

    /// Whether a peer's membership, chosen at `at`, comes from this group's bootstrap. `None` if it is too
    /// old to show that.
    fn origin_of(&self, replica: &Replica, at: Slot, theirs: &Membership) -> Option<Origin> {
        if planted::is(Bug::IdentityNotChecked) {
            return Some(Origin::Same);
        }
        if replica.supersedes_deleted_logs() && theirs.identity().is_some_and(|it| replica.has_deleted(it)) {
            return Some(Origin::Foreign);
        }
        let own = replica.chosen_membership();
        let chosen = own.membership.identity();
        match (chosen.or(self.adopted), theirs.identity()) {
            (Some(ours), Some(theirs)) => Some(if ours == theirs { Origin::Same } else { Origin::Foreign }),
            _ if own.membership.has_other_initial_disk(theirs) => Some(Origin::Foreign),
            // Every later membership of this group has its identity.
            (Some(_), None) if chosen.is_some() && at >= own.at => Some(Origin::Foreign),
            (Some(_), None) => None,
            (None, _) => Some(Origin::Same),
        }
    }

    fn accept(&mut self, own: &ChosenMembership, sender: (NodeId, StorageId), at: Slot, theirs: &Membership) {
        let (node, storage) = sender;
        // A group from before identities existed cannot verify an unlisted disk, so it does not rely on one.
        if is_new(own) || own.membership.lists(node, storage) {
            self.adopted = self.adopted.or(theirs.identity());
        }
        let listed = theirs.members.iter().filter_map(|member| Some((member.node, member.storage?)));
        for (node, storage) in listed.filter(|_| at > own.at).chain([sender]) {
            insert_bounded(&mut self.presented, node, (storage, Origin::Same));
        }
    }

    fn is_trusted(&self, own: &ChosenMembership, node: NodeId, storage: StorageId) -> bool {
        match self.presented.get(&node) {
            Some((disk, origin)) if *disk == storage => *origin == Origin::Same,
            _ if is_new(own) && self.has_addresses(own) => true,
            _ if own.membership.version == 0 => self.adopted.is_none(),
            _ => own.membership.lists(node, storage),
        }
    }

    /// Whether `message` could leave a new replica with entries of both a removed group and a new bootstrap.
    ///
    /// Only an initial voter can lead it back to the removed group. Otherwise it could return there after it has
    /// reported an empty log, on which the other voters base a new bootstrap.
    fn could_mix_groups(&self, replica: &Replica, sender: (NodeId, StorageId), message: &Message) -> bool {
        let is_undecided = replica.awaits_identity();
        if !is_undecided && !replica.supersedes_deleted_logs() {
            return false;
        }
        let (node, storage) = sender;
        let initial = &replica.chosen_membership().membership;
        let is_outsider = initial.version > 0 && initial.voters().all(|voter| voter != node);
        match message {
            Message::Members { membership, .. } | Message::NotAdmitted { membership, .. } => {
                is_undecided && is_outsider && membership.identity().is_some_and(|it| replica.has_deleted(it))
            }
            Message::Accept { .. } if is_undecided => true,
            Message::Learned { entries, .. } if is_undecided && !entries.is_empty() => true,
            _ => is_outsider && self.presented.get(&node) != Some(&(storage, Origin::Same)),
        }
    }

    /// Whether a new replica may act on `message` as far as elections are concerned. A pre-vote needs both a
    /// request and a grant, so this checks both the voter and the candidate.
    fn may_elect(&mut self, replica: &Replica, now: Time, from: NodeId, message: &Message) -> bool {
        self.first_election.note_answer(replica, from, message);
        let (candidate, is_behind) = match *message {
            _ if planted::is(Bug::EmptyNodesBootstrapAgain) => return true,
            Message::Canvass { chosen, .. } => {
                // A replica that has accepted the entry may be needed to choose it again.
                let lag = replica.lag().filter(|lag| !lag.holds_next);
                (chosen, lag.is_some_and(|lag| chosen < lag.known && replica.is_up(lag.source)))
            }
            // A grant from a peer that is ahead makes the replica catch up, in phase 1 at the latest.
            Message::CanvassReply { granted: true, chosen, .. } if chosen <= replica.commit_index() => {
                (replica.commit_index(), replica.lag().is_some_and(|lag| !lag.holds_next))
            }
            _ => return true,
        };
        !is_behind && (candidate > Slot::ZERO || !self.first_election.awaits_answers(replica, now))
    }
}

/// Whether a replica may obey a peer that has `claimed` an identity, or none. A replica without an identity relies
/// on [`Contacts`](super::Contacts), like a new one.
pub(crate) fn belongs_to_group(
    membership: &Membership,
    identity: Option<GroupIdentity>,
    node: NodeId,
    storage: StorageId,
    claimed: Option<GroupIdentity>,
) -> bool {
    identity.is_none() || claimed.map_or_else(|| membership.lists(node, storage), |it| Some(it) == identity)
}

fn is_new(own: &ChosenMembership) -> bool {
    own.at == Slot::ZERO
}

/// Whether the receiver would obey the message or store its contents. The others are requests and replies of
/// a follower, which has verified the receiver. A replica with a new disk needs them to catch up.
fn has_authority(message: &Message) -> bool {
    message.as_extension().is_some_and(|(kind, _)| kind.has_authority())
        || !matches!(
            message,
            Message::CanvassReply { .. }
                | Message::Promise { .. }
                | Message::Refuse { .. }
                | Message::Accepted { .. }
                | Message::HeartbeatReply { .. }
                | Message::Rests { .. }
                | Message::Drained { .. }
                | Message::Learn { .. }
                | Message::FetchSnapshot { .. }
                | Message::Forward { .. }
                | Message::ReadIndex { .. }
                | Message::TransferLeadership { .. }
                | Message::ChangeMembership { .. }
        )
}

//! What this node is in its group, and what it does that finds itself outside, or meets others who are.

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use super::{
    Base, alarm::Alarm, io::Output, log::NewlyChosen, message::Message, rejection::Rejection,
    report::AcceptorId, status::Standing,
};
use crate::types::{ChosenMembership, Membership, NodeId, Role, Slot};

/// What peers have told of memberships that this node has not learned yet, and who knows the latest one.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Told {
    /// A later membership bars this node from voting: the slot of its entry, and what this node is in it.
    barred: Option<(Slot, Standing)>,
    /// Who the members are, and the slot of that entry: for a node that lags behind or joins.
    members: (Slot, Membership),
    /// Voters that have shown that they know the latest membership: a node that has left need not tell them.
    informed: BTreeSet<NodeId>,
}

fn standing_in(members: &Membership, (node, storage): AcceptorId) -> Standing {
    match members.member(node) {
        Some(member) if !member.admits(storage) => Standing::NotAdmitted,
        Some(member) if member.role == Role::Voter => Standing::Voter,
        Some(_) => Standing::Learner,
        None if members.removed.contains(&node) => Standing::Removed,
        None => Standing::Joining,
    }
}

/// This node's place in the group.
impl Base {
    /// What this node is in its group, as far as it knows.
    pub(super) fn standing(&self) -> Standing {
        let latest = self.log.membership();
        match self.told.barred {
            Some((at, standing)) if at > latest.at => standing,
            _ => standing_in(&latest.membership, self.own()),
        }
    }

    pub(super) fn is_voter(&self) -> bool {
        self.standing() == Standing::Voter
    }

    /// Whether this node would be a useful leader. One that still replays its log could not take commands; one that cannot
    /// read it must never lead.
    pub(super) fn could_lead(&self) -> bool {
        // Others may have to learn what this node has lost, chosen entries or the state that they led to, before they can go
        // on: then one of them shall lead. Nobody has use for the entries of a node that is alone.
        let has_lost = self.log.damage.reaches(self.log.chosen()) || self.lacks_snapshot();
        self.is_voter() && !self.is_replaying() && (!has_lost || self.other_members().next().is_none())
    }

    /// Has the driver reach the members of the latest chosen membership that this node was told of, because one that was only
    /// accepted may have come to nothing. A leader that proposes it anew names its members again.
    pub(super) fn reach_members_as_told(&mut self) {
        let (at, told) = &self.told.members;
        let members = if *at > self.log.membership().at { told } else { self.log.members() };
        self.outputs.push_back(Output::Peers(members.clone()));
    }

    /// The entry that the log holds at the next slot is chosen. If it is a membership, that is in force from then on.
    pub(super) fn advance_chosen(&mut self) -> NewlyChosen {
        let mut newly = self.log.advance();
        newly.changes_members = newly.changes_members && self.enact_membership(newly.slot);
        newly
    }

    /// The entry at the new watermark holds a membership. False if it has no effect.
    fn enact_membership(&mut self, slot: Slot) -> bool {
        let Some(accepted) = self.log.get(slot) else {
            return false;
        };
        let Some(membership) = Membership::from_entry(&accepted.entry) else {
            let detail = String::from("a membership that cannot be read or has no voter");
            self.alarm(Alarm::Malformed { slot, detail });
            return false;
        };
        let takes_effect = self.log.takes_effect(&membership);
        if takes_effect {
            let ballot = accepted.ballot;
            self.log.enact(ChosenMembership { at: slot, ballot, membership });
            self.on_new_membership();
        }
        takes_effect
    }

    /// Another membership is in force.
    pub(super) fn on_new_membership(&mut self) {
        self.told.informed.clear();
        let ChosenMembership { at, membership, .. } = self.log.membership().clone();
        let leads_no_more = |leader: NodeId| !membership.voters().any(|voter| voter == leader);
        let has_to_go = self.leader_elsewhere().is_some_and(|leader| leads_no_more(leader.node));
        self.outputs.push_back(Output::Membership { at, membership });
        if has_to_go {
            // It will lead no longer than it must.
            self.set_leader(None);
            self.hasten_election();
        }
    }
}

/// Others who do not belong to the group, or not yet.
impl Base {
    /// Whether the sender is known not to be allowed to lead: it was removed, has another disk than it was admitted with,
    /// or speaks as leader without being a voter. Nothing is known of nodes that were never members, nor of a leader that
    /// knows more to be chosen than this node does: they may belong to a later membership.
    pub(super) fn is_barred(&self, from: AcceptorId, message: &Message) -> bool {
        let members = self.log.members();
        let is_behind = |watermark| watermark <= self.log.chosen();
        matches!(standing_in(members, from), Standing::NotAdmitted | Standing::Removed)
            || (message.watermark_of_leader().is_some_and(is_behind)
                && members.version > 0
                && !members.may_vote(from.0, from.1))
    }

    /// A node that may not lead, as far as this node knows, is told so when it tries, or asks what has become of the
    /// members that it knows. What it knows chosen is chosen all the same, and shows this node that it is itself behind.
    /// False if the message is about something else.
    pub(super) fn turn_away(&mut self, from: NodeId, message: &Message) -> bool {
        let watermark = match message {
            Message::Members { membership, .. } if self.log.members().contradicts(membership) => {
                self.alarm(Alarm::FoundedTwice { peer: from });
                return true;
            }
            Message::Members { at, membership } if *at < self.log.membership().at => {
                // The members may have forgotten where it is.
                if let Some(member) = membership.member(from) {
                    let address = member.address.clone();
                    self.outputs.push_back(Output::Departed { node: from, address });
                }
                Slot::ZERO
            }
            Message::Canvass { .. } | Message::Prepare { .. } => Slot::ZERO,
            message => match message.watermark_of_leader() {
                Some(watermark) => watermark,
                None => return false,
            },
        };
        self.log.note_watermark(from, watermark);
        if watermark <= self.log.chosen() {
            self.tell_membership(from);
        }
        true
    }

    /// Tells a node of the membership by which it may not lead.
    pub(super) fn tell_membership(&mut self, to: NodeId) {
        let ChosenMembership { at, membership, .. } = self.log.membership().clone();
        self.send(to, Message::NotAdmitted { at, membership });
    }
}

/// What others know of the members.
impl Base {
    /// Takes note of what a membership that this node has not learned yet says of it. Returns whether it may vote there.
    pub(super) fn on_later_membership(&mut self, from: NodeId, at: Slot, membership: &Membership) -> bool {
        self.log.note_watermark(from, at);
        let standing = standing_in(membership, self.own());
        if matches!(standing, Standing::NotAdmitted | Standing::Removed) {
            self.told.barred = Some((at, standing));
        }
        standing == Standing::Voter
    }

    /// Somebody tells who belongs to the group.
    pub(super) fn on_members(&mut self, from: NodeId, at: Slot, membership: Membership) {
        let latest = self.log.membership();
        if at <= latest.at && latest.membership.version > 0 {
            return self.hint_watermark(from);
        }
        self.log.note_watermark(from, at);
        if at > self.told.members.0 {
            self.told.members = (at, membership.clone());
            self.outputs.push_back(Output::Peers(membership));
        }
    }

    /// Tells a peer how much is chosen, so that it asks for it.
    pub(super) fn hint_watermark(&mut self, to: NodeId) {
        self.teach(to, self.log.chosen().next(), Vec::new());
    }

    /// Whom to ask for entries: the members, and whoever else is known to have some. When all members are new, nobody else
    /// has.
    pub(super) fn teachers(&self, source: Option<NodeId>) -> Vec<NodeId> {
        let mut teachers: Vec<NodeId> = match self.log.members().version {
            0 => self.told.members.1.members.iter().map(|member| member.node).collect(),
            _ => self.other_members().collect(),
        };
        teachers.extend(source.into_iter().chain(self.leader().map(|ballot| ballot.node)));
        teachers.retain(|node| *node != self.identity.node);
        teachers.sort_unstable();
        teachers.dedup();
        teachers
    }

    /// No leader is heard, and this node cannot become one. Perhaps the voters do not know yet that they are; perhaps this
    /// node is a member no more, and was not told.
    pub(super) fn nudge_voters(&mut self) {
        let ChosenMembership { at, membership, .. } = self.log.membership();
        let own = self.identity.node;
        let knows_better = |(told, standing)| told > *at && standing == Standing::Removed;
        if self.told.barred.is_some_and(knows_better) {
            return;
        }
        let has_left = membership.member(own).is_none();
        let asked = |node: &NodeId| *node != own && !(has_left && self.told.informed.contains(node));
        let to = membership.voters().filter(asked).collect();
        let message = Message::Members { at: *at, membership: membership.clone() };
        self.send_all(to, message);
    }

    /// `node` knows everything up to `chosen`.
    pub(super) fn note_informed(&mut self, node: NodeId, chosen: Slot) {
        if chosen >= self.log.membership().at {
            self.told.informed.insert(node);
        }
    }
}

/// Users of a node that leaves.
impl Base {
    /// A node that leaves, or has left, takes no commands. One that has left and hears a leader may have been added again.
    pub(super) fn refuse_when_leaving(&mut self) {
        let may_stay = || self.leader().is_some() || self.standing() != Standing::Removed;
        if !self.requests.proposals.has_waiting() || (!self.requests.is_draining() && may_stay()) {
            return;
        }
        let reason = Rejection::Leaving;
        let refused = self.requests.proposals.take_waiting();
        self.outputs.extend(refused.map(|token| Output::Rejected { token, reason }));
    }

    /// A node that was removed hears of no leader any more: its users shall not wait for one. What it knows to be chosen
    /// it still learns and applies.
    pub(super) fn end_proposals_of_removed(&mut self) {
        let hears_more = self.leader().is_some() || self.applying.applied() < self.log.known();
        if hears_more || !self.requests.proposals.has_numbered() || self.standing() != Standing::Removed {
            return;
        }
        let unknown = self.requests.proposals.give_up();
        self.outputs.extend(unknown.map(|token| Output::Unknown { token }));
    }
}

//! This node's standing in its group, and the handling of nodes that are joining, removed or not admitted.

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use super::{
    Base,
    alarm::Alarm,
    io::{Output, Receivers},
    log::NewlyChosen,
    message::Message,
    rejection::Rejection,
    report::AcceptorId,
    status::Standing,
};
use crate::types::{ChosenMembership, Membership, NodeId, Role, Slot, Time};

/// Hints from peers about memberships that this node has not learned from the log yet.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct MembershipHints {
    /// The slot of a later membership that bars this node from voting, and this node's standing in it.
    barred: Option<(Slot, Standing)>,
    /// The newest membership that a peer has sent, and its slot. A lagging or joining node uses it to find
    /// its peers.
    members: (Slot, Membership),
    /// The voters known to have the latest membership. A removed node no longer needs to send it to them.
    informed: BTreeSet<NodeId>,
    /// Since when an election has used the addresses in a membership that is only accepted.
    tried_since: Option<Time>,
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

/// This node's standing.
impl Base {
    /// This node's standing in the newest membership that it knows of.
    pub(super) fn standing(&self) -> Standing {
        let latest = self.log.membership();
        match self.hints.barred {
            Some((at, standing)) if at > latest.at => standing,
            _ => standing_in(&latest.membership, self.own()),
        }
    }

    /// Acts as a voter again if `silent` has reported this node's removal, but has not supplied that entry. It may
    /// have been the only node to know that the entry is chosen, so the former voters must be able to choose it again.
    pub(super) fn doubt_removal(&mut self, silent: NodeId) {
        let log = &self.log;
        self.hints
            .barred
            .take_if(|(at, _)| *at > log.chosen() && log.get(*at).is_some() && log.source() == Some(silent));
    }

    pub(super) fn is_voter(&self) -> bool {
        self.standing() == Standing::Voter
    }

    /// Whether this node is eligible to lead. A node that is replaying its log could not serve commands, and
    /// one that cannot read or write its log must never lead.
    pub(super) fn could_lead(&self) -> bool {
        // Peers may need the chosen entries or the snapshot that this node has lost, so a peer should lead
        // instead. That does not apply to a sole member.
        let has_lost = self.log.damage.reaches(self.log.chosen()) || self.lacks_snapshot();
        let has_log = !has_lost || self.other_members().next().is_none();
        self.is_voter() && !self.is_witness() && !self.is_replaying() && has_log && !self.is_disk_stalled()
    }

    /// Resets the driver's peer addresses to the newest known chosen membership, because a membership that is
    /// only accepted may never be chosen. If a leader re-proposes the accepted membership, its addresses are
    /// emitted again.
    pub(super) fn reset_peer_addresses(&mut self) {
        let (at, hinted) = &self.hints.members;
        let members = if *at > self.log.membership().at { hinted } else { self.log.members() };
        self.outputs.push_back(Output::Peers(members.clone()));
    }

    /// Advances the commit index by one slot. A membership in that slot takes effect from the next slot on.
    pub(super) fn advance_chosen(&mut self) -> NewlyChosen {
        let mut newly = self.log.advance();
        newly.changes_members = newly.changes_members && self.enact_membership(newly.slot);
        newly
    }

    /// Enacts the membership entry at the new commit index. Returns false if it has no effect.
    fn enact_membership(&mut self, slot: Slot) -> bool {
        let Some(accepted) = self.log.get(slot) else {
            return false;
        };
        let Some(membership) = Membership::from_entry(&accepted.entry) else {
            let detail = String::from("the membership is malformed or has no voters");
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

    /// Reacts to a new membership taking effect.
    pub(super) fn on_new_membership(&mut self) {
        self.hints.informed.clear();
        self.observer.on_membership(self.log.members());
        let ChosenMembership { at, membership, .. } = self.log.membership().clone();
        let leads_no_more = |leader: NodeId| !membership.voters().any(|voter| voter == leader);
        let has_to_go = self.leader_elsewhere().is_some_and(|leader| leads_no_more(leader.node));
        self.outputs.push_back(Output::Membership { at, membership });
        if has_to_go {
            // The leader is no longer a voter and is about to step down.
            self.set_leader(None);
            self.schedule_early_election();
        }
    }
}

/// An accepted membership may already be chosen and may have moved a voter, which then answers only at its new
/// address. It may also never be chosen, so its addresses are only tried.
impl Base {
    fn next_membership(&self) -> Option<Membership> {
        self.log.accepted_membership().filter(|next| next.version > self.log.members().version)
    }

    fn may_have_moved(&self, node: NodeId) -> bool {
        let moves =
            |next: Membership| next.member(node).is_some() && next.has_moved(node, self.log.members());
        self.hints.members.0 <= self.log.membership().at && self.next_membership().is_some_and(moves)
    }

    pub(super) fn try_accepted_addresses(&mut self) {
        if let Some(next) = self.next_membership() {
            self.hints.tried_since = Some(self.now);
            self.outputs.push_back(Output::Peers(next));
        }
    }

    pub(super) fn end_address_trial(&mut self) {
        if self.hints.tried_since.take().is_some() {
            self.reset_peer_addresses();
        }
    }

    /// Called at each election timeout, because a pre-vote may need the voter that has moved.
    pub(super) fn alternate_addresses(&mut self) {
        if self.hints.tried_since.is_none() && self.other_members().any(|node| self.may_have_moved(node)) {
            self.try_accepted_addresses();
        } else {
            self.end_address_trial();
        }
    }

    /// Ends the trial on a follower, unless `leader` may still need its vote to complete its own move.
    pub(super) fn review_address_trial(&mut self, leader: NodeId) {
        if let Some(since) = self.hints.tried_since
            && (self.now.since(since) > self.config.election_timeout * 3 || !self.may_have_moved(leader))
        {
            self.end_address_trial();
        }
    }
}

/// Messages from nodes that are not admitted voters.
impl Base {
    /// Whether the sender is known to be ineligible to lead: it was removed, its disk is not the admitted
    /// one, or it acts as leader without being a voter. Unknown nodes and leaders with a higher commit index
    /// are not barred merely for not being voters, because they may belong to a later membership.
    pub(super) fn is_barred(&self, from: AcceptorId, message: &Message) -> bool {
        let members = self.log.members();
        let is_behind = |commit_index| commit_index <= self.log.chosen();
        matches!(standing_in(members, from), Standing::NotAdmitted | Standing::Removed)
            || (message.leader_commit_index().is_some_and(is_behind)
                && members.version > 0
                && !members.may_vote(from.0, from.1))
    }

    /// Handles a barred node's attempt to lead, or its membership query, by replying with the current
    /// membership. The sender's commit index is still valid and may show that this node is the one that lags.
    /// Returns false if the message is of another kind and should be processed normally.
    pub(super) fn reject_barred(&mut self, from: NodeId, message: &Message) -> bool {
        let commit_index = match message {
            Message::Members { membership, .. } if self.log.members().contradicts(membership) => {
                self.alarm(Alarm::FoundedTwice { peer: from });
                return true;
            }
            Message::Members { at, membership } if *at < self.log.membership().at => {
                // The current members may no longer know the sender's address.
                if let Some(member) = membership.member(from) {
                    let address = member.address.clone();
                    self.outputs.push_back(Output::Departed { node: from, address });
                }
                Slot::ZERO
            }
            Message::Canvass { .. } | Message::Prepare { .. } => Slot::ZERO,
            message => match message.leader_commit_index() {
                Some(commit_index) => commit_index,
                None => return false,
            },
        };
        self.log.note_commit_index(from, commit_index);
        if commit_index <= self.log.chosen() {
            self.send_membership(from);
        }
        true
    }

    /// Sends the current membership to a node that may not lead under it.
    pub(super) fn send_membership(&mut self, to: NodeId) {
        let ChosenMembership { at, membership, .. } = self.log.membership().clone();
        self.send(to, Message::NotAdmitted { at, membership });
    }
}

/// Membership hints exchanged with peers.
impl Base {
    /// Records this node's standing in a membership that it has not learned yet. Returns whether this node is
    /// a voter in that membership.
    pub(super) fn on_later_membership(&mut self, from: NodeId, at: Slot, membership: &Membership) -> bool {
        self.log.note_commit_index(from, at);
        let standing = standing_in(membership, self.own());
        if matches!(standing, Standing::NotAdmitted | Standing::Removed) {
            self.hints.barred = Some((at, standing));
        }
        standing == Standing::Voter
    }

    /// Handles a peer's `Members` message.
    pub(super) fn on_members(&mut self, from: NodeId, at: Slot, membership: Membership) {
        let latest = self.log.membership();
        if at <= latest.at && latest.membership.version > 0 {
            return self.hint_commit_index(from);
        }
        self.log.note_commit_index(from, at);
        // Former members may have the only copies of the log, and the first one to announce it may hang.
        self.log.note_source(from);
        if at > self.hints.members.0 {
            self.hints.members = (at, membership.clone());
            self.outputs.push_back(Output::Peers(membership));
        }
    }

    /// Sends the chosen membership, if there is one, to peers that may not know the members.
    pub(super) fn hint_membership(&mut self, to: Receivers) {
        let ChosenMembership { at, membership, .. } = self.log.membership();
        if *at > Slot::ZERO && !to.is_empty() {
            self.send_all(to, Message::Members { at: *at, membership: membership.clone() });
        }
    }

    /// Sends a peer the commit index, which prompts it to catch up.
    pub(super) fn hint_commit_index(&mut self, to: NodeId) {
        self.send_learned(to, self.log.chosen().next(), Vec::new());
    }

    /// The peers that can be asked for entries: the members, those of a newer hinted membership, the leader
    /// and the peer that announced what is missing. All the members in this node's log may have been replaced since.
    pub(super) fn catch_up_sources(&self) -> Vec<NodeId> {
        let source = self.log.source().filter(|_| self.log.lags() || self.lacks_snapshot());
        let mut catch_up_sources: Vec<NodeId> = self.other_members().collect();
        let (at, hinted) = &self.hints.members;
        if self.log.members().version == 0 || *at > self.log.membership().at {
            catch_up_sources.extend(hinted.members.iter().map(|member| member.node));
        }
        catch_up_sources.extend(source.into_iter().chain(self.leader().map(|ballot| ballot.node)));
        catch_up_sources.retain(|node| *node != self.identity.node);
        catch_up_sources.sort_unstable();
        catch_up_sources.dedup();
        catch_up_sources
    }

    /// Sends the membership to the voters when there is no leader and this node cannot become leader. The
    /// receivers may not know yet that they are voters, or this node may have been removed without being
    /// told.
    pub(super) fn announce_membership(&mut self) {
        let ChosenMembership { at, membership, .. } = self.log.membership();
        let own = self.identity.node;
        let knows_better = |(hinted, standing)| hinted > *at && standing == Standing::Removed;
        if self.hints.barred.is_some_and(knows_better) {
            return;
        }
        let has_left = membership.member(own).is_none();
        let asked = |node: &NodeId| *node != own && !(has_left && self.hints.informed.contains(node));
        let to = membership.voters().filter(asked).collect();
        let message = Message::Members { at: *at, membership: membership.clone() };
        self.send_all(to, message);
    }

    /// Records that `node` knows the current membership if its commit index `chosen` covers it.
    pub(super) fn note_informed(&mut self, node: NodeId, chosen: Slot) {
        if chosen >= self.log.membership().at {
            self.hints.informed.insert(node);
        }
    }
}

/// Pending commands on a node that is being removed.
impl Base {
    /// Rejects unsent commands if this node is draining or removed. A removed node that hears from a leader
    /// may have been added again, so it keeps them.
    pub(super) fn refuse_when_leaving(&mut self) {
        let may_stay = || self.leader().is_some() || self.standing() != Standing::Removed;
        if !self.requests.proposals.has_waiting() || (!self.requests.is_draining() && may_stay()) {
            return;
        }
        let reason = Rejection::Leaving;
        let refused = self.requests.proposals.take_waiting();
        self.outputs.extend(refused.map(|token| Output::Rejected { token, reason }));
    }

    /// Completes in-flight commands as unknown on a removed node, which will not hear from a leader again.
    /// Entries already known to be chosen are learned and applied first.
    pub(super) fn end_proposals_of_removed(&mut self) {
        let hears_more = self.leader().is_some() || self.applying.applied() < self.log.known();
        if hears_more || !self.requests.proposals.has_numbered() || self.standing() != Standing::Removed {
            return;
        }
        let unknown = self.requests.proposals.give_up();
        self.outputs.extend(unknown.map(|token| Output::Unknown { token }));
    }
}

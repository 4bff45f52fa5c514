//! This node's standing in its group, and the handling of nodes that are joining, removed or not admitted.

use alloc::{string::String, vec::Vec};

use super::{
    Base, alarm::Alarm, io::Output, log::NewlyChosen, message::Message, rejection::Rejection,
    report::AcceptorId, status::Standing,
};
use crate::types::{ChosenMembership, Membership, NodeId, Role, Slot, Time};

/// Hints from peers about memberships that this node has not learned from the log yet.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct MembershipHints {
    /// The slot of a later membership that bars this node from voting, and this node's standing in it.
    barred: Option<(Slot, Standing)>,
    barred_since: Time,
    /// The newest membership that a peer has sent, and its slot. A lagging or joining node uses it to find
    /// its peers.
    members: (Slot, Membership),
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

    /// Forgets a reported membership whose slot this node may have to help choose again, because the only peer that
    /// knew the outcome is gone. Its removal may be only on a witness. Called at each election timeout.
    pub(super) fn expire_hints(&mut self) {
        if self.now.since(self.hints.barred_since) >= self.config.election_timeout * 2 {
            self.hints
                .barred
                .take_if(|(at, standing)| *standing == Standing::Removed || self.log.get(*at).is_some());
        }
    }

    /// The newest chosen membership that this node has learned or has been sent, and its slot.
    pub(super) fn newest_membership(&self) -> (Slot, &Membership) {
        let (at, hinted) = &self.hints.members;
        let own = self.log.membership();
        if *at > own.at || own.membership.version == 0 { (*at, hinted) } else { (own.at, &own.membership) }
    }

    /// Whether a peer has sent a later membership that removes this node.
    pub(super) fn is_reported_removed(&self) -> bool {
        matches!(self.hints.barred, Some((at, Standing::Removed)) if at > self.log.membership().at)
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
        let has_log = (!has_lost || self.other_members().next().is_none())
            && !self.has_forgotten_after(self.log.chosen());
        self.is_voter() && !self.is_witness() && !self.is_replaying() && has_log && !self.is_disk_stalled()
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
        self.observer.on_membership(self.log.members());
        let ChosenMembership { at, membership, .. } = self.log.membership().clone();
        let leads_no_more = |leader: NodeId| !membership.voters().any(|voter| voter == leader);
        let has_to_go = self.leader_elsewhere().is_some_and(|leader| leads_no_more(leader.node));
        self.outputs.push_back(Output::Membership { at, membership });
        self.update_addresses();
        self.restart_introductions();
        if has_to_go {
            // The leader is no longer a voter and is about to step down.
            self.set_leader(None);
            self.schedule_early_election();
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
            self.hints.barred_since = self.now;
        }
        standing == Standing::Voter
    }

    /// Handles a peer's `Members` message.
    pub(super) fn on_members(&mut self, from: NodeId, at: Slot, membership: Membership) {
        if at == Slot::ZERO {
            self.note_empty_peer();
        }
        let latest = self.log.membership();
        if at <= latest.at && latest.membership.version > 0 {
            return self.confirm_to(from);
        }
        self.log.note_commit_index(from, at);
        // Former members may have the only copies of the log, and the first one to announce it may hang.
        self.log.note_source(from);
        // A peer that has lost its snapshot may know the slot of its membership, but not the members.
        if at > self.hints.members.0 && membership.version > 0 {
            self.hints.members = (at, membership);
            self.update_addresses();
        }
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

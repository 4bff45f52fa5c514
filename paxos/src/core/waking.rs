//! Wakes a quiesced replica, and handles the driver's connectivity and liveness reports. For how a group
//! quiesces, see [`leader::quiescence`](super::leader).

use alloc::vec::Vec;

use super::{Base, Replica, io::Input, message::Message, role::Role, transition::Transition};
use crate::planted::{self, Bug};
use crate::types::{Ballot, NodeId, Slot};

impl Replica {
    /// Whether the replica has quiesced: it sends nothing and has no timers until an input wakes it.
    pub const fn is_quiesced(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => leader.is_quiesced(),
            _ => self.base.election_at().is_none(),
        }
    }

    /// Wakes the replica if `input` creates work.
    pub(super) fn wake_for(&mut self, input: &Input) {
        let brings_work = match input {
            // A member that cannot start a pre-vote says in this way that it has no leader.
            Input::Message { from, message: Message::Members { at, .. }, .. }
                if self.role.leader().is_none() =>
            {
                let is_leader = self.base.leader().is_some_and(|ballot| ballot.node == *from);
                *at > Slot::ZERO && !is_leader && self.base.log.members().member(*from).is_some()
            }
            Input::Message { message, .. } => {
                self.role.leader().is_some() && !message.is_reply() && message.as_extension().is_none()
            }
            Input::HoldApply(_) | Input::Damaged { .. } => true,
            _ => input.is_request(),
        };
        if brings_work {
            self.wake();
        }
    }

    pub(super) fn wake(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.wake(&self.base);
        } else if self.is_quiesced() {
            // Restart the election timer. The leader is woken too, and gets the usual time to respond.
            self.base.expect_leader();
        }
    }

    /// Handles a new connection. A peer that is reachable but silent may not know of this node, so a leader
    /// wakes to send it the membership.
    pub(super) fn on_connected(&mut self, peer: NodeId) {
        self.base.send_evidence(peer);
        self.base.ask_unanswered(|voter| voter == peer);
        self.base.introductions.on_connected(peer);
        self.base.serving.suspect_loss(peer);
        if planted::is(Bug::UnheardPeerIsExcused) {
            return;
        }
        // Mark the peer as unheard even if it counts as alive: it may have restarted before the failure
        // detector noticed, and may then stay silent.
        self.base.nodes.on_connected(peer);
        if self.base.leads() && !self.base.nodes.is_alive(peer) {
            self.wake();
        }
    }

    /// Handles a lost connection. If the peer was the leader, it may be down, so an election starts early.
    pub(super) fn on_disconnected(&mut self, peer: NodeId) {
        self.base.nodes.on_disconnected(peer);
        self.base.on_source_disconnected(peer);
        if let Role::Leader(leader) = &mut self.role {
            leader.pause(peer);
        } else if self.base.leader().is_some_and(|ballot| ballot.node == peer) {
            self.transition(Transition::Follow(None));
            self.base.schedule_early_election();
        }
    }

    pub(super) fn on_peer_alive(&mut self, peer: NodeId) {
        let is_back = self.base.nodes.on_alive(peer);
        if is_back && self.base.leads() && !planted::is(Bug::ReturningPeerWakesNobody) {
            self.wake();
        }
    }

    pub(super) fn on_peer_silent(&mut self, peer: NodeId) {
        self.base.nodes.on_silent(peer);

        if !self.is_quiesced() {
            return;
        }
        if let Role::Leader(leader) = &self.role {
            if !leader.hears_quorum(&self.base) || self.base.nodes.is_unheard(peer) {
                self.wake();
            }
        } else if self.base.leader().is_some_and(|ballot| ballot.node == peer) {
            self.base.on_leader_down();
        }
    }

    /// Handles a pre-vote request. If this replica is quiesced, there are two cases. Either the sender is its
    /// leader, which has evidently stepped down, or the sender has lost contact with the leader, and the
    /// leader must wake and respond.
    pub(super) fn on_pre_vote(&mut self, from: NodeId, ballot: Ballot, chosen: Slot) {
        if self.is_quiesced() {
            if self.base.leader().is_some_and(|leader| leader.node == from && leader < ballot) {
                self.transition(Transition::StepDown);
            } else {
                self.wake();
            }
        }
        self.base.on_pre_vote(from, ballot, chosen);
    }
}

impl Base {
    /// Called at each election timeout. A quiesced leader does not notice that a running node has replaced its replica,
    /// and the new one may know no member. It therefore sends every node an empty request, which only wakes a leader.
    pub(super) fn wake_unknown_leader(&mut self) {
        if self.has_deleted_log() && self.newest_membership().1.version == 0 && !self.is_reported_removed() {
            for node in self.nodes.reachable().collect::<Vec<_>>() {
                self.send(node, Message::Learn { from: Slot(1), upto: Slot::ZERO });
            }
        }
    }
}

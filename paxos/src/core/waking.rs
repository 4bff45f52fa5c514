//! What wakes a replica that rests, and what its driver says of the peers' nodes. How a group comes to rest:
//! [`leader::rest`](super::leader).

use super::{Replica, io::Input, next::Next, role::Role};
use crate::planted;
use crate::types::{Ballot, NodeId, Slot};

impl Replica {
    /// Whether the replica rests: it sends nothing and has no timer, until something wakes it.
    pub const fn is_resting(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => leader.is_resting(),
            _ => self.base.election_at().is_none(),
        }
    }

    /// Whoever brings something to do wakes the replica.
    pub(super) fn wake_for(&mut self, input: &Input) {
        let brings_work = match input {
            Input::Message { message, .. } => self.role.leader().is_some() && !message.is_reply(),
            Input::HoldApply(_) | Input::Damaged { .. } => true,
            _ => input.is_request(),
        };
        if brings_work {
            self.wake();
        }
    }

    fn wake(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.wake(&self.base);
        } else if self.is_resting() {
            // The leader is woken too, and has the usual time to say something.
            self.base.expect_leader();
        }
    }

    /// This node can reach the peer. If it does not hear it, that may be because the peer does not know of this node: a
    /// leader has to tell it.
    pub(super) fn on_connected(&mut self, peer: NodeId) {
        if planted::is("unheard_peer_is_excused") {
            return;
        }
        // Even if it counts as alive: it may have restarted before it was missed, and still fall silent.
        self.base.nodes.unheard.insert(peer);
        if self.base.leads() && !self.base.nodes.is_alive(peer) {
            self.wake();
        }
    }

    /// The connection to a peer broke. If it leads, it may be dead: ask the others at once.
    pub(super) fn on_disconnected(&mut self, peer: NodeId) {
        self.base.nodes.unheard.remove(&peer);
        if let Role::Leader(leader) = &mut self.role {
            leader.pause(peer);
        } else if self.base.leader().is_some_and(|ballot| ballot.node == peer) {
            self.turn(Next::Follow(None));
            self.base.hasten_election();
        }
    }

    pub(super) fn on_peer_alive(&mut self, peer: NodeId) {
        self.base.nodes.silent.remove(&peer);
        self.base.nodes.unheard.remove(&peer);
        let is_back = self.base.nodes.alive.insert(peer);
        if is_back && self.base.leads() && !planted::is("returning_peer_wakes_nobody") {
            self.wake();
        }
    }

    pub(super) fn on_peer_silent(&mut self, peer: NodeId) {
        self.base.nodes.alive.remove(&peer);
        self.base.nodes.silent.insert(peer);
        if !self.is_resting() {
            return;
        }
        if let Role::Leader(leader) = &self.role {
            if !leader.hears_quorum(&self.base) || self.base.nodes.unheard.contains(&peer) {
                self.wake();
            }
        } else if self.base.leader().is_some_and(|ballot| ballot.node == peer) {
            self.base.miss_leader();
        }
    }

    /// Another node asks whether its candidacy has a chance. If it asks while this one rests, it is either the leader itself,
    /// which then leads no more, or somebody who misses the leader, which then has to say something.
    pub(super) fn on_canvass(&mut self, from: NodeId, ballot: Ballot, chosen: Slot) {
        if self.is_resting() {
            if self.base.leader().is_some_and(|leader| leader.node == from && leader < ballot) {
                self.turn(Next::StepDown);
            } else {
                self.wake();
            }
        }
        self.base.on_canvass(from, ballot, chosen);
    }
}

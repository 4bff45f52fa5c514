//! The part of a node that a change takes out of the group: it ends what its users have under way. What it is for, and the
//! leader's part, stand in [`leader::drain`](crate::core::leader).

use crate::core::{Base, message::Message};
use crate::types::Ballot;

use super::Requests;

/// How many heartbeats a node hears without being told to drain until it takes commands again: messages may be lost,
/// and overtake each other.
const MAX_UNTOLD_HEARTBEATS: u32 = 3;

/// What the present leader has said; forgotten when the leader changes.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Draining {
    /// Counts the drains of that leader.
    number: u64,
    /// How many of that leader's heartbeats came since it said so last.
    untold_heartbeats: u32,
    is_answer_due: bool,
}

impl Requests {
    /// Whether this node takes no commands, because the leader is about to take it out of the group.
    pub(crate) const fn is_draining(&self) -> bool {
        self.draining.is_some()
    }

    /// This node, which leads, is about to take itself out of the group.
    pub(crate) fn drain_own(&mut self, number: u64) {
        self.draining = Some(Draining { number, untold_heartbeats: 0, is_answer_due: false });
    }

    /// Nothing came of it: commands are taken again.
    pub(crate) fn stop_draining(&mut self) {
        self.draining = None;
    }

    /// A heartbeat of the leader that this node follows has come.
    pub(crate) fn heartbeat_came(&mut self) {
        if let Some(draining) = &mut self.draining {
            draining.untold_heartbeats += 1;
            if draining.untold_heartbeats > MAX_UNTOLD_HEARTBEATS {
                self.draining = None;
            }
        }
    }
}

impl Base {
    /// A leader takes this node out.
    pub(crate) fn on_drain(&mut self, ballot: Ballot, number: u64) {
        let is_old = |known: Draining| known.number > number;
        if self.leader() == Some(ballot) && !self.requests.draining.is_some_and(is_old) {
            let told = Draining { number, untold_heartbeats: 0, is_answer_due: true };
            self.requests.draining = Some(told);
        }
    }

    /// Tells the leader when nothing is open here.
    pub(crate) fn answer_drain(&mut self) {
        if let Some(told @ Draining { number, is_answer_due: true, .. }) = self.requests.draining
            && self.requests.proposals.count() == 0
            && let Some(ballot) = self.leader()
        {
            self.requests.draining = Some(Draining { is_answer_due: false, ..told });
            self.send(ballot.node, Message::Drained { ballot, number });
        }
    }
}

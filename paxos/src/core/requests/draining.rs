//! The part of a node that a change takes out of the group: it ends what its users have under way. What it is for, and the
//! leader's part, stand in [`leader::drain`](crate::core::leader).

use crate::core::{Base, message::Message};
use crate::types::Ballot;

use super::Requests;

/// How many heartbeats a node hears without being told to drain until it takes commands again: messages may be lost,
/// and overtake each other.
const MAX_UNTOLD_HEARTBEATS: u32 = 3;

/// What the leader has said.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Draining {
    /// The leader that says so.
    ballot: Ballot,
    /// Counts the drains of that leader.
    number: u64,
    /// How many of that leader's heartbeats came since it said so last.
    untold_heartbeats: u32,
    is_answer_due: bool,
}

impl Draining {
    pub(super) fn is_told_by(&self, leader: Option<Ballot>) -> bool {
        leader == Some(self.ballot)
    }
}

impl Requests {
    /// Whether this node takes no commands, because the leader is about to take it out of the group.
    pub(crate) const fn is_draining(&self) -> bool {
        self.draining.is_some()
    }

    /// This node, which leads, is about to take itself out of the group.
    pub(crate) fn drain_own(&mut self, ballot: Ballot, number: u64) {
        self.draining = Some(Draining { ballot, number, untold_heartbeats: 0, is_answer_due: false });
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
        let is_old = |known: Draining| known.ballot == ballot && known.number > number;
        if self.leader() == Some(ballot) && !self.requests.draining.is_some_and(is_old) {
            let told = Draining { ballot, number, untold_heartbeats: 0, is_answer_due: true };
            self.requests.draining = Some(told);
        }
    }

    /// Tells the leader when nothing is open here.
    pub(crate) fn answer_drain(&mut self) {
        let is_open = self.requests.proposals.count() > 0;
        if let Some(draining) = &mut self.requests.draining
            && draining.is_answer_due
            && !is_open
        {
            draining.is_answer_due = false;
            let Draining { ballot, number, .. } = *draining;
            self.send(ballot.node, Message::Drained { ballot, number });
        }
    }
}

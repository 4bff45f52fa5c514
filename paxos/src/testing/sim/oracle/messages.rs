//! The oracle's checks of outgoing messages.

use super::{Check, Oracle, ensure};
use crate::{
    core::Message,
    types::{Ballot, Incarnation, NodeId, Slot},
};

impl Oracle {
    /// Checks a message as it is sent.
    pub(in super::super) fn sent(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        message: &Message,
    ) -> Check {
        self.conformance.sent(node, message)?;
        match message {
            Message::Prepare { ballot, .. }
            | Message::Drain { ballot, .. }
            | Message::Accept { ballot, .. }
            | Message::Heartbeat { ballot, .. }
            | Message::TakeOver { ballot, .. }
            | Message::Rest { ballot, .. }
            | Message::Chosen { ballot, .. } => self.owned(node, incarnation, *ballot),
            Message::Learned { from, entries, .. } => {
                for (slot, accepted) in (from.0..).map(Slot).zip(entries) {
                    ensure!(
                        self.decided(slot) == Some(&accepted.entry),
                        "I4",
                        "{node} sends a value for slot {slot} as chosen, but it is not"
                    );
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// I6: a ballot belongs to one incarnation of one node, as the specification assumes.
    fn owned(&mut self, node: NodeId, incarnation: Incarnation, ballot: Ballot) -> Check {
        ensure!(ballot.node == node, "I6", "{node} uses ballot {ballot} of another node");
        let info = self.ballots.entry(ballot).or_default();
        let first = *info.incarnation.get_or_insert(incarnation);
        ensure!(
            first == incarnation,
            "I6",
            "{node} uses ballot {ballot} in incarnation {}, but already used it in incarnation {}",
            incarnation.0,
            first.0
        );
        Ok(())
    }
}

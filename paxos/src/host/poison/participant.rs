//! Every replica's part of the agreement to skip a command: it votes, follows decisions and passes them on.

use std::{collections::BTreeSet, sync::Arc, vec::Vec};

use super::guard::Guard;
use crate::{
    cluster::identity::belongs_to_group,
    recovery::poison::Skip,
    types::{GroupIdentity, Membership, NodeId, StorageId},
    wire::skip::{SkipMessage, Vote},
};

/// A replica as of one message. It needs no host, which may have halted or be stuck in `apply`.
pub(crate) struct Participant {
    pub(crate) node: NodeId,
    pub(crate) guard: Arc<Guard>,
    pub(crate) membership: Membership,
    pub(crate) identity: Option<GroupIdentity>,
}

/// What the node must do about a message.
#[derive(Default)]
pub(crate) struct Reaction {
    pub(crate) messages: Vec<(NodeId, SkipMessage)>,
    pub(crate) learned: Option<Learned>,
}

/// What a new decision means for the host.
pub(crate) enum Learned {
    /// The guard has stored it, so a paused state machine may be able to continue.
    Stored,
    /// This replica has already applied the skipped command.
    AlreadyApplied(Skip),
}

impl Participant {
    /// Handles a message from a replica whose group has the `claimed` identity. Blocks while it stores a record.
    pub(crate) fn receive(
        &self,
        (from, storage): (NodeId, StorageId),
        claimed: Option<GroupIdentity>,
        message: SkipMessage,
    ) -> Reaction {
        let is_trusted = belongs_to_group(&self.membership, self.identity, from, storage, claimed);
        let mut reaction = Reaction::default();
        match message {
            SkipMessage::Request(request) if is_trusted => {
                reaction.messages.push((from, SkipMessage::Vote(request, self.guard.vote(request))));
            }
            SkipMessage::Request(_) | SkipMessage::Vote(..) => {}
            SkipMessage::Decided { skips, is_reply } => {
                // A new replica has no identity yet, but it only has to acknowledge.
                if is_trusted && !skips.is_subset(&self.guard.decided()) {
                    reaction = self.learn(&skips);
                }
                let own = self.guard.decided();
                if skips == own {
                    self.guard.gate.open_for(from, storage);
                }
                if !is_reply {
                    reaction.messages.push((from, SkipMessage::Decided { skips: own, is_reply: true }));
                }
            }
        }
        reaction
    }

    /// The decisions, for each peer that has not acknowledged them.
    pub(crate) fn reminders(&self) -> Vec<(NodeId, SkipMessage)> {
        let peers =
            self.membership.members.iter().map(|member| member.node).filter(|node| *node != self.node);
        let message = SkipMessage::Decided { skips: self.guard.decided(), is_reply: false };
        self.guard.gate.take_uninformed(peers).into_iter().map(|peer| (peer, message.clone())).collect()
    }

    fn learn(&self, decided: &BTreeSet<Skip>) -> Reaction {
        // Close the gate first: the machine may continue, and take a snapshot, as soon as the guard knows.
        self.guard.gate.close();
        match self.guard.learn(decided) {
            Ok(()) => Reaction { messages: self.reminders(), learned: Some(Learned::Stored) },
            Err((skip, Vote::Applied)) => {
                Reaction { learned: Some(Learned::AlreadyApplied(skip)), ..Reaction::default() }
            }
            // The sender repeats the decision.
            Err((_, vote)) => {
                tracing::debug!(node = %self.node, ?vote, "cannot follow a decision yet");
                Reaction::default()
            }
        }
    }
}

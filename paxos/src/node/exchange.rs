//! Carries the messages that agree on skipping a poison command, between peers and within this node.

use std::sync::Weak;

use tokio::sync::{broadcast, mpsc};

use crate::{
    transport::Transport,
    types::{GroupId, Identity, NodeId, StorageId},
    wire::{
        Outgoing,
        skip::{Request, SkipFrame, Vote},
    },
};

/// Further messages are dropped, and their senders repeat them.
const MAX_QUEUED: usize = 256;

/// A message from a peer, or from this node to itself.
pub(super) type Received = ((NodeId, StorageId), SkipFrame);

/// A vote that has arrived, with the voter's node and disk.
type ReceivedVote = (GroupId, (NodeId, StorageId), Request, Vote);

#[derive(Clone)]
pub(super) struct Exchange {
    own: Identity,
    /// Weak, because a group's handles may outlive the node.
    transport: Weak<dyn Transport>,
    inbox: mpsc::Sender<Received>,
    pub(super) votes: broadcast::Sender<ReceivedVote>,
}

impl Exchange {
    /// Also returns the receiver of the messages for this node.
    pub(super) fn new(own: Identity, transport: Weak<dyn Transport>) -> (Self, mpsc::Receiver<Received>) {
        let (inbox, received) = mpsc::channel(MAX_QUEUED);
        (Self { own, transport, inbox, votes: broadcast::Sender::new(MAX_QUEUED) }, received)
    }

    /// Whether the node has been shut down.
    pub(super) fn is_closed(&self) -> bool {
        self.inbox.is_closed()
    }

    pub(super) fn deliver(&self, received: Received) {
        let _ = self.inbox.try_send(received);
    }

    /// Sends a message to a peer, or to this node itself. It may be lost.
    pub(super) fn send(&self, to: NodeId, message: SkipFrame) {
        if to == self.own.node {
            self.deliver(((to, self.own.storage), message));
        } else if let Some(transport) = self.transport.upgrade()
            && let Ok(frame) = Outgoing::encode_skip(self.own, message)
        {
            let _ = transport.send(to, &frame);
        }
    }
}

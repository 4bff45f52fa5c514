//! Messages of several groups that leave together.

use std::vec::Vec;

use super::{Halt, caught};
use crate::{
    transport::{Outgoing, Transport},
    types::NodeId,
};

/// What leaves with the next call of the transport, and whose it is.
pub(super) struct Outbox<S> {
    /// A sender adds its messages here, and then [signs](Self::sign) them.
    pub(super) frames: Vec<(NodeId, Outgoing)>,
    /// Each sender, with the index in `frames` at which its messages end.
    senders: Vec<(usize, S)>,
}

impl<S> Default for Outbox<S> {
    fn default() -> Self {
        Self { frames: Vec::new(), senders: Vec::new() }
    }
}

impl<S: Clone> Outbox<S> {
    /// All messages since the last signature are of this sender.
    pub(super) fn sign(&mut self, sender: S) {
        if self.frames.len() > self.signed() {
            self.senders.push((self.frames.len(), sender));
        }
    }

    /// Nothing leaves that was added since the last signature.
    pub(super) fn forget_unsigned(&mut self) {
        self.frames.truncate(self.signed());
    }

    /// Up to where the messages have a sender.
    fn signed(&self) -> usize {
        self.senders.last().map_or(0, |(end, _)| *end)
    }

    /// Sends everything; returns what was refused: whose message, and to which peer. A panic halts the node.
    pub(super) fn flush(&mut self, transport: &dyn Transport, halt: &Halt) -> Vec<(S, NodeId)> {
        if self.frames.is_empty() {
            return Vec::new();
        }
        let sent = caught("the transport panicked", || transport.send_all(&self.frames));
        let refused = sent.inspect_err(|why| halt.halt(why)).unwrap_or_default();
        let refused = refused.into_iter().filter_map(|(at, error)| {
            let (peer, _) = self.frames.get(at)?;
            tracing::debug!(%peer, %error, "the transport refused a message");
            let sender = self.senders.partition_point(|(end, _)| *end <= at);
            Some((self.senders.get(sender)?.1.clone(), *peer))
        });
        let refused = refused.collect();
        self.frames.clear();
        self.senders.clear();
        refused
    }
}

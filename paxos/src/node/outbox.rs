//! Batches the outgoing messages of several groups.

use std::vec::Vec;

use super::halt::Halt;
use crate::{
    support::unwind::caught,
    transport::{Outgoing, Transport},
    types::NodeId,
};

/// The frames for the next transport call, and their senders.
pub(super) struct Outbox<S> {
    /// A sender appends its messages here and then calls [`attribute_to`](Self::attribute_to).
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
    /// Records `sender` as the sender of all frames added since the previous call.
    pub(super) fn attribute_to(&mut self, sender: S) {
        if self.frames.len() > self.attributed_len() {
            self.senders.push((self.frames.len(), sender));
        }
    }

    /// Discards the frames added since the last `attribute_to`.
    pub(super) fn discard_unattributed(&mut self) {
        self.frames.truncate(self.attributed_len());
    }

    /// The number of frames that have a sender.
    fn attributed_len(&self) -> usize {
        self.senders.last().map_or(0, |(end, _)| *end)
    }

    /// Sends all frames, and returns the sender and peer of each refused one. A transport panic halts the
    /// node.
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

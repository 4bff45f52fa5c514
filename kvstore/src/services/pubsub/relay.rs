//! Sends published messages to the other nodes.
//!
//! A message that the transport does not take waits in the peer's backlog, and publishers wait while any
//! backlog is full. A backlog is dropped only if its peer is down or takes nothing for a long time. The peer
//! learns of that, and of messages lost with a connection, from the next [`Checkpoint`].

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use paxos::{Node, NodeId, internal::SmallMap};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::broadcast::{self, Checkpoint, Counts};

/// Publishers wait while a backlog exceeds this size.
const MAX_BACKLOG_BYTES: usize = 4 << 20;
/// What a message costs in a backlog, in addition to its bytes.
const OVERHEAD_BYTES: usize = 64;
/// How long a live peer that takes no message can delay publishers.
const MAX_STALL: Duration = Duration::from_secs(5);
/// Checkpoints are repeated at this interval, because they can be lost too.
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The first checkpoint after a message covers it, and the second shows that no other one is on its way.
const CHECKPOINTS_AFTER_MESSAGE: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct Relay {
    state: Mutex<State>,
    is_congested: watch::Sender<bool>,
    backlogged: Notify,
}

#[derive(Debug, Default)]
struct State {
    links: SmallMap<NodeId, Link>,
    published: Counts,
    checkpoints_due: u8,
    /// `None` until the first message.
    checkpoint_at: Option<Instant>,
}

impl Relay {
    pub(super) fn is_congested(&self) -> bool {
        *self.is_congested.borrow()
    }

    pub(super) async fn wait_for_capacity(&self) {
        let _ = self.is_congested.subscribe().wait_for(|is_congested| !is_congested).await;
    }

    /// Returns once [`flush`](Self::flush) has work to do.
    pub(super) async fn wait_for_backlog(&self) {
        while self.lock().links.values().all(|link| link.backlog.is_empty()) {
            self.backlogged.notified().await;
        }
    }

    /// Like the other methods that send, returns the number of messages that were dropped.
    pub(super) fn publish(&self, node: &Node, is_sharded: bool, channel: &[u8], payload: &[u8]) -> u64 {
        let mut state = self.lock();
        if state.links.is_empty() {
            state.update_peers(node);
        }
        if state.links.is_empty() {
            return 0;
        }
        let message = broadcast::encode(is_sharded, channel, payload).freeze();
        let now = Instant::now();
        state.published.add(channel);
        state.checkpoints_due = CHECKPOINTS_AFTER_MESSAGE;
        self.for_each_link(&mut state, |peer, link| link.push(message.clone(), now, sender(node, peer)))
    }

    pub(super) fn flush(&self, node: &Node, now: Instant) -> u64 {
        self.for_each_link(&mut self.lock(), |peer, link| link.flush(now, sender(node, peer)))
    }

    /// Catches up with the state of the peers, and sends them a checkpoint if one is due.
    pub(super) fn tick(&self, node: &Node, now: Instant) -> u64 {
        let mut state = self.lock();
        state.update_peers(node);
        let is_due = state.checkpoints_due > 0
            || state.checkpoint_at.is_some_and(|at| now >= at + IDLE_CHECKPOINT_INTERVAL);
        if !is_due {
            return self.for_each_link(&mut state, |_, _| 0);
        }
        state.checkpoints_due = state.checkpoints_due.saturating_sub(1);
        state.checkpoint_at = Some(now);
        let incarnation = node.incarnation();
        let published = state.published;
        self.for_each_link(&mut state, |peer, link| {
            let since_drop = link.dropped_at.map(|at| now.saturating_duration_since(at));
            link.push(Checkpoint { incarnation, published, since_drop }.encode(), now, sender(node, peer))
        })
    }

    /// Tells the peers that no more messages follow, so that they keep their subscribers when this node
    /// stops.
    pub(super) fn finish(&self, node: &Node) {
        self.flush(node, Instant::now());
        (0..CHECKPOINTS_AFTER_MESSAGE).for_each(|_| _ = self.tick(node, Instant::now()));
    }

    fn for_each_link(&self, state: &mut State, mut send: impl FnMut(NodeId, &mut Link) -> u64) -> u64 {
        let dropped = state.links.iter_mut().map(|(peer, link)| send(*peer, link)).sum();
        let largest = state.links.values().map(|link| link.bytes).max().unwrap_or_default();
        if largest > 0 {
            self.backlogged.notify_one();
        }
        if self.is_congested() != (largest > MAX_BACKLOG_BYTES) {
            self.is_congested.send_replace(largest > MAX_BACKLOG_BYTES);
        }
        dropped
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn sender(node: &Node, peer: NodeId) -> impl FnMut(&Bytes) -> bool {
    move |message| node.send_to(peer, message.clone())
}

impl State {
    fn update_peers(&mut self, node: &Node) {
        let mut peers = node.peers();
        peers.retain(|peer| !peer.is_witness);
        self.links.retain(|id, _| peers.iter().any(|peer| peer.node == *id));
        for peer in peers {
            self.links.entry(peer.node).or_default().is_down = peer.alive == Some(false);
        }
    }
}

/// The messages for one peer.
#[derive(Debug, Default)]
struct Link {
    backlog: VecDeque<Bytes>,
    bytes: usize,
    is_down: bool,
    /// Since when the transport has refused every message.
    refused_since: Option<Instant>,
    dropped_at: Option<Instant>,
}

impl Link {
    fn push(&mut self, message: Bytes, now: Instant, send: impl FnMut(&Bytes) -> bool) -> u64 {
        self.bytes += message.len() + OVERHEAD_BYTES;
        self.backlog.push_back(message);
        if self.backlog.len() == 1 { self.flush(now, send) } else { 0 }
    }

    fn flush(&mut self, now: Instant, mut send: impl FnMut(&Bytes) -> bool) -> u64 {
        while let Some(message) = self.backlog.pop_front_if(|message| send(message)) {
            self.bytes -= message.len() + OVERHEAD_BYTES;
            self.refused_since = None;
        }
        if self.backlog.is_empty()
            || now < *self.refused_since.get_or_insert(now) + MAX_STALL && !self.is_down
        {
            return 0;
        }
        self.bytes = 0;
        let dropped = self.backlog.drain(..).filter(|message| !Checkpoint::is_one(message)).count();
        if dropped > 0 {
            self.dropped_at = Some(now);
        }
        dropped as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_messages_wait_and_keep_their_order() {
        let mut link = Link::default();
        let now = Instant::now();
        let mut sent = Vec::new();
        assert_eq!(link.push("a".into(), now, |_| false) + link.push("b".into(), now, |_| true), 0);
        link.flush(now + 2 * MAX_STALL, |message| {
            sent.push(message.clone());
            true
        });
        assert_eq!((sent, link.bytes, link.dropped_at), (vec!["a".into(), "b".into()], 0, None));
    }

    #[test]
    fn a_peer_that_takes_nothing_delays_publishers_only_once() {
        let mut link = Link::default();
        let now = Instant::now();
        assert_eq!(link.push("a".into(), now, |_| false), 0);
        assert_eq!(link.flush(now + MAX_STALL, |_| false), 1);
        assert_eq!(link.push("b".into(), now + MAX_STALL, |_| false), 1);
        assert_eq!(link.push("c".into(), now + MAX_STALL, |_| true), 0);
        assert_eq!(link.push("d".into(), now + MAX_STALL, |_| false), 0);
        link.is_down = true;
        assert_eq!((link.flush(now + MAX_STALL, |_| false), link.bytes), (1, 0));
    }
}

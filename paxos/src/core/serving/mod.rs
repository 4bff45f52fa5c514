//! Sends chosen entries and snapshots to peers that are catching up, as fast as each link allows.
//!
//! A `Learn` or `FetchSnapshot` opens a [`Stream`], and each later one acknowledges everything before the
//! position that it asks for. The sender keeps a [window](window) of messages in flight beyond that position.
//! It has no timers: the receiver retries, and the sender decides whether a retry means that something was lost.
//!
//! | extension | from | meaning |
//! |---|---|---|
//! | `Window` | the receiver, before each request | It takes this many bytes beyond the requested position. Without this, as from releases before 0.2.2, one message is in flight at a time. |
//! | `Wait` | the sender | The answer is in flight, so asking another node would only add load. This overtakes the answer, which uses the bulk lane. |
//!
//! | concern | mechanism |
//! |---|---|
//! | filling the link | The window starts at 32 KiB and doubles per round trip until messages queue. Messages grow with it, from 8 KiB to 1 MiB. |
//! | heartbeats and commits on the same link | The window shrinks when messages queue for more than a quarter to a half of a heartbeat interval, whether in a socket, the network or the receiver. A fixed delay per message is no queue: the window then grows, so that fewer messages are needed. |
//! | memory | The window is at most half of `core::Config::max_peer_inflight_bytes`. A receiver stops acknowledging while its disk lags. |
//! | loss | The receiver retries, but the sender retransmits only after a timeout that follows the message's size and the measured progress, or after a broken connection. Until then it answers "wait", and the receiver does not turn to another peer. |
//! | a sender that hangs | After five unanswered requests for a snapshot, the receiver turns to the peer that has failed least recently. |
//! | releases before 0.2.2 | They send and receive one message at a time. Their retries are not answered twice. |

mod promise;
mod stream;
mod window;

use alloc::{vec, vec::Vec};

use bytes::Bytes;

use self::{
    promise::SentPromise,
    stream::{Stream, Subject},
};
pub(super) use self::{stream::MAX_IN_FLIGHT, window::Limits};
use super::{Base, extension::Extension, io::Output, message::Message};
use crate::{
    support::SmallMap,
    types::{Accepted, NodeId, Slot, Time},
    varint,
};

/// Maximum number of peers that are served at once. Further requests are dropped, and those peers retry or ask
/// another node.
const MAX_PEERS: usize = 64;

/// A stream ends after this many election timeouts without a request.
const IDLE_TIMEOUTS: u32 = 4;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Serving {
    peers: SmallMap<NodeId, Peer>,
    promise: Option<SentPromise>,
}

#[derive(Clone, Debug, Default, Hash)]
struct Peer {
    heard_at: Time,
    /// The window that applies to the peer's next request.
    advertised: Option<usize>,
    stream: Option<Stream>,
    /// An [`Output::LoadChunk`] is outstanding, possibly for an earlier stream.
    is_loading_chunk: bool,
}

impl Serving {
    fn stream(&mut self, peer: NodeId) -> Option<&mut Stream> {
        self.peers.get_mut(&peer)?.stream.as_mut()
    }

    /// How far each transfer has got, in slots or bytes.
    pub(super) fn positions(&self) -> impl Iterator<Item = u64> {
        self.peers.values().filter_map(|peer| Some(peer.stream.as_ref()?.next))
    }

    /// Answers the peer's next retry in full, because a message to it may have been lost.
    pub(super) fn suspect_loss(&mut self, peer: NodeId) {
        self.promise.take_if(|promise| promise.ballot.node == peer);
        if let Some(stream) = self.stream(peer) {
            stream.may_have_lost = true;
        }
    }
}

/// Requests.
impl Base {
    /// Sends a `Learn` or `FetchSnapshot`, preceded by this node's window.
    pub(super) fn request_transfer(&mut self, peer: NodeId, request: Message) {
        let mut window = Vec::new();
        varint::put(&mut window, Limits::of_log(&self.config).max_window as u64);
        self.send(peer, Extension::Window.message(vec![window.into()]));
        self.send(peer, request);
    }

    pub(super) fn on_window(&mut self, from: NodeId, mut payload: &[u8]) {
        if let Some(peer) = self.served_peer(from) {
            peer.advertised = varint::take(&mut payload).map(|bytes| bytes.try_into().unwrap_or(usize::MAX));
        }
    }

    pub(super) fn on_learn(&mut self, from: NodeId, first: Slot, upto: Slot) {
        if let Some(checkpoints) = &mut self.snapshots.checkpoints {
            checkpoints.note_learner(from, first.previous(), self.now);
        }
        let upto = upto.min(self.log.chosen());
        if first > upto || first == Slot::ZERO {
            return;
        }
        self.introduce([from]);
        self.note_reader(from, first.previous(), false);
        if let Some(stream) = self.on_request(from, Subject::Log, first.0) {
            stream.end = upto.next().0;
            self.serve(from);
        }
    }

    pub(super) fn on_fetch_snapshot(&mut self, from: NodeId, upto: Slot, offset: u64) {
        self.introduce([from]);
        let Some(upto) = self.snapshot_for(from, upto) else { return };
        self.note_reader(from, upto, true);
        if let Some(stream) = self.on_request(from, Subject::Snapshot(upto), offset) {
            if stream.is_idle() {
                // The next chunk reports the size, also if it is past the end.
                stream.end = u64::MAX;
            }
            self.serve(from);
        }
    }

    /// Passes a request to the peer's stream, and returns the stream.
    fn on_request(&mut self, from: NodeId, subject: Subject, position: u64) -> Option<&mut Stream> {
        let limits = subject.limits(&self.config);
        let now = self.now;
        let peer = self.served_peer(from)?;
        peer.stream.take_if(|stream| !stream.continues(subject, position));
        let stream = peer.stream.get_or_insert_with(|| Stream::new(subject, limits, position));
        let must_wait = stream.on_request(limits, position, now);
        stream.peer_window = peer.advertised.take();
        if must_wait {
            self.ask_to_wait(from);
        }
        self.serving.stream(from)
    }

    /// The state of a peer that has just been heard from. `None` if too many peers are being served.
    fn served_peer(&mut self, node: NodeId) -> Option<&mut Peer> {
        let now = self.now;
        let max_idle = self.config.election_timeout * IDLE_TIMEOUTS;
        let peers = &mut self.serving.peers;
        peers.retain(|_, peer| peer.is_loading_chunk || now.since(peer.heard_at) < max_idle);
        if peers.len() >= MAX_PEERS && !peers.contains_key(&node) {
            return None;
        }
        let peer = peers.entry(node).or_default();
        peer.heard_at = now;
        Some(peer)
    }

    fn ask_to_wait(&mut self, peer: NodeId) {
        self.send(peer, Extension::Wait.message(Vec::new()));
    }
}

/// Answers.
impl Base {
    /// Sends or loads as much as the peer's window allows.
    fn serve(&mut self, node: NodeId) {
        while let Some(Peer { stream: Some(stream), is_loading_chunk, .. }) =
            self.serving.peers.get_mut(&node)
            && let Some(max_bytes) = stream.next_message_bytes(stream.subject.limits(&self.config))
        {
            if let Subject::Snapshot(upto) = stream.subject {
                if !core::mem::replace(is_loading_chunk, true) {
                    self.outputs.push_back(Output::LoadChunk {
                        to: node,
                        upto,
                        offset: stream.next,
                        max_bytes,
                    });
                }
                return;
            }
            let first = Slot(stream.next);
            let end = Slot(stream.end);
            if first < self.log.first_in_memory() {
                // `Trimmed` would overtake the entries in flight.
                if stream.is_idle() || first > self.log.trimmed() {
                    self.load_for_peer(node, first, end.previous(), max_bytes);
                }
                return;
            }
            let entries = self.log.run(first, end, max_bytes).cloned().collect();
            if !self.send_learned(node, first, entries) {
                return;
            }
        }
    }

    /// Sends chosen entries from `first` on, and returns whether there were any. With none, the message only
    /// reports the commit index, and the peer then asks another node.
    pub(super) fn send_learned(&mut self, peer: NodeId, first: Slot, entries: Vec<Accepted>) -> bool {
        let count = entries.len() as u64;
        let bytes = entries.iter().map(|accepted| accepted.entry.size()).sum();
        if count > 0 {
            self.note_sent(peer, Subject::Log, first.0..first.plus(count).0, bytes);
        }
        self.send(peer, Message::Learned { from: first, entries, chosen: self.log.chosen() });
        count > 0
    }

    pub(super) fn on_entries_loaded(&mut self, peer: NodeId, first: Slot, entries: Vec<Accepted>) {
        if self.send_learned(peer, first, entries) {
            self.serve(peer);
        }
    }

    pub(super) fn on_chunk_loaded(&mut self, to: NodeId, upto: Slot, total: u64, offset: u64, data: Bytes) {
        if let Some(checkpoints) = &mut self.snapshots.checkpoints {
            checkpoints.note_chunk(upto, total);
        }
        if let Some(peer) = self.serving.peers.get_mut(&to) {
            peer.is_loading_chunk = false;
        }
        let subject = Subject::Snapshot(upto);
        if let Some(stream) = self.serving.stream(to).filter(|it| (it.subject, it.next) == (subject, offset))
        {
            stream.end = if data.is_empty() { offset } else { total };
        }
        if !data.is_empty() {
            self.note_sent(to, subject, offset..offset.saturating_add(data.len() as u64), data.len());
        }
        self.send(to, Message::SnapshotChunk { upto, total, offset, data });
        self.serve(to);
    }

    /// Adds a message to the peer's stream, unless the stream has moved while the message was being loaded.
    fn note_sent(&mut self, peer: NodeId, subject: Subject, positions: core::ops::Range<u64>, bytes: usize) {
        let is_next = |stream: &&mut Stream| (stream.subject, stream.next) == (subject, positions.start);
        let Some(stream) = self.serving.stream(peer).filter(is_next) else { return };
        // An entry cannot be split, so the first message may take longer than the peer expects.
        let may_be_late = stream.is_idle() && bytes > subject.limits(&self.config).initial_window();
        stream.on_sent(positions.end, bytes, self.now);
        if may_be_late && stream.peer_window.is_some() {
            self.ask_to_wait(peer);
        }
    }
}

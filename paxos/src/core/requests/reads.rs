//! Reads from local clients. The leader supplies and confirms the read index: see
//! [`leader::reads`](crate::core::leader).

use alloc::{
    collections::{BTreeSet, VecDeque},
    vec::Vec,
};
use core::mem;

use super::Requester;
use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
    rejection::Rejection,
};
use crate::types::{Incarnation, Slot, Time};

/// Maximum number of outstanding `ReadIndex` requests. Further reads wait and share the next one.
const MAX_READ_INDEX_REQUESTS: usize = 8;

/// Pending reads.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Reads {
    open: BTreeSet<Token>,
    /// Reads that are not yet part of a `ReadIndex` request or a heartbeat round.
    waiting: Vec<Token>,
    index_requests: VecDeque<ReadIndexRequest>,
    /// The last request id. It starts above the ids of earlier incarnations, so that replies to those are
    /// ignored.
    last_request_id: u64,
}

/// A `ReadIndex` request to a remote leader.
#[derive(Clone, Debug, Hash)]
struct ReadIndexRequest {
    number: u64,
    reads: Vec<Token>,
    ask_at: Time,
}

impl Reads {
    pub(super) fn new(incarnation: Incarnation) -> Self {
        Self { last_request_id: incarnation.0 << 20, ..Self::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty() && self.index_requests.is_empty()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.index_requests.is_empty()
    }

    /// Schedules all outstanding requests to be resent to a new leader.
    pub(super) fn ask_again(&mut self, now: Time) {
        for request in &mut self.index_requests {
            request.ask_at = now;
        }
    }

    /// Requeues the reads of outstanding requests, because this node is now the leader.
    pub(crate) fn requeue(&mut self) {
        let asked = self.index_requests.drain(..).flat_map(|request| request.reads);
        self.waiting.extend(asked);
    }

    /// Takes the queued reads for the local leader to confirm.
    pub(crate) fn take_waiting(&mut self) -> impl Iterator<Item = Token> {
        self.waiting.drain(..).filter(|read| self.open.contains(read))
    }

    /// Cancels a read. Returns whether it was pending.
    pub(super) fn cancel(&mut self, token: Token) -> bool {
        let was_open = self.open.remove(&token);
        // Without a quorum no round starts, so cancelled reads would accumulate in `waiting`.
        if self.waiting.len() > 2 * self.open.len() {
            self.waiting.retain(|token| self.open.contains(token));
        }
        was_open
    }
}

impl Base {
    pub(crate) fn on_read(&mut self, token: Token) {
        let leader = self.leader().map(|ballot| ballot.node);
        let reads = &mut self.requests.reads;
        let reason = if !self.config.forward && leader != Some(self.identity.node) {
            Rejection::NotLeader { leader }
        } else if reads.open.len() >= self.config.max_pending_reads {
            Rejection::Overloaded
        } else {
            reads.open.insert(token);
            reads.waiting.push(token);
            return;
        };
        self.outputs.push_back(Output::Rejected { token, reason });
    }

    /// Delivers a read index to its requester. `None` means that this node cannot confirm the read, which
    /// must be retried.
    pub(crate) fn answer_read(&mut self, requester: Requester, slot: Option<Slot>) {
        let reads = &mut self.requests.reads;
        match (requester, slot) {
            (Requester::Peer { node, number: token }, _) => {
                self.send(node, Message::ReadIndexReply { token, slot });
            }
            (Requester::Own(token), None) => reads.waiting.extend(reads.open.get(&token)),
            (Requester::Own(token), Some(slot)) => {
                if reads.open.remove(&token) {
                    self.outputs.push_back(Output::ReadReady { token, slot, lease: None });
                }
            }
        }
    }

    /// Sends one `ReadIndex` for all queued reads to a remote leader, and retransmits overdue requests.
    pub(crate) fn ask_for_reads(&mut self) {
        let Some(leader) = self.leader_elsewhere().filter(|_| self.requests.reads.has_waiting()) else {
            return;
        };
        let (now, again_at) = (self.now, self.retry_at());
        let Reads { waiting, index_requests, last_request_id, .. } = &mut self.requests.reads;
        if !waiting.is_empty() && index_requests.len() < MAX_READ_INDEX_REQUESTS {
            *last_request_id += 1;
            index_requests.push_back(ReadIndexRequest {
                number: *last_request_id,
                reads: mem::take(waiting),
                ask_at: now,
            });
        }
        for request in index_requests.iter_mut().filter(|request| request.ask_at <= now) {
            request.ask_at = again_at;
            let message = Message::ReadIndex { token: request.number };
            self.outputs.push_back(Output::Send { to: leader.node.into(), message });
        }
    }

    /// Handles a `ReadIndexReply`. If `slot` is `None`, the request is retried after a heartbeat interval.
    pub(crate) fn on_read_index_reply(&mut self, number: u64, slot: Option<Slot>) {
        let index_requests = &mut self.requests.reads.index_requests;
        let Some(at) = index_requests.iter().position(|request| request.number == number) else {
            return;
        };
        if slot.is_none() {
            index_requests[at].ask_at = self.now.plus(self.config.heartbeat_interval);
        } else if let Some(request) = index_requests.remove(at) {
            for token in request.reads {
                self.answer_read(Requester::Own(token), slot);
            }
        }
    }

    pub(crate) fn read_index_deadline(&self) -> Option<Time> {
        self.leader_elsewhere()?;
        self.requests.reads.index_requests.iter().map(|request| request.ask_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancelled_reads_do_not_accumulate_without_a_quorum() {
        let mut reads = Reads::new(Incarnation(1));
        for token in (0..1_000).map(Token) {
            reads.open.insert(token);
            reads.waiting.push(token);
            assert!(reads.cancel(token));
        }
        assert!(reads.waiting.len() < 10);
    }
}

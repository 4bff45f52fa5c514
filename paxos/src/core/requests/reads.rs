//! Reads from local clients. The leader supplies and confirms the read index: see
//! [`leader::reads`](crate::core::leader).

use alloc::{collections::BTreeSet, vec::Vec};
use core::mem;

use super::{Endorsement, ReadRounds, Requester};
use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
    rejection::Rejection,
};
use crate::types::{Incarnation, Slot, Time};

/// Pending reads.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Reads {
    open: BTreeSet<Token>,
    /// Reads that are not yet part of a `ReadIndex` request or a heartbeat round.
    waiting: Vec<Token>,
    /// The unanswered `ReadIndex` requests to the current leader, by request id.
    requests: ReadRounds<Vec<Token>>,
    /// The last request id. It starts far from the ids of other incarnations, so that replies to those are
    /// ignored.
    last_request_id: u64,
    /// When to retransmit the last request, whose reply answers all of `requests`.
    ask_at: Time,
}

impl Reads {
    pub(super) fn new(incarnation: Incarnation) -> Self {
        // The golden ratio spreads consecutive incarnations, and the shift leaves space for counting.
        Self {
            last_request_id: incarnation.0.wrapping_sub(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 1,
            ..Self::default()
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty() && self.requests.is_empty()
    }

    pub(crate) const fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Requeues the reads of all unanswered requests, because the leader has changed.
    pub(super) fn requeue(&mut self) {
        let asked = self.requests.end_upto(u64::MAX).flatten();
        self.waiting.extend(asked.filter(|read| self.open.contains(read)));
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

    /// Sends one `ReadIndex` for all queued reads to a remote leader, or retransmits the last one.
    pub(crate) fn ask_for_reads(&mut self) {
        let Some(ballot) = self.leader_elsewhere() else { return };
        let now = self.now;
        let reads = &mut self.requests.reads;
        if reads.has_waiting() && reads.requests.may_start(now, &self.config) {
            reads.last_request_id += 1;
            reads.requests.start(reads.last_request_id, now, mem::take(&mut reads.waiting));
        } else if reads.requests.is_empty() || now < reads.ask_at {
            return;
        }
        let request = reads.last_request_id;
        self.requests.reads.ask_at = self.retry_at();
        // The leader decides whether the two are a quorum. This check only saves a useless message.
        if self.log.members().quorum() == 2 && self.is_voter() {
            debug_assert!(self.log.promised() <= ballot, "a higher promise ends the following of a leader");
            self.send(ballot.node, Endorsement { ballot, request }.message());
        }
        self.send(ballot.node, Message::ReadIndex { token: request });
    }

    /// Handles a `ReadIndexReply`. If `slot` is `None`, the request is retried after a heartbeat interval.
    pub(crate) fn on_read_index_reply(&mut self, number: u64, slot: Option<Slot>) {
        let Reads { open, requests, ask_at, .. } = &mut self.requests.reads;
        if !requests.contains(number) {
            return;
        }
        let Some(slot) = slot else {
            *ask_at = self.now.plus(self.config.heartbeat_interval);
            return;
        };
        let answered = requests.end_upto(number).flatten().filter(|token| open.remove(token));
        self.outputs.extend(answered.map(|token| Output::ReadReady { token, slot, lease: None }));
    }

    pub(crate) fn read_index_deadline(&self) -> Option<Time> {
        let reads = &self.requests.reads;
        if reads.requests.is_empty() {
            return None;
        }
        let next_at = reads.requests.next_at(&self.config).filter(|_| reads.has_waiting());
        Some(next_at.map_or(reads.ask_at, |at| at.min(reads.ask_at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_replica_does_not_reach_the_request_ids_of_its_successors() {
        let first = |number| Reads::new(Incarnation(number)).last_request_id;
        for distance in (1..1_000).chain((10..60).map(|bits| 1 << bits)) {
            assert!(first(7).abs_diff(first(7 + distance)) > 1 << 48);
        }
    }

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

//! Reads from local clients. The leader supplies and confirms the read index: see
//! [`leader::reads`](crate::core::leader).

use alloc::{
    collections::{BTreeSet, VecDeque},
    vec::Vec,
};
use core::mem;

use super::Asker;
use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
    rejection::Rejection,
};
use crate::types::{Incarnation, Slot, Time};

/// Maximum number of outstanding `ReadIndex` requests. Further reads wait and share the next one.
const MAX_OPEN_QUESTIONS: usize = 8;

/// Pending reads.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Reads {
    open: BTreeSet<Token>,
    /// Reads that are not yet part of a `ReadIndex` request or a heartbeat round.
    waiting: Vec<Token>,
    questions: VecDeque<Question>,
    /// The last request id. It starts above the ids of earlier incarnations, so that replies to those are
    /// ignored.
    last_question: u64,
}

/// A `ReadIndex` request to a remote leader.
#[derive(Clone, Debug, Hash)]
struct Question {
    number: u64,
    reads: Vec<Token>,
    ask_at: Time,
}

impl Reads {
    pub(super) fn new(incarnation: Incarnation) -> Self {
        Self { last_question: incarnation.0 << 20, ..Self::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty() && self.questions.is_empty()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.questions.is_empty()
    }

    /// Schedules all outstanding requests to be resent to a new leader.
    pub(super) fn ask_again(&mut self, now: Time) {
        for question in &mut self.questions {
            question.ask_at = now;
        }
    }

    /// Requeues the reads of outstanding requests, because this node is now the leader.
    pub(crate) fn take_back(&mut self) {
        let asked = self.questions.drain(..).flat_map(|question| question.reads);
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
    pub(crate) fn answer_read(&mut self, asker: Asker, slot: Option<Slot>) {
        let reads = &mut self.requests.reads;
        match (asker, slot) {
            (Asker::Peer { node, number: token }, _) => {
                self.send(node, Message::ReadIndexReply { token, slot });
            }
            (Asker::Own(token), None) => reads.waiting.extend(reads.open.get(&token)),
            (Asker::Own(token), Some(slot)) => {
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
        let (now, again_at) = (self.now, self.ask_again_at());
        let Reads { waiting, questions, last_question, .. } = &mut self.requests.reads;
        if !waiting.is_empty() && questions.len() < MAX_OPEN_QUESTIONS {
            *last_question += 1;
            questions.push_back(Question { number: *last_question, reads: mem::take(waiting), ask_at: now });
        }
        for question in questions.iter_mut().filter(|question| question.ask_at <= now) {
            question.ask_at = again_at;
            let message = Message::ReadIndex { token: question.number };
            self.outputs.push_back(Output::Send { to: leader.node.into(), message });
        }
    }

    /// Handles a `ReadIndexReply`. If `slot` is `None`, the request is retried after a heartbeat interval.
    pub(crate) fn on_read_index_reply(&mut self, number: u64, slot: Option<Slot>) {
        let questions = &mut self.requests.reads.questions;
        let Some(at) = questions.iter().position(|question| question.number == number) else {
            return;
        };
        if slot.is_none() {
            questions[at].ask_at = self.now.plus(self.config.heartbeat_interval);
        } else if let Some(question) = questions.remove(at) {
            for token in question.reads {
                self.answer_read(Asker::Own(token), slot);
            }
        }
    }

    pub(crate) fn questions_deadline(&self) -> Option<Time> {
        self.leader_elsewhere()?;
        self.requests.reads.questions.iter().map(|question| question.ask_at).min()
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

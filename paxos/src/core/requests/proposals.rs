//! Queues, numbers and forwards the commands of local clients.

use alloc::{collections::VecDeque, vec::Vec};

use bytes::Bytes;

use super::{Requester, Requests};
use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
    rejection::Rejection,
};
use crate::types::{Ballot, Entry, Incarnation, Time};

/// Limits unacknowledged forwarded commands to this many full messages.
const MAX_FORWARDS: usize = 4;

#[derive(Clone, Debug, Hash)]
struct Proposal {
    token: Token,
    command: Bytes,
    /// The client has stopped waiting.
    cancelled: bool,
}

impl Proposal {
    /// The bytes that the command counts towards the forwarding limits.
    fn size(&self) -> usize {
        self.command.len() + Entry::OVERHEAD
    }
}

/// Pending commands, oldest first. Those in `numbered` have a sequence number and may be in flight. Those in
/// `waiting` have never been proposed or forwarded, so they can safely be rejected.
///
/// Invariants: `first <= propose_next <= end()` and `first <= forward_acked <= forward_next <= end()`.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Proposals {
    numbered: VecDeque<Proposal>,
    waiting: VecDeque<Proposal>,
    /// The sequence number of the front of `numbered`, which is the next command to be applied.
    first: u64,
    /// The next sequence number to propose while this node leads.
    propose_next: u64,
    /// The next sequence number to forward to the current leader.
    forward_next: u64,
    /// The current leader has acknowledged all lower sequence numbers.
    forward_acked: u64,
    /// Bytes of the commands in `forward_acked..forward_next`.
    forwarding_bytes: usize,
    /// When to ask the leader whether the unacknowledged commands have arrived.
    forward_again_at: Time,
    /// The commands below this sequence number were forwarded before such a probe.
    forward_probed: u64,
    bytes: usize,
}

impl Proposals {
    pub(super) fn new() -> Self {
        Self { first: 1, propose_next: 1, forward_next: 1, forward_acked: 1, ..Self::default() }
    }

    pub(crate) fn count(&self) -> usize {
        self.numbered.len() + self.waiting.len()
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The sequence number that the next waiting command will get.
    pub(crate) fn end(&self) -> u64 {
        self.first + self.numbered.len() as u64
    }

    /// Whether any command may be in flight.
    pub(crate) fn has_numbered(&self) -> bool {
        !self.numbered.is_empty()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn numbered(&self, sequence: u64) -> Option<&Proposal> {
        let index = sequence.checked_sub(self.first)?;
        self.numbered.get(usize::try_from(index).ok()?)
    }

    fn drop_cancelled(&mut self) {
        while let Some(pending) = self.waiting.pop_front_if(|pending| pending.cancelled) {
            self.bytes -= pending.command.len();
        }
    }

    /// Assigns a sequence number to the next waiting command.
    fn number_next(&mut self) {
        self.drop_cancelled();
        self.numbered.extend(self.waiting.pop_front());
    }

    /// Numbers a command that has no client and counts as proposed, unless others are in flight.
    #[cfg(feature = "runtime")]
    pub(crate) fn number_substitute(&mut self, command: Bytes) -> Option<u64> {
        if self.has_numbered() {
            return None;
        }
        self.bytes += command.len();
        // The host's tokens begin at 1, so `numbered` stays sorted.
        self.numbered.push_back(Proposal { token: Token(0), command, cancelled: true });
        self.propose_next = self.end();
        Some(self.first)
    }

    /// Resumes proposing at sequence number `next` after this node becomes leader. This node's commands with
    /// lower numbers are already in the log.
    pub(crate) fn propose_from(&mut self, next: u64) {
        self.propose_next = next.clamp(self.first, self.end());
    }

    pub(crate) fn has_unproposed(&self) -> bool {
        self.propose_next < self.end() || !self.waiting.is_empty()
    }

    pub(crate) fn has_unforwarded(&self) -> bool {
        self.forward_next < self.end() || !self.waiting.is_empty()
    }

    /// Takes commands for this node to propose as leader, for as long as `fits` accepts their lengths.
    /// Returns the first sequence number and the commands.
    pub(crate) fn take_to_propose<F: FnMut(usize) -> bool>(
        &mut self,
        fits: &mut F,
    ) -> (u64, impl ExactSizeIterator<Item = &Bytes> + Clone + use<'_, F>) {
        let sequence = self.propose_next;
        let start = (sequence - self.first) as usize;
        let mut end =
            start + self.numbered.range(start..).take_while(|next| fits(next.command.len())).count();
        if end == self.numbered.len() {
            while let Some(next) =
                self.waiting.pop_front_if(|next| next.cancelled || fits(next.command.len()))
            {
                if next.cancelled {
                    self.bytes -= next.command.len();
                } else {
                    self.numbered.push_back(next);
                }
            }
            end = self.numbered.len();
        }
        self.propose_next = self.first + end as u64;
        (sequence, self.numbered.range(start..end).map(|pending| &pending.command))
    }

    fn forwarded_upto(&mut self, expected: u64) {
        while self.forward_acked < expected.min(self.forward_next) {
            let bytes = self.numbered(self.forward_acked).map_or(0, Proposal::size);
            self.forwarding_bytes -= bytes;
            self.forward_acked += 1;
        }
    }

    /// Restarts forwarding from the oldest pending command, for a new leader.
    pub(super) fn restart_forwarding(&mut self) {
        self.rewind_forwards(self.first);
    }

    /// Restarts forwarding from sequence number `to`.
    fn rewind_forwards(&mut self, to: u64) {
        self.forward_next = to;
        self.forward_acked = to;
        self.forwarding_bytes = 0;
        self.forward_probed = 0;
    }

    /// Removes an applied command, which must be the oldest one. Returns its token if the client is still
    /// waiting.
    #[inline]
    pub(crate) fn applied(&mut self, sequence: u64) -> Option<Token> {
        if sequence != self.first {
            return None;
        }
        self.forwarded_upto(sequence + 1);
        let pending = self.numbered.pop_front()?;
        self.first += 1;
        self.bytes -= pending.command.len();
        self.propose_next = self.propose_next.max(self.first);
        if self.forward_next < self.first {
            self.rewind_forwards(self.first);
        }
        (!pending.cancelled).then_some(pending.token)
    }

    /// Removes the unnumbered commands and yields the tokens of those not cancelled.
    pub(crate) fn take_waiting(&mut self) -> impl Iterator<Item = Token> + use<> {
        let waiting = core::mem::take(&mut self.waiting);
        self.bytes -= waiting.iter().map(|pending| pending.command.len()).sum::<usize>();
        let open = waiting.into_iter().filter(|pending| !pending.cancelled);
        open.map(|pending| pending.token)
    }

    /// Takes as many commands to forward as fit in one message.
    fn next_to_forward(&mut self, max_bytes: usize) -> Vec<Bytes> {
        let mut commands = Vec::new();
        let mut bytes = 0;
        loop {
            if self.forward_next == self.end() {
                self.number_next();
            }
            let Some(pending) = self.numbered(self.forward_next) else {
                break;
            };
            let size = pending.size();
            if !commands.is_empty() && bytes + size > max_bytes {
                break;
            }
            bytes += size;
            commands.push(pending.command.clone());
            self.forward_next += 1;
        }
        self.forwarding_bytes += bytes;
        commands
    }

    /// Removes the commands below `next`, which a snapshot covers, and yields the tokens of those not
    /// cancelled.
    pub(crate) fn covered(&mut self, next: u64) -> impl Iterator<Item = Token> {
        (self.first..next).filter_map(|sequence| self.applied(sequence))
    }

    /// Cancels all numbered commands and yields the tokens of those not already cancelled.
    pub(crate) fn give_up(&mut self) -> impl Iterator<Item = Token> {
        let numbered = self.numbered.iter_mut().filter(|pending| !pending.cancelled);
        numbered.map(|pending| {
            pending.cancelled = true;
            pending.token
        })
    }
}

impl Base {
    pub(crate) fn on_propose(&mut self, token: Token, command: Bytes) {
        let leader = self.leader().map(|ballot| ballot.node);
        let proposals = &mut self.requests.proposals;
        let reason = if command.len() > self.config.max_command_bytes {
            Rejection::TooLarge
        } else if !self.config.forward && leader != Some(self.identity.node) {
            Rejection::NotLeader { leader }
        } else if proposals.count() >= self.config.max_pending_commands
            || proposals.bytes + command.len() > self.config.max_pending_bytes
        {
            Rejection::Overloaded
        } else {
            proposals.bytes += command.len();
            proposals.waiting.push_back(Proposal { token, command, cancelled: false });
            return;
        };
        self.outputs.push_back(Output::Rejected { token, reason });
    }

    /// Cancels a command, membership change or read.
    pub(crate) fn on_cancel(&mut self, token: Token) {
        let cancel = |pending: &mut VecDeque<Proposal>| {
            let found = pending.binary_search_by_key(&token, |pending| pending.token);
            found.is_ok_and(|index| !core::mem::replace(&mut pending[index].cancelled, true))
        };
        let Requests { proposals, changes, unconfirmed, reads, .. } = &mut self.requests;
        if cancel(&mut proposals.waiting) {
            proposals.drop_cancelled();
            self.outputs.push_back(Output::Rejected { token, reason: Rejection::Expired });
        } else if cancel(&mut proposals.numbered)
            || changes.extract_if(|_, asked| asked.token == token).count() > 0
            || unconfirmed.extract_if(.., |(requester, _)| *requester == Requester::Own(token)).count() > 0
        {
            self.outputs.push_back(Output::Unknown { token });
        } else if reads.cancel(token) {
            self.outputs.push_back(Output::Rejected { token, reason: Rejection::Expired });
        }
    }

    /// Forwards new commands to a remote leader. After a timeout, an empty `Forward` probes for the
    /// unacknowledged ones. It queues behind them, so its answer distinguishes a loss from a slow link.
    pub(crate) fn forward_waiting(&mut self) {
        let Some(ballot) = self.leader_elsewhere().filter(|_| self.requests.proposals.count() > 0) else {
            return;
        };
        let again_at = self.retry_at();
        let max_message_bytes = self.config.max_message_bytes;
        let proposals = &mut self.requests.proposals;
        if proposals.forward_next > proposals.forward_acked && self.now >= proposals.forward_again_at {
            proposals.forward_again_at = again_at;
            if proposals.forward_probed <= proposals.forward_acked {
                proposals.forward_probed = proposals.forward_next;
            }
            let incarnation = self.incarnation;
            let first = proposals.forward_next;
            self.send(ballot.node, Message::Forward { ballot, incarnation, first, commands: Vec::new() });
        }
        while self.requests.proposals.forwarding_bytes < max_message_bytes * MAX_FORWARDS {
            let proposals = &mut self.requests.proposals;
            if proposals.forward_next == proposals.forward_acked {
                proposals.forward_again_at = again_at;
            }
            let first = proposals.forward_next;
            let commands = proposals.next_to_forward(max_message_bytes);
            if commands.is_empty() {
                return;
            }
            let incarnation = self.incarnation;
            self.send(ballot.node, Message::Forward { ballot, incarnation, first, commands });
        }
    }

    pub(crate) fn on_forwarded(&mut self, ballot: Ballot, incarnation: Incarnation, expected: u64) {
        let is_addressee = incarnation == self.incarnation && self.leader() == Some(ballot);
        let again_at = self.retry_at();
        let proposals = &mut self.requests.proposals;
        if is_addressee && expected > proposals.forward_acked {
            proposals.forwarded_upto(expected);
            proposals.forward_again_at = again_at;
        } else if is_addressee && expected == proposals.forward_acked && expected < proposals.forward_probed {
            proposals.rewind_forwards(expected);
        }
    }

    pub(crate) fn forward_deadline(&self) -> Option<Time> {
        let proposals = &self.requests.proposals;
        let waits = proposals.forward_next > proposals.forward_acked;
        self.leader_elsewhere().filter(|_| waits).map(|_| proposals.forward_again_at)
    }
}

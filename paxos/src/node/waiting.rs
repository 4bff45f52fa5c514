//! A group's pending requests and their deadlines.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, BinaryHeap, HashMap},
    hash::{BuildHasherDefault, Hasher},
    time::Duration,
    vec::Vec,
};

use tokio::time::Instant;

use super::{
    admission::{Admissions, Weight},
    request::{ReadRequest, Reply, Responder},
    trace::Trace,
};
use crate::{
    core::Token,
    error::{ChangeError, TransferError},
    types::{Ballot, Membership, NodeId, Slot, Time},
};

/// The longest pause of the timeouts, so that requests to a hung machine still fail.
const MAX_PAUSE: Duration = Duration::from_mins(1);

pub(super) enum Waiter {
    Change(Responder<Result<Membership, ChangeError>>),
    Proposal {
        reply: Reply,
        since: Instant,
        bytes: usize,
    },
    /// A read. `slot` is set once the slot that must be applied first is known.
    Read {
        request: ReadRequest,
        slot: Option<Slot>,
        /// The ballot whose lease must still hold after the query has run.
        lease: Option<Ballot>,
    },
    Transfer(Responder<Result<NodeId, TransferError>>),
}

/// All waiters, by token. Tokens ascend, as the replica requires.
#[derive(Default)]
pub(super) struct Waiting {
    last: u64,
    waiters: HashMap<Token, Waiter, BuildHasherDefault<TokenHasher>>,
    /// The reads whose slot is known, ordered by slot.
    reads: BTreeSet<(Slot, Token)>,
    /// Each deadline minus `paused_for` at the time it was added, so that a pause postpones all at once.
    deadlines: BinaryHeap<Reverse<(Time, Token)>>,
    /// The total length of all finished pauses.
    paused_for: Duration,
    paused_since: Option<Time>,
}

/// Tokens are generated locally, so a multiplicative hash is sufficient.
#[derive(Default)]
struct TokenHasher(u64);

impl Hasher for TokenHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32);
    }
}

impl Waiting {
    pub(super) fn add(&mut self, waiter: Waiter, deadline: Option<Time>) -> Token {
        self.last += 1;
        let token = Token(self.last);
        self.waiters.insert(token, waiter);
        if let Some(deadline) = deadline {
            let deadline = Time::at(deadline.since_origin().saturating_sub(self.paused_for));
            self.deadlines.push(Reverse((deadline, token)));
            self.prune_deadlines();
        }
        token
    }

    /// The span of a pending proposal.
    pub(super) fn trace(&self, token: Token) -> Option<&Trace> {
        match self.waiters.get(&token) {
            Some(Waiter::Proposal { reply, .. }) => Some(reply.trace()),
            _ => None,
        }
    }

    /// Queues the read to run once the slot `known` is applied. `by` is the ballot of the lease that it
    /// relies on.
    pub(super) fn note_read_slot(&mut self, token: Token, known: Slot, by: Option<Ballot>) {
        if let Some(Waiter::Read { slot, lease, .. }) = self.waiters.get_mut(&token) {
            *slot = Some(known);
            *lease = by;
            self.reads.insert((known, token));
        }
    }

    /// The first queued read that may be answered when this slot is applied.
    pub(super) fn next_read(&self, applied: Slot) -> Option<(Token, &ReadRequest)> {
        let (_, token) = self.reads.first().filter(|(slot, _)| *slot <= applied)?;
        Some((*token, self.read(*token)?))
    }

    pub(super) fn read(&self, token: Token) -> Option<&ReadRequest> {
        match self.waiters.get(&token) {
            Some(Waiter::Read { request, .. }) => Some(request),
            _ => None,
        }
    }

    /// Hides a read from [`next_read`](Self::next_read). It stays open.
    pub(super) fn dequeue_read(&mut self, token: Token) {
        if let Some(Waiter::Read { slot: Some(slot), .. }) = self.waiters.get(&token) {
            self.reads.remove(&(*slot, token));
        }
    }

    /// Undoes [`dequeue_read`](Self::dequeue_read).
    pub(super) fn enqueue_read(&mut self, token: Token) {
        if let Some(Waiter::Read { slot: Some(slot), .. }) = self.waiters.get(&token) {
            self.reads.insert((*slot, token));
        }
    }

    /// Whether this is a read that waits only for its slot to be applied.
    pub(super) fn is_read_with_slot(&self, token: Token) -> bool {
        matches!(self.waiters.get(&token), Some(Waiter::Read { slot: Some(_), .. }))
    }

    /// Removes a waiter and releases its admission capacity.
    pub(super) fn remove(&mut self, token: Token, admissions: &Admissions) -> Option<Waiter> {
        let waiter = self.waiters.remove(&token)?;
        match &waiter {
            Waiter::Proposal { bytes, .. } => admissions.commands.ended(Weight { count: 1, bytes: *bytes }),
            Waiter::Read { request, slot, .. } => {
                admissions.reads.ended(request.queries.weight());
                if let Some(slot) = slot {
                    self.reads.remove(&(*slot, token));
                }
            }
            // Their `Responder` releases its own permit.
            Waiter::Change(_) | Waiter::Transfer(_) => {}
        }
        Some(waiter)
    }

    /// All tokens, in arrival order.
    pub(super) fn tokens(&self) -> Vec<Token> {
        let mut tokens: Vec<_> = self.waiters.keys().copied().collect();
        tokens.sort_unstable();
        tokens
    }

    /// The reads that still wait for their read index.
    pub(super) fn reads_without_slot(&self) -> Vec<Token> {
        let has_no_slot = |token: &Token| matches!(self.waiters[token], Waiter::Read { slot: None, .. });
        self.tokens().into_iter().filter(has_no_slot).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let delay = self.paused_for + self.paused_since.map_or(Duration::ZERO, |_| MAX_PAUSE);
        self.deadlines.peek().map(|Reverse((deadline, _))| deadline.plus(delay))
    }

    /// Stops all timeouts until [`resume_timeouts`](Self::resume_timeouts), or for `MAX_PAUSE`.
    pub(super) const fn pause_timeouts(&mut self, now: Time) {
        self.paused_since = Some(now);
    }

    pub(super) fn resume_timeouts(&mut self, now: Time) {
        if let Some(since) = self.paused_since.take() {
            self.paused_for += now.since(since).min(MAX_PAUSE);
        }
    }

    /// Returns a waiter whose deadline has passed. Each is returned only once.
    pub(super) fn pop_expired(&mut self, now: Time) -> Option<Token> {
        while self.next_deadline().is_some_and(|deadline| deadline <= now) {
            let Reverse((_, token)) = self.deadlines.pop()?;
            if self.waiters.contains_key(&token) {
                return Some(token);
            }
        }
        None
    }

    /// Removes the deadlines of answered requests, in amortized constant time. Requests mostly complete in
    /// deadline order.
    fn prune_deadlines(&mut self) {
        let is_answered = |Reverse((_, token)): &Reverse<(Time, Token)>| !self.waiters.contains_key(token);
        while self.deadlines.peek().is_some_and(is_answered) {
            self.deadlines.pop();
        }
        if self.deadlines.len() > 2 * self.waiters.len() + 1_024 {
            self.deadlines.retain(|Reverse((_, token))| self.waiters.contains_key(token));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::node::admission::Admission;

    fn proposal() -> Waiter {
        let reply = Reply::One(oneshot::channel().0, Trace::default());
        Waiter::Proposal { reply, since: Instant::now(), bytes: 0 }
    }

    const fn admissions() -> Admissions {
        Admissions { commands: Admission::new(Weight::MAX), reads: Admission::new(Weight::MAX) }
    }

    const fn at(millis: u64) -> Time {
        Time::at(Duration::from_millis(millis))
    }

    #[test]
    fn tokens_ascend_and_are_never_reused() {
        let (mut waiting, admissions) = (Waiting::default(), admissions());
        let first = waiting.add(proposal(), None);
        assert!(waiting.remove(first, &admissions).is_some());
        assert!(waiting.remove(first, &admissions).is_none());
        let second = waiting.add(proposal(), None);
        assert!(second > first);
        assert!(waiting.trace(first).is_none());
        assert_eq!(waiting.tokens(), [second]);
    }

    #[test]
    fn only_pending_requests_expire() {
        let (mut waiting, admissions) = (Waiting::default(), admissions());
        let late = waiting.add(proposal(), Some(at(20)));
        let early = waiting.add(proposal(), Some(at(10)));
        let answered = waiting.add(proposal(), Some(at(5)));
        waiting.remove(answered, &admissions);
        assert_eq!(waiting.pop_expired(at(10)), Some(early));
        assert_eq!(waiting.pop_expired(at(10)), None);
        assert_eq!(waiting.next_deadline(), Some(at(20)));
        assert_eq!(waiting.pop_expired(at(20)), Some(late));
    }

    #[test]
    fn a_pause_postpones_the_pending_deadlines_by_a_bounded_time() {
        let mut waiting = Waiting::default();
        let before = waiting.add(proposal(), Some(at(20)));
        waiting.pause_timeouts(at(10));
        assert_eq!(waiting.next_deadline(), Some(at(60_020)));
        waiting.resume_timeouts(at(110));
        let after = waiting.add(proposal(), Some(at(130)));
        assert_eq!(waiting.pop_expired(at(119)), None);
        assert_eq!(waiting.pop_expired(at(120)), Some(before));
        assert_eq!(waiting.next_deadline(), Some(at(130)));
        waiting.pause_timeouts(at(125));
        assert_eq!(waiting.pop_expired(at(60_130)), Some(after));
    }

    #[test]
    fn deadlines_of_answered_proposals_do_not_pile_up() {
        let (mut waiting, admissions) = (Waiting::default(), admissions());
        for _ in 0..100_000 {
            let token = waiting.add(proposal(), Some(at(1_000_000)));
            waiting.remove(token, &admissions);
        }
        assert!(waiting.deadlines.len() <= 1_026, "{}", waiting.deadlines.len());
    }
}

//! A group's pending requests and their deadlines.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, BinaryHeap, HashMap, VecDeque},
    hash::{BuildHasherDefault, Hasher},
    mem,
    time::Duration,
    vec::Vec,
};

use super::{
    proposals::{Ended, Proposals},
    query::Query,
};
use crate::{
    core::Token,
    planted::{self, Bug},
    types::{Ballot, Slot, Time},
};

/// Reads share a deadline only if theirs differ by less than a timer can resolve.
const SHARED_DEADLINE: Duration = Duration::from_millis(1);

/// The longest pause of the timeouts, so that requests to a hung machine still fail.
const MAX_PAUSE: Duration = Duration::from_mins(1);

pub(super) struct Waiter<C> {
    pub(super) caller: C,
    /// `None` unless the request is a read.
    pub(super) read: Option<OpenRead>,
    /// The later linearizable reads that share the confirmation, the deadline and any failure of this one.
    pub(super) companions: Vec<(C, Query)>,
}

impl<C> Waiter<C> {
    pub(super) const fn of(caller: C) -> Self {
        Self { caller, read: None, companions: Vec::new() }
    }

    pub(super) const fn reading(caller: C, read: OpenRead) -> Self {
        Self { caller, read: Some(read), companions: Vec::new() }
    }
}

pub(super) struct OpenRead {
    pub(super) query: Query,
    /// From [`Waiting::deadline`].
    pub(super) deadline: Deadline,
    /// The slot that must be applied first, once it is known.
    pub(super) slot: Option<Slot>,
    /// The ballot whose lease must still hold after the query has run.
    pub(super) lease: Option<Ballot>,
}

/// A deadline minus the pauses before it was set, so that a later pause postpones all at once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline(Time);

/// All waiters, by token. Tokens ascend, as the replica requires.
pub(super) struct Waiting<C> {
    last: u64,
    proposals: Proposals<C>,
    /// The other requests.
    waiters: HashMap<Token, Waiter<C>, BuildHasherDefault<TokenHasher>>,
    /// The reads whose slot is known, ordered by slot.
    reads: BTreeSet<(Slot, Token)>,
    /// The linearizable reads whose confirmation has not begun. They have no token yet.
    gathered: VecDeque<Waiter<C>>,
    deadlines: Deadlines,
    /// The total length of all finished pauses.
    paused_for: Duration,
    paused_since: Option<Time>,
}

/// A priority queue that takes constant time for the deadlines that arrive in order, as most do.
#[derive(Default)]
struct Deadlines {
    ascending: VecDeque<(Deadline, Token)>,
    others: BinaryHeap<Reverse<(Deadline, Token)>>,
}

impl Deadlines {
    fn push(&mut self, new: (Deadline, Token)) {
        if self.ascending.back().is_none_or(|last| *last < new) {
            self.ascending.push_back(new);
        } else {
            self.others.push(Reverse(new));
        }
    }

    fn first(&self) -> Option<(Deadline, Token)> {
        match (self.ascending.front().copied(), self.others.peek()) {
            (first, None) => first,
            (first, Some(Reverse(other))) => Some(first.map_or(*other, |first| first.min(*other))),
        }
    }

    fn pop(&mut self) -> Option<Token> {
        let first = self.first()?;
        if self.ascending.pop_front_if(|front| *front == first).is_none() {
            self.others.pop();
        }
        Some(first.1)
    }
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

impl<C> Default for Waiting<C> {
    fn default() -> Self {
        Self {
            last: 0,
            proposals: Proposals::new(),
            waiters: HashMap::default(),
            reads: BTreeSet::new(),
            gathered: VecDeque::new(),
            deadlines: Deadlines::default(),
            paused_for: Duration::ZERO,
            paused_since: None,
        }
    }
}

impl<C> Waiting<C> {
    /// A token without a waiter, for the host's own requests.
    pub(super) const fn next_token(&mut self) -> Token {
        self.last += 1;
        Token(self.last)
    }

    #[inline]
    pub(super) fn deadline(&self, at: Time) -> Deadline {
        Deadline(Time::at(at.since_origin().saturating_sub(self.paused_for)))
    }

    /// A read has a deadline of its own.
    #[inline]
    pub(super) fn add(&mut self, waiter: Waiter<C>, deadline: Option<Time>) -> Token {
        let token = self.next_token();
        let of_read = waiter.read.as_ref().map(|read| read.deadline);
        self.waiters.insert(token, waiter);
        self.add_deadline(token, of_read.or(deadline.map(|at| self.deadline(at))));
        token
    }

    /// Keeps a linearizable read until [`add_gathered`](Self::add_gathered).
    #[inline]
    pub(super) fn gather(&mut self, caller: C, read: OpenRead) {
        if planted::is(Bug::QueryJoinsConfirmation)
            && let Some((_, token)) = self.reads.last()
            && let Some(waiter) = self.waiters.get_mut(token)
        {
            return waiter.companions.push((caller, read.query));
        }
        let Deadline(at) = read.deadline;
        match self.gathered.back_mut() {
            Some(Waiter { read: Some(OpenRead { deadline: Deadline(first), .. }), companions, .. })
                if at.since(*first).max(first.since(at)) < SHARED_DEADLINE =>
            {
                companions.push((caller, read.query));
            }
            _ => self.gathered.push_back(Waiter::reading(caller, read)),
        }
    }

    /// Returns the token with which to confirm the next of the gathered reads. No read joins them later.
    #[inline]
    pub(super) fn add_gathered(&mut self) -> Option<Token> {
        let waiter = self.gathered.pop_front()?;
        Some(self.add(waiter, None))
    }

    /// Separates a read from its companions.
    pub(super) fn take_companions(&mut self, token: Token) -> impl Iterator<Item = (C, OpenRead)> + use<C> {
        let taken = self.waiters.get_mut(&token).and_then(|waiter| {
            let &OpenRead { deadline, slot, .. } = waiter.read.as_ref()?;
            let opened = move |(caller, query)| (caller, OpenRead { query, deadline, slot, lease: None });
            Some(mem::take(&mut waiter.companions).into_iter().map(opened))
        });
        taken.into_iter().flatten()
    }

    /// Returns the first of the consecutive tokens of the proposal's commands, of which there must be at least one.
    #[inline]
    pub(super) fn add_proposal(&mut self, caller: C, commands: usize, deadline: Option<Time>) -> Token {
        let first = Token(self.last + 1);
        self.last += commands as u64;
        self.proposals.add(first.0..self.last + 1, caller);
        self.add_deadline(first, deadline.map(|at| self.deadline(at)));
        first
    }

    #[inline]
    fn add_deadline(&mut self, token: Token, deadline: Option<Deadline>) {
        if let Some(deadline) = deadline {
            self.deadlines.push((deadline, token));
            self.prune_deadlines();
        }
    }

    pub(super) fn caller(&self, token: Token) -> Option<&C> {
        self.proposals.caller(token).or_else(|| Some(&self.waiters.get(&token)?.caller))
    }

    /// `None` unless the token belongs to an open read.
    pub(super) fn query(&self, token: Token) -> Option<&Query> {
        self.open_read(token).map(|read| &read.query)
    }

    fn open_read(&self, token: Token) -> Option<&OpenRead> {
        self.waiters.get(&token)?.read.as_ref()
    }

    /// Queues the read to run once `slot` is applied. `lease` is the ballot of the lease that it relies on.
    pub(super) fn note_read_slot(&mut self, token: Token, slot: Slot, lease: Option<Ballot>) {
        if let Some(Waiter { read: Some(read), .. }) = self.waiters.get_mut(&token) {
            read.slot = Some(slot);
            read.lease = lease;
            self.reads.insert((slot, token));
        }
    }

    /// The first queued read that may be answered when this slot is applied.
    pub(super) fn next_read(&self, applied: Slot) -> Option<Token> {
        self.reads.first().filter(|(slot, _)| *slot <= applied).map(|(_, token)| *token)
    }

    /// Hides a read from [`next_read`](Self::next_read). It stays open.
    pub(super) fn dequeue_read(&mut self, token: Token) {
        if let Some(slot) = self.read_slot(token) {
            self.reads.remove(&(slot, token));
        }
    }

    /// Undoes [`dequeue_read`](Self::dequeue_read).
    pub(super) fn enqueue_read(&mut self, token: Token) {
        if let Some(slot) = self.read_slot(token) {
            self.reads.insert((slot, token));
        }
    }

    /// The slot that a read waits for, once it is known.
    pub(super) fn read_slot(&self, token: Token) -> Option<Slot> {
        self.open_read(token)?.slot
    }

    /// Ends a request, or one command of a proposal. `None` if it has already ended.
    #[inline]
    pub(super) fn end(&mut self, token: Token) -> Option<Ended<'_, C>> {
        if self.proposals.caller(token).is_some() {
            return self.proposals.end(token);
        }
        self.remove(token).map(|waiter| Ended::Whole(waiter.caller, waiter.companions))
    }

    /// For any request but a proposal.
    #[inline]
    pub(super) fn remove(&mut self, token: Token) -> Option<Waiter<C>> {
        let waiter = self.waiters.remove(&token)?;
        if let Some(OpenRead { slot: Some(slot), .. }) = waiter.read {
            self.reads.remove(&(slot, token));
        }
        Some(waiter)
    }

    /// All tokens, in arrival order.
    pub(super) fn tokens(&self) -> Vec<Token> {
        let mut tokens: Vec<_> = self.waiters.keys().copied().chain(self.proposals.tokens()).collect();
        tokens.sort_unstable();
        tokens
    }

    /// The reads that still wait for their read index.
    pub(super) fn reads_without_slot(&self) -> Vec<Token> {
        let has_no_slot = |token: &Token| self.open_read(*token).is_some_and(|read| read.slot.is_none());
        self.tokens().into_iter().filter(has_no_slot).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let delay = self.paused_for + self.paused_since.map_or(Duration::ZERO, |_| MAX_PAUSE);
        self.deadlines.first().map(|(Deadline(at), _)| at.plus(delay))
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

    /// Returns the open requests and commands whose deadline has passed. Each is returned only once.
    pub(super) fn take_expired(&mut self, now: Time) -> Vec<Token> {
        let mut expired = Vec::new();
        while self.next_deadline().is_some_and(|deadline| deadline <= now)
            && let Some(token) = self.deadlines.pop()
        {
            expired.extend(self.waiters.contains_key(&token).then_some(token));
            expired.extend(self.proposals.tokens_with(token));
        }
        expired
    }

    /// Removes the deadlines of answered requests, in amortized constant time. Requests mostly complete in
    /// deadline order.
    fn prune_deadlines(&mut self) {
        let Self { proposals, waiters, deadlines, .. } = self;
        let is_open = |token: Token| proposals.caller(token).is_some() || waiters.contains_key(&token);
        while deadlines.first().is_some_and(|(_, token)| !is_open(token)) {
            deadlines.pop();
        }
        let Deadlines { ascending, others } = deadlines;
        if ascending.len() + others.len() > 2 * (proposals.count() + waiters.len()) + 1_024 {
            ascending.retain(|(_, token)| is_open(*token));
            others.retain(|Reverse((_, token))| is_open(*token));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn request() -> Waiter<()> {
        Waiter::of(())
    }

    const fn at(millis: u64) -> Time {
        Time::at(Duration::from_millis(millis))
    }

    #[test]
    fn tokens_ascend_and_are_never_reused() {
        let mut waiting = Waiting::default();
        let first = waiting.add(request(), None);
        assert!(waiting.remove(first).is_some());
        assert!(waiting.remove(first).is_none());
        let second = waiting.add(request(), None);
        assert!(second > first);
        assert!(waiting.caller(first).is_none());
        assert_eq!(waiting.tokens(), [second]);
    }

    #[test]
    fn only_pending_requests_expire() {
        let mut waiting = Waiting::default();
        let late = waiting.add(request(), Some(at(20)));
        let early = waiting.add(request(), Some(at(10)));
        let answered = waiting.add(request(), Some(at(5)));
        waiting.remove(answered);
        assert_eq!(waiting.take_expired(at(10)), [early]);
        assert_eq!(waiting.take_expired(at(10)), []);
        assert_eq!(waiting.next_deadline(), Some(at(20)));
        assert_eq!(waiting.take_expired(at(20)), [late]);
    }

    #[test]
    fn the_open_commands_of_a_proposal_expire_together() {
        let mut waiting = Waiting::default();
        assert_eq!(waiting.add_proposal((), 3, Some(at(10))), Token(1));
        assert_eq!(waiting.add(request(), Some(at(20))), Token(4));
        waiting.end(Token(1));
        assert_eq!(waiting.take_expired(at(10)), [Token(2), Token(3)]);
        assert_eq!(waiting.tokens(), [2, 3, 4].map(Token));
    }

    #[test]
    fn a_pause_postpones_the_pending_deadlines_by_a_bounded_time() {
        let mut waiting = Waiting::default();
        let before = waiting.add(request(), Some(at(20)));
        waiting.pause_timeouts(at(10));
        assert_eq!(waiting.next_deadline(), Some(at(60_020)));
        waiting.resume_timeouts(at(110));
        let after = waiting.add(request(), Some(at(130)));
        assert_eq!(waiting.take_expired(at(119)), []);
        assert_eq!(waiting.take_expired(at(120)), [before]);
        assert_eq!(waiting.next_deadline(), Some(at(130)));
        waiting.pause_timeouts(at(125));
        assert_eq!(waiting.take_expired(at(60_130)), [after]);
    }

    #[test]
    fn deadlines_of_answered_requests_do_not_pile_up() {
        let mut waiting = Waiting::default();
        for _ in 0..100_000 {
            let token = waiting.add(request(), Some(at(1_000_000)));
            waiting.remove(token);
        }
        assert!(
            (waiting.deadlines.ascending.len() + waiting.deadlines.others.len()) <= 1_026,
            "{}",
            waiting.deadlines.ascending.len() + waiting.deadlines.others.len()
        );
    }
}

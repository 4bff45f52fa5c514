//! The session table: which sessions are open, and which of their sequence numbers have been executed.
//!
//! The table does not depend on the machine's replies, so a whole run (the commands of one `apply` call) can
//! be deduplicated before any of it executes.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use std::collections::HashMap;

use super::{
    limits::Limits,
    pages::{Pages, SessionIndex},
    wire::{Answer, Call, SessionId},
};

/// The cap on the group's clock (the year 10889), so that a timestamp cannot exhaust the session ids.
pub(super) const MAX_CLOCK_MS: u64 = 1 << 48;
/// The largest step by which a timestamp advances the group's clock. A larger gap is ignored: either all
/// sessions were idle, or the client's clock was changed.
const MAX_PAUSE_MS: u64 = 60_000;
/// Shorter TTLs are raised to this.
const MIN_TTL_MS: u64 = 1_000;

/// The offset between a client's clock and the group's. Only elapsed time counts, so a clock that is wrong by
/// years works as well as any other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ClockOffset {
    /// The group's clock minus the client's, biased by [`MAX_CLOCK_MS`] to keep it unsigned.
    pub(super) lead_ms: u64,
}

impl ClockOffset {
    /// The offset of a client whose timestamp arrives when the group's clock is at `clock_ms`.
    fn new(stamp_ms: u64, clock_ms: u64) -> Self {
        Self { lead_ms: MAX_CLOCK_MS + clock_ms - stamp_ms.min(MAX_CLOCK_MS) }
    }

    /// Returns the group's clock after this timestamp.
    fn advance(&mut self, stamp_ms: u64, clock_ms: u64) -> u64 {
        let now = (stamp_ms.min(MAX_CLOCK_MS) + self.lead_ms).saturating_sub(MAX_CLOCK_MS);
        if now.saturating_sub(clock_ms) > MAX_PAUSE_MS {
            *self = Self::new(stamp_ms, clock_ms);
            return clock_ms;
        }
        clock_ms.max(now.min(MAX_CLOCK_MS))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) ttl_ms: u64,
    /// The group's clock at the session's last use.
    pub(super) used_ms: u64,
    /// The offset of the client's clock.
    pub(super) clock_offset: ClockOffset,
    /// The session's key in the LRU order, assigned by [`Table::insert`].
    pub(super) used: u64,
    pub(super) acked: u64,
    /// All lower sequence numbers have been executed or abandoned.
    pub(super) next: u64,
    /// The executed sequence numbers above `next`.
    pub(super) ahead: BTreeSet<u64>,
}

impl Session {
    fn is_expired(&self, clock_ms: u64) -> bool {
        clock_ms - self.used_ms > self.ttl_ms
    }

    fn is_executed(&self, sequence: u64) -> bool {
        sequence < self.next || self.ahead.contains(&sequence)
    }

    fn ack(&mut self, acked: u64) {
        if acked > self.acked {
            self.acked = acked;
            if acked > self.next {
                self.next = acked;
                self.ahead = self.ahead.split_off(&acked);
                self.catch_up();
            }
        }
    }

    fn execute(&mut self, sequence: u64) {
        if sequence == self.next {
            self.next += 1;
            self.catch_up();
        } else {
            self.ahead.insert(sequence);
        }
    }

    fn catch_up(&mut self) {
        while !self.ahead.is_empty() && self.ahead.remove(&self.next) {
            self.next += 1;
        }
    }
}

/// One step in answering a run. Steps are processed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Answer with the machine's next reply, and cache it.
    Execute { index: SessionIndex, sequence: u64, acked: u64 },
    /// Answer a duplicate from the cache. It was executed earlier, possibly in this run.
    Repeat { index: SessionIndex, sequence: u64, acked: u64 },
    /// Cache the answer for a command that the group has skipped. Produces no answer.
    Skip { index: SessionIndex, sequence: u64, acked: u64 },
    /// Answer with the machine's next reply, without caching it.
    Bare,
    /// Answer without involving the machine.
    Answer(Answer),
    /// Drop the replies of a session that has ended. Produces no answer.
    Forget(SessionIndex),
    /// Join this many of the following answers.
    #[cfg(feature = "runtime")]
    Pack(usize),
}

#[derive(Clone, Debug)]
pub(super) struct Table {
    limits: Limits,
    /// 0 until a session is opened.
    pub(super) clock_ms: u64,
    /// A clock offset shared by all `Open` commands.
    pub(super) opening: ClockOffset,
    /// The last id that was assigned.
    pub(super) last_id: SessionId,
    /// The LRU counter.
    uses: u64,
    indexes: HashMap<SessionId, SessionIndex>,
    /// Unused indexes hold the id zero, which is never assigned.
    pub(super) sessions: Pages<Session>,
    free: Vec<SessionIndex>,
    /// The lowest index that has never been used.
    next_index: SessionIndex,
    /// The open sessions, least recently used first.
    by_use: BTreeMap<u64, SessionIndex>,
    /// The most recently used session, cached because it is usually used next.
    recent: Option<(SessionId, SessionIndex)>,
}

impl Table {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            clock_ms: 0,
            opening: ClockOffset::default(),
            last_id: SessionId(0),
            uses: 0,
            indexes: HashMap::new(),
            sessions: Pages::new(),
            free: Vec::new(),
            next_index: 0,
            by_use: BTreeMap::new(),
            recent: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_use.len()
    }

    fn session(&self, index: SessionIndex) -> &Session {
        let session = self.sessions.get(index);
        session.expect("every assigned place holds a session")
    }

    pub(super) fn contains(&self, id: SessionId) -> bool {
        self.indexes.contains_key(&id)
    }

    /// Adds a session as the most recently used one.
    pub(super) fn insert(&mut self, session: Session) -> SessionIndex {
        let index = self.free.pop().unwrap_or(self.next_index);
        self.next_index = self.next_index.max(index + 1);
        self.uses += 1;
        self.indexes.insert(session.id, index);
        self.recent = Some((session.id, index));
        self.by_use.insert(self.uses, index);
        *self.sessions.get_mut(index) = Session { used: self.uses, ..session };
        index
    }

    fn remove(&mut self, index: SessionIndex, steps: &mut Vec<Step>) {
        let session = core::mem::take(self.sessions.get_mut(index));
        self.indexes.remove(&session.id);
        self.by_use.remove(&session.used);
        self.free.push(index);
        self.recent = None;
        steps.push(Step::Forget(index));
    }

    /// The index of a session that is still in the table. It may have expired.
    fn index_of(&self, id: SessionId) -> Option<SessionIndex> {
        match self.recent {
            Some((recent, index)) if recent == id => Some(index),
            _ => self.indexes.get(&id).copied(),
        }
    }

    /// Opens a session, after evicting those that have expired or exceed the limit. Like `close` and `call`, it returns
    /// the step that answers the command, and pushes those for the sessions that have ended.
    pub(super) fn open(&mut self, ttl_ms: u64, stamp_ms: u64, steps: &mut Vec<Step>) -> Step {
        if self.clock_ms == 0 {
            self.clock_ms = stamp_ms.clamp(1, MAX_CLOCK_MS);
            self.opening = ClockOffset::new(stamp_ms, self.clock_ms);
        }
        self.clock_ms = self.opening.advance(stamp_ms, self.clock_ms);
        while let Some(oldest) = self.by_use.first_key_value().map(|(_, index)| *index)
            && (self.len() >= self.limits.max_sessions || self.session(oldest).is_expired(self.clock_ms))
        {
            self.remove(oldest, steps);
        }
        // Deriving ids from the clock also keeps them above the session ids of any earlier group that had the
        // same group id.
        self.last_id = SessionId(self.clock_ms.max(self.last_id.0 + 1));
        self.insert(Session {
            id: self.last_id,
            ttl_ms: ttl_ms.clamp(MIN_TTL_MS, self.limits.max_ttl_ms.max(MIN_TTL_MS)),
            used_ms: self.clock_ms,
            clock_offset: ClockOffset::new(stamp_ms, self.clock_ms),
            acked: 1,
            next: 1,
            ..Session::default()
        });
        Step::Answer(Answer::Opened(self.last_id))
    }

    pub(super) fn close(&mut self, id: SessionId, stamp_ms: u64, steps: &mut Vec<Step>) -> Step {
        if let Some(index) = self.index_of(id) {
            let session = self.sessions.get_mut(index);
            self.clock_ms = session.clock_offset.advance(stamp_ms, self.clock_ms);
            self.remove(index, steps);
        }
        Step::Answer(Answer::Closed)
    }

    #[inline]
    pub(super) fn call(&mut self, call: &Call, steps: &mut Vec<Step>) -> Step {
        let Some(index) = self.index_of(call.session) else {
            return Step::Answer(Answer::Expired);
        };
        let session = self.sessions.get_mut(index);
        self.clock_ms = session.clock_offset.advance(call.stamp_ms, self.clock_ms);
        if session.is_expired(self.clock_ms) {
            self.remove(index, steps);
            return Step::Answer(Answer::Expired);
        }
        session.used_ms = self.clock_ms;
        if session.used != self.uses {
            self.by_use.remove(&session.used);
            self.uses += 1;
            session.used = self.uses;
            self.by_use.insert(self.uses, index);
        }
        self.recent = Some((call.session, index));
        let sequence = call.sequence;
        let acked = session.acked.max(call.acked);
        if sequence < acked {
            return Step::Answer(Answer::Stale);
        }
        let end = acked.saturating_add(self.limits.max_window);
        if sequence >= end {
            return Step::Answer(Answer::BeyondWindow { end });
        }
        session.ack(acked);
        if session.is_executed(sequence) {
            Step::Repeat { index, sequence, acked }
        } else {
            session.execute(sequence);
            Step::Execute { index, sequence, acked }
        }
    }
}

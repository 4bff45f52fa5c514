//! The size-limited reply cache, from which retries are answered.
//!
//! Replies are cached, released and evicted in log order after a run has been executed, so the contents do
//! not depend on run boundaries. When a session's limit or the global limit is reached, the oldest replies
//! are evicted.

use alloc::collections::VecDeque;
use std::vec::Vec;

use bytes::Bytes;

use super::{
    limits::Limits,
    pages::{Pages, SessionIndex},
};
use crate::support::small_bytes::SmallBytes;

/// The bytes charged for each cached reply, in addition to its length.
pub(super) const OVERHEAD_BYTES: usize = 64;

/// A global eviction frees an extra `1 / SLACK` of the limit, because finding the oldest replies is too
/// expensive to repeat for each new one.
const SLACK: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct CachedReply {
    pub(super) sequence: u64,
    /// The reply's insertion order across all sessions.
    pub(super) age: u64,
    pub(super) reply: SmallBytes,
}

/// One session's cached replies, sorted by sequence number.
#[derive(Clone, Debug, Default)]
pub(super) struct SessionReplies {
    pub(super) cached: VecDeque<CachedReply>,
    bytes: usize,
}

impl SessionReplies {
    fn index_of(&self, sequence: u64) -> Option<usize> {
        let first = self.cached.front()?.sequence;
        // There are rarely gaps, so the offset from the first sequence number is usually the index.
        let guess = usize::try_from(sequence.checked_sub(first)?).ok()?;
        match self.cached.get(guess) {
            Some(cached) if cached.sequence == sequence => Some(guess),
            _ => self.cached.binary_search_by_key(&sequence, |cached| cached.sequence).ok(),
        }
    }

    /// Copies the reply, which would otherwise keep those of its whole run alive.
    #[inline]
    fn insert(&mut self, sequence: u64, age: u64, reply: &[u8]) {
        self.bytes += cost(reply);
        let empty = CachedReply { sequence, age, reply: SmallBytes::EMPTY };
        let mut index = self.cached.len();
        if self.cached.back().is_none_or(|last| last.sequence < sequence) {
            self.cached.push_back(empty);
        } else {
            index = self.cached.partition_point(|other| other.sequence < sequence);
            self.cached.insert(index, empty);
        }
        self.cached[index].reply.set(reply);
    }

    /// Removes the replies below `acked`.
    fn release(&mut self, acked: u64) {
        while self.cached.front().is_some_and(|first| first.sequence < acked) {
            self.pop();
        }
    }

    /// Removes the reply with the lowest sequence number.
    fn pop(&mut self) {
        self.bytes -= self.cached.front().map_or(0, |cached| cost(&cached.reply));
        self.cached.pop_front();
    }

    fn remove(&mut self, sequence: u64) {
        let removed = self.index_of(sequence).and_then(|index| self.cached.remove(index));
        self.bytes -= removed.map_or(0, |cached| cost(&cached.reply));
    }
}

const fn cost(reply: &[u8]) -> usize {
    reply.len() + OVERHEAD_BYTES
}

/// The cached replies of all sessions.
#[derive(Clone, Debug)]
pub(super) struct Cache {
    limits: Limits,
    pub(super) sessions: Pages<SessionReplies>,
    ages: u64,
    bytes: usize,
}

impl Cache {
    pub(super) const fn new(limits: Limits) -> Self {
        Self { limits, sessions: Pages::new(), ages: 0, bytes: 0 }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Releases the session's replies below `acked`, and looks up the one for `sequence`.
    pub(super) fn get(&mut self, index: SessionIndex, sequence: u64, acked: u64) -> Option<Bytes> {
        let session = self.change(index, |session| session.release(acked));
        session.cached.get(session.index_of(sequence)?).map(|cached| cached.reply.clone().into())
    }

    /// Drops the replies of a session that has ended.
    pub(super) fn forget(&mut self, index: SessionIndex) {
        self.change(index, |session| *session = SessionReplies::default());
    }

    /// Releases the session's replies below `acked`, and caches the one for `sequence`.
    pub(super) fn keep(&mut self, index: SessionIndex, sequence: u64, acked: u64, reply: &[u8]) {
        let Limits { max_session_reply_bytes, max_reply_bytes, .. } = self.limits;
        self.ages += 1;
        let age = self.ages;
        self.change(index, |session| {
            session.release(acked);
            if cost(reply) > max_session_reply_bytes.min(max_reply_bytes) {
                return;
            }
            session.insert(sequence, age, reply);
            while session.bytes > max_session_reply_bytes {
                session.pop();
            }
        });
        if self.bytes > max_reply_bytes {
            self.drop_oldest(max_reply_bytes - max_reply_bytes / SLACK);
        }
    }

    #[inline]
    fn change(&mut self, index: SessionIndex, change: impl FnOnce(&mut SessionReplies)) -> &SessionReplies {
        let session = self.sessions.get_mut(index);
        let before = session.bytes;
        change(session);
        self.bytes = self.bytes - before + session.bytes;
        session
    }

    /// Evicts the oldest replies of all sessions until at most `most` bytes remain.
    fn drop_oldest(&mut self, most: usize) {
        let cached = self.sessions.iter().flat_map(|(index, session)| {
            let cached = session.cached.iter();
            cached.map(move |cached| (cached.age, index, cached.sequence))
        });
        let mut all: Vec<_> = cached.collect();
        all.sort_unstable();
        for (_, index, sequence) in all {
            if self.bytes <= most {
                return;
            }
            self.change(index, |session| session.remove(sequence));
        }
    }

    /// Loads the replies from a snapshot. Returns `false` if they exceed the limits.
    pub(super) fn restore(&mut self, all: Vec<(SessionIndex, CachedReply)>) -> bool {
        for (index, cached) in all {
            self.ages = self.ages.max(cached.age);
            let session =
                self.change(index, |session| session.insert(cached.sequence, cached.age, &cached.reply));
            if session.bytes > self.limits.max_session_reply_bytes {
                return false;
            }
        }
        self.bytes <= self.limits.max_reply_bytes
    }
}

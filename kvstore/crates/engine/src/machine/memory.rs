//! Divides a node's memory limit among its groups.

use std::sync::{Arc, Mutex, PoisonError};

use crate::spec::EvictionPolicy;
use crate::store::{Evictable, MemoryLimit, Store};

/// With an eviction policy, the ceiling is `limit / SLACK_DIVISOR + MIN_SLACK_BYTES` above the limit, so that
/// the writes in flight normally leave the choice of victims to the server's evictor.
const SLACK_DIVISOR: u64 = 16;
const MIN_SLACK_BYTES: u64 = 16 << 20;

/// Operands are signed integers.
const UNLIMITED: u64 = i64::MAX.cast_unsigned();

/// The memory and the replicated limit of one [`Machine`](crate::Machine), readable from any thread. Clones
/// share their state.
#[derive(Clone, Debug, Default)]
pub struct GroupMemory(Arc<Mutex<State>>);

#[derive(Clone, Copy, Debug, Default)]
struct State {
    used: u64,
    groups: u64,
    limit: Option<MemoryLimit>,
}

impl GroupMemory {
    /// The bytes of the group that count toward the limit.
    pub fn used(&self) -> u64 {
        self.state().used
    }

    /// Whether the group enforces a limit.
    pub fn is_limited(&self) -> bool {
        self.state().limit.is_some()
    }

    /// The operands of the [`LIMIT_MEMORY`](crate::op::LIMIT_MEMORY) that must precede further writes, or
    /// `None` if the group's limit is close enough. `configured` is `maxmemory`, `limit` is the possibly
    /// lower limit in effect, and `used` is the memory of all groups.
    pub fn next_limit(
        &self,
        configured: u64,
        limit: u64,
        policy: EvictionPolicy,
        used: u64,
    ) -> Option<[u64; 4]> {
        let state = self.state();
        let target = state.target(configured, limit, policy.into(), used);
        (!state.is_close_to(target)).then(|| target.numbers())
    }

    pub(super) fn update(&self, store: &Store) {
        let state =
            State { used: store.used_memory(), groups: store.shards.groups() as u64, limit: store.memory };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = state;
    }

    fn state(&self) -> State {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn target(self, configured: u64, limit: u64, evictable: Evictable, used_by_all: u64) -> MemoryLimit {
        let others = if self.groups > 1 { used_by_all.saturating_sub(self.used) } else { 0 };
        let ceiling = if evictable == Evictable::None {
            limit.saturating_sub(others)
        } else {
            let slack = limit / SLACK_DIVISOR + MIN_SLACK_BYTES;
            // After the limit was lowered, the ceiling follows the evictor's progress. Otherwise the next
            // write would evict the whole excess at once, without the access history.
            let lagging = self.limit.map_or(UNLIMITED, |current| current.ceiling).min(self.used + slack);
            limit.saturating_add(slack).saturating_sub(others).max(lagging)
        };
        let ceiling = ceiling.min(UNLIMITED);
        let credit =
            if self.groups > 1 { ceiling.saturating_sub(self.used) / self.groups } else { UNLIMITED };
        MemoryLimit { total: configured.min(UNLIMITED), ceiling, credit: credit.cast_signed(), evictable }
    }

    /// The tolerance for a limit that is too low shrinks with the free memory, so that a write is not
    /// rejected while memory is free.
    fn is_close_to(self, target: MemoryLimit) -> bool {
        let Some(current) = self.limit else { return false };
        let below = target.ceiling.saturating_sub(self.used) / 8;
        let above = target.total / 256;
        let max_credit = target.credit.saturating_mul(2).saturating_add_unsigned(above);
        (current.total, current.evictable) == (target.total, target.evictable)
            && (target.ceiling - below..=target.ceiling + below.max(above)).contains(&current.ceiling)
            && (target.credit / 4 * 3..=max_credit).contains(&current.credit)
    }
}

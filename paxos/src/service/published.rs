//! What a [`Machine`](super::Machine), its queries and the tasks of its replica publish for each other.

use std::sync::{
    Arc, Mutex, OnceLock,
    atomic::{AtomicBool, AtomicU64},
};

use tokio::sync::Notify;

use super::{
    idempotency::Usage, state::State, timer_runs::TimerRuns, versions::Versions, watchers::Watchers,
};
use crate::{
    node::{ClusterClock, Moment},
    support::unwind::lock,
    typed::context::{QueryClock, Stamp},
};

/// How long commands wait for the leader to record a step of cluster time. Release 0.2.4 records none.
pub(super) const STEP_TIMEOUT_MS: u64 = 5_000;

#[derive(Default)]
pub(super) struct Published {
    state: Mutex<State>,
    /// Set by the replica.
    pub(super) clock: OnceLock<ClusterClock>,
    pub(super) watchers: Watchers,
    /// Wakes the timer's task after commands.
    pub(super) applied: Notify,
    pub(super) has_skipped_timer: AtomicBool,
    pub(super) timer_runs: TimerRuns,
    /// A restore replaces the table, and with it this.
    pub(super) key_usage: Mutex<Arc<Mutex<Usage>>>,
    /// The keys that a full table has refused, and that the metrics do not count yet.
    pub(super) refused_keys: AtomicU64,
    /// The group is known to have reached this uptime; see `outages`.
    pub(super) known_uptime_ms: AtomicU64,
    /// The members' versions, when they had last been unchanged for a while.
    pub(super) settled_versions: Mutex<Option<Versions>>,
}

impl Published {
    pub(super) fn new(key_usage: Arc<Mutex<Usage>>) -> Self {
        Self { key_usage: Mutex::new(key_usage), ..Self::default() }
    }

    pub(super) fn state(&self) -> State {
        *lock(&self.state)
    }

    /// `None` until the node knows cluster time, and between a step and its record.
    pub(super) fn time_ms(&self, state: &State) -> Option<u64> {
        let Moment { now_ms, stepped_to_ms, .. } = self.clock.get()?.moment_after(state.time_ms)?;
        (state.version == 0 || stepped_to_ms <= state.time_ms || stepped_to_ms + STEP_TIMEOUT_MS <= now_ms)
            .then_some(now_ms)
    }

    pub(super) fn set_state(&self, state: State) {
        *lock(&self.state) = state;
        self.applied.notify_one();
    }
}

impl QueryClock for Published {
    fn read(&self) -> Stamp {
        let state = self.state();
        state.stamp(self.time_ms(&state).unwrap_or_default())
    }
}

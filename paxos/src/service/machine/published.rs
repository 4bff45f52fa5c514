//! What a [`Machine`](crate::service::Machine), its queries and the tasks of its replica publish for each other.

use std::{
    boxed::Box,
    ops::Deref,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    idempotency::Usage, state::State, timer_runs::TimerRuns, versions::Versions, watchers::Watchers,
};
use crate::{
    error::ReadError,
    node::{
        ClusterClock, Group, Moment, Read,
        results::{self, Charged, ResultQuotas},
    },
    support::{quota::Quota, unwind::lock},
    typed::context::{QueryClock, Stamp},
};

/// How long commands wait for the leader to record a step of cluster time.
pub(crate) const STEP_TIMEOUT_MS: u64 = 5_000;
/// Before a query that has lacked the time is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct Published {
    state: Mutex<State>,
    /// Set by the replica.
    pub(crate) clock: OnceLock<ClusterClock>,
    /// Likewise, before the first query.
    pub(super) answers: OnceLock<Arc<Quota>>,
    pub(crate) watchers: Watchers,
    /// Wakes the timer's task after commands.
    pub(crate) applied: Notify,
    pub(crate) has_skipped_timer: AtomicBool,
    pub(crate) timer_runs: TimerRuns,
    /// A restore replaces the table, and with it this.
    pub(crate) key_usage: Mutex<Arc<Mutex<Usage>>>,
    /// The keys that a full table has refused, and that the metrics do not count yet.
    pub(crate) refused_keys: AtomicU64,
    /// The group is known to have reached this uptime; see `outages`.
    pub(crate) known_uptime_ms: AtomicU64,
    /// How often a query has got an old time, because the current one was unknown.
    untimed_queries: AtomicU64,
    /// The members' versions, when they had last been unchanged for a while.
    pub(crate) settled_versions: Mutex<Option<Versions>>,
}

impl Published {
    pub(super) fn new(key_usage: Arc<Mutex<Usage>>) -> Self {
        Self { key_usage: Mutex::new(key_usage), ..Self::default() }
    }

    pub(crate) fn state(&self) -> State {
        *lock(&self.state)
    }

    /// `None` until the node knows cluster time, and between a step and its record.
    pub(crate) fn moment(&self, state: &State) -> Option<Moment> {
        self.clock.get()?.moment_after(state.time_ms).filter(|Moment { now_ms, stepped_to_ms, .. }| {
            state.version == 0
                || *stepped_to_ms <= state.time_ms
                || stepped_to_ms + STEP_TIMEOUT_MS <= *now_ms
        })
    }

    /// Submits a query at the call. If it should be current, and may have had an old time, it is repeated with the right one.
    pub(crate) fn query<T: Deref<Target = Self>, G: Deref<Target = Group>>(
        this: T,
        group: G,
        read: Read,
        query: Bytes,
    ) -> impl Future<Output = Result<Bytes, ReadError>> {
        let mut untimed = this.untimed_queries.load(Relaxed);
        let mut submitted = results::submit(&group, this.answers(), read, query.clone());
        async move {
            let mut deadline = None;
            loop {
                let answer = match submitted.await? {
                    Charged::Kept { answer, .. } => answer,
                    // Boxed, because it is rare.
                    Charged::Discarded { bytes } => {
                        Box::pin(results::repeat(&group, this.answers(), bytes, read, query.clone())).await?
                    }
                };
                let must_be_current = matches!(read, Read::Linearizable | Read::Lease);
                if !must_be_current || this.untimed_queries.load(Relaxed) == untimed {
                    return Ok(answer);
                }
                drop(answer);
                let deadline = *deadline
                    .get_or_insert_with(|| Instant::now() + 2 * Duration::from_millis(STEP_TIMEOUT_MS));
                if Instant::now() >= deadline {
                    return Err(ReadError::Expired);
                }
                sleep(RETRY_DELAY).await;
                untimed = this.untimed_queries.load(Relaxed);
                submitted = results::submit(&group, this.answers(), read, query.clone());
            }
        }
    }

    fn answers(&self) -> &Arc<Quota> {
        self.answers.get_or_init(|| ResultQuotas::new(None).answers.clone())
    }

    pub(super) fn set_state(&self, state: State) {
        *lock(&self.state) = state;
        self.applied.notify_one();
    }
}

impl QueryClock for Published {
    fn read(&self) -> Stamp {
        let state = self.state();
        let moment = self.moment(&state);
        if moment.is_none_or(|moment| !moment.is_timestamp) {
            self.untimed_queries.fetch_add(1, Relaxed);
        }
        state.stamp(moment.map_or(0, |moment| moment.now_ms))
    }
}

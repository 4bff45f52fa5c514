//! What a [`Machine`](crate::service::Machine), its queries and the tasks of its replica publish for each other.

use std::{
    borrow::Borrow,
    boxed::Box,
    ops::Deref,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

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
        results::{self, Charged},
    },
    support::{small_bytes::SmallBytes, unwind::lock},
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
    #[inline]
    pub(crate) fn query(
        this: impl Deref<Target = Self>,
        group: impl Borrow<Group>,
        read: Read,
        query: impl Borrow<SmallBytes>,
    ) -> impl Future<Output = Result<SmallBytes, ReadError>> {
        let untimed = this.untimed_queries.load(Relaxed);
        let submitted = results::query(group.borrow(), read, query.borrow().clone());
        async move {
            match submitted.await? {
                Charged::Kept { answer, .. } if !this.may_be_untimed(read, untimed) => Ok(answer),
                // Boxed, because it is rare.
                other => Box::pin(this.repeat(other, untimed, group.borrow(), read, query.borrow())).await,
            }
        }
    }

    /// Whether a read that must be current may have got an old time, since the count of such queries was `untimed`.
    #[inline]
    fn may_be_untimed(&self, read: Read, untimed: u64) -> bool {
        matches!(read, Read::Linearizable | Read::Lease) && self.untimed_queries.load(Relaxed) != untimed
    }

    /// Repeats a query while its answer is discarded, or may have an old time.
    async fn repeat(
        &self,
        mut charged: Charged,
        mut untimed: u64,
        group: &Group,
        read: Read,
        query: &SmallBytes,
    ) -> Result<SmallBytes, ReadError> {
        let deadline = Instant::now() + 2 * Duration::from_millis(STEP_TIMEOUT_MS);
        loop {
            let answer = match charged {
                Charged::Kept { answer, .. } => answer,
                Charged::Discarded { bytes } => {
                    results::repeat(group, bytes, read, query.clone().into()).await?.into()
                }
            };
            if !self.may_be_untimed(read, untimed) {
                return Ok(answer);
            }
            drop(answer);
            if Instant::now() >= deadline {
                return Err(ReadError::Expired);
            }
            sleep(RETRY_DELAY).await;
            untimed = self.untimed_queries.load(Relaxed);
            charged = results::query(group, read, query.clone()).await?;
        }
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

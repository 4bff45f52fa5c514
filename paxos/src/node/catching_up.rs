//! Keeps the stale reads of a replica that has just started from going back in time.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;

use super::Group;
use crate::{
    error::ReadError,
    host::{Condition, Read},
};

const MIN_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(2);

impl Group {
    /// Whether the state may be older than one that this node has served before it started.
    pub(crate) fn may_be_behind(&self) -> bool {
        // A paused replica has applied all that it can.
        self.0.may_be_behind.load(Relaxed) && self.condition() != Condition::Paused
    }

    #[inline]
    pub(super) fn must_catch_up(&self, read: Read) -> bool {
        matches!(read, Read::Stale { .. }) && self.may_be_behind()
    }

    pub(super) async fn confirm_caught_up(&self) -> Result<(), ReadError> {
        self.read_barrier().await.map(|_| self.0.may_be_behind.store(false, Relaxed))
    }

    /// So that stale reads work in a later partition, even if there has been none before.
    pub(super) async fn catch_up(self) {
        let mut delay = MIN_DELAY;
        while self.halted().is_none() && self.confirm_caught_up().await.is_err() {
            sleep(delay).await;
            delay = MAX_DELAY.min(2 * delay);
        }
    }
}

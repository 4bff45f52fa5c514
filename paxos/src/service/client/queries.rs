//! The queries of a node's own handles.

use std::{boxed::Box, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::leader_history::LeaderHistory;
use crate::{
    error::ReadError,
    node::{Group, Read},
    service::{error::Error, machine::published::Published},
    sessions::ClientOptions,
    support::small_bytes::SmallBytes,
};

const RETRY_DELAY: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub(crate) struct Queries {
    pub(crate) group: Group,
    pub(crate) published: Arc<Published>,
    pub(crate) leaders: Arc<LeaderHistory>,
}

impl Queries {
    /// Retries through elections.
    #[inline]
    pub(crate) async fn ask(&self, read: Read, query: &SmallBytes) -> Result<SmallBytes, Error> {
        let began = self.leaders.now();
        let start = Instant::now();
        let mut answer = Published::query(&*self.published, &self.group, read, query).await;
        // The group has waited for a leader, but only for as long as one election takes.
        while matches!(answer, Err(ReadError::Expired))
            && (!matches!(read, Read::Stale { .. }) || self.group.may_be_behind())
            && start.elapsed() < ClientOptions::default().deadline
        {
            // Boxed, to keep the futures of all callers small.
            let retry = Box::pin(async {
                sleep(RETRY_DELAY).await;
                Published::query(&*self.published, &self.group, read, query).await
            });
            answer = retry.await;
        }
        answer.map_err(|error| self.leaders.explain(began, error.into()))
    }
}

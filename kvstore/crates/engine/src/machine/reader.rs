//! Queries on a frozen copy of the store.

use bytes::{Bytes, BytesMut};
use paxos::{ParallelReader, QueryError, ReadView};

use super::feed::Feed;
use crate::{
    dispatch::answer_query,
    exec::EventBuffer,
    store::{Store, tier::catch_disk_errors},
};

/// The most queries that run at once if all of them need only the CPU.
const MAX_VIEWS: usize = 8;

/// The same if they may wait for the disk. A disk reaches its throughput only with many reads in flight.
const MAX_COLD_VIEWS: usize = 32;

/// Answers slow queries on other threads while the machine continues to apply commands.
pub(super) struct Reader(pub(super) Store, pub(super) Feed);

impl ParallelReader for Reader {
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
        Ok(Box::new(self))
    }

    fn max_views(&self) -> usize {
        if self.0.has_unloaded_values() { MAX_COLD_VIEWS } else { MAX_VIEWS }
    }
}

impl ReadView for &Reader {
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
        let mut reply = BytesMut::new();
        catch_disk_errors(|| answer_observed(&self.0, &self.1, &query, &mut reply))
            .map_err(|error| QueryError::new(error.to_string()))?;
        Ok(reply.freeze())
    }
}

/// Answers a query, and reports its lookups and the commands that its scripts call to `feed`.
#[inline]
pub(super) fn answer_observed(store: &Store, feed: &Feed, query: &[u8], reply: &mut BytesMut) {
    let mut events = EventBuffer::default();
    events.classes = feed.classes();
    answer_query(store, Some(&mut events), query, fastrand::u64(..), feed.lookups(), reply);
    if events.len() > 0 {
        feed.send(events.take(), true);
    }
}

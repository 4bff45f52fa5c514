//! The masters that cluster clients may believe in.
//!
//! A client scans each master that it knows. If another node has become a master since, the client would miss that
//! node's keys without an error, because it receives no `-MOVED`. So the node that gave out the old list scans those
//! groups too, for as long as clients are likely to use that list. Afterwards, it fails one scan on each connection
//! that is old enough to belong to such a client.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use paxos::{NodeId, internal::SmallMap};
use tokio::time::Instant;

/// The other arguments are node IDs: a list that a node which is no master itself has given out.
pub(crate) const ADVERTISED_REQUEST: &[u8] = b"advertised";

const LIFETIME: Duration = Duration::from_mins(5);
/// How often a list that is given out all the time is recorded again.
const RESOLUTION: Duration = Duration::from_secs(10);
const MAX_LISTS: usize = 256;

/// When each list of masters was last given out.
#[derive(Debug, Default)]
pub(crate) struct Advertised(Mutex<SmallMap<BTreeSet<NodeId>, Instant>>);

impl Advertised {
    fn lists(&self) -> MutexGuard<'_, SmallMap<BTreeSet<NodeId>, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the list is new, or was last recorded a while ago.
    pub(crate) fn record(&self, masters: &BTreeSet<NodeId>) -> bool {
        let mut lists = self.lists();
        let is_due = lists.get(masters).is_none_or(|at| at.elapsed() >= RESOLUTION);
        if is_due {
            lists.insert(masters.clone(), Instant::now());
        }
        if let Some(oldest) = lists.values().copied().min().filter(|_| lists.len() > MAX_LISTS) {
            lists.retain(|_, at| *at > oldest);
        }
        is_due
    }

    /// Whether a scan of `own` includes the groups of `other`.
    pub(crate) fn covers(&self, own: NodeId, other: NodeId) -> bool {
        self.may_lack_until(own, other).is_some_and(|end| Instant::now() < end)
    }

    /// Whether it has stopped including them within the last `period`.
    pub(crate) fn has_lapsed(&self, own: NodeId, other: NodeId, period: Duration) -> bool {
        let since_end =
            self.may_lack_until(own, other).and_then(|end| Instant::now().checked_duration_since(end));
        since_end.is_some_and(|time| time < period)
    }

    /// Until when new connections may belong to a client that knows `own` as a master, but not `other`.
    fn may_lack_until(&self, own: NodeId, other: NodeId) -> Option<Instant> {
        let lists = self.lists();
        let lacking = lists.iter().filter(|(masters, _)| masters.contains(&own) && !masters.contains(&other));
        lacking.map(|(_, at)| *at + RESOLUTION + LIFETIME).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_master_is_covered_for_a_time_and_then_only_older_connections_fail() {
        let advertised = Advertised::default();
        let [own, known, new] = [1, 2, 3].map(NodeId);
        let hour = Duration::from_hours(1);
        let second = Duration::from_secs(1);
        advertised.record(&[own, known].into());
        tokio::time::advance(LIFETIME).await;
        assert!(advertised.covers(own, new) && !advertised.covers(own, known));
        assert!(!advertised.has_lapsed(own, new, hour));

        tokio::time::advance(Duration::from_mins(1)).await;
        assert!(!advertised.covers(own, new) && advertised.has_lapsed(own, new, hour));
        assert!(!advertised.has_lapsed(own, new, second) && !advertised.has_lapsed(own, known, hour));
    }
}

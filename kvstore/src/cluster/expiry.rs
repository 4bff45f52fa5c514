//! Active expiry: the leader of a group proposes the removal of expired keys, and logs how far its clock is from the date.

use std::time::Duration;

use kvstore_engine::{CLOCK_TOLERANCE_MS, ClusterVersion, MAX_EXPIRED_PER_TICK, Reply, codec::Header, op};
use paxos::{Read, internal::tasks::join_all, metrics::Counter, node::ClusterClock};

use super::{
    clock_offset,
    peers::Peers,
    replica::{LOCAL, Replica},
    replicas::Replicas,
    version::VersionGate,
    writer::Proposal,
};

/// How often groups are checked for expired keys.
const INTERVAL: Duration = Duration::from_millis(20);
const GROUPS_PER_CHECK: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// Keys removed from the groups that this node leads.
    pub(crate) removed: Counter,
}

impl Expiry {
    /// Never returns.
    pub(crate) async fn run(&self, replicas: &Replicas, peers: &Peers, version: &VersionGate) {
        let mut rotation = (0..replicas.groups()).cycle();
        let mut has_backlog = false;
        loop {
            // With a backlog, run ticks back to back. A client's write waits for at most one tick.
            if !std::mem::take(&mut has_backlog) {
                tokio::time::sleep(INTERVAL).await;
            }
            // Cluster version 1 has no TTLs.
            let Some(clock) = peers.clock().filter(|_| version.active() > ClusterVersion::FIRST) else {
                continue;
            };
            let checked = rotation.by_ref().take(replicas.groups().min(GROUPS_PER_CHECK));
            let led: Vec<_> = checked
                .filter_map(|group| replicas.get(group))
                .filter(|replica| replica.is_leader())
                .collect();
            let removed = join_all(led.iter().map(|replica| check(replica, clock))).await;
            self.removed.add(removed.iter().sum());
            has_backlog = removed.iter().any(|keys| *keys >= MAX_EXPIRED_PER_TICK as u64);
        }
    }
}

/// Returns the number of removed keys.
async fn check(replica: &Replica, clock: &ClusterClock) -> u64 {
    let infers_step = clock_offset::check(replica, clock).await;
    let read =
        replica.inspect(LOCAL, |machine| Some((machine.store().next_expiry()?, machine.store().clock())));
    let Some(((next, time), now)) = read.await.ok().flatten().zip(clock.timestamp_ms()) else { return 0 };
    // A group that recognizes a step by its length must not skip otherwise.
    let is_due = next < now || (infers_step && time + CLOCK_TOLERANCE_MS / 2 < now);
    if !is_due {
        return 0;
    }
    match clock_offset::read_timestamp(replica, clock, Read::Linearizable).await {
        Ok(Some(time)) => tick(replica, time).await,
        Ok(None) | Err(_) => 0,
    }
}

/// Removes one batch of expired keys, and returns their number.
async fn tick(replica: &Replica, now: u64) -> u64 {
    let header = Header { time: Some(now), ..Header::default() };
    match replica.write(Proposal::encode(header, op::TICK.code, [])).await.as_deref().map(Reply::of) {
        Ok(Reply::Integer(removed)) => removed.unsigned_abs(),
        Ok(_) => 0,
        Err(error) => {
            tracing::debug!(group = %replica.id(), ?error, "could not remove expired keys yet");
            0
        }
    }
}

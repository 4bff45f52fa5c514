//! Active expiry: the leader of a group proposes the removal of expired keys.

use std::time::Duration;

use futures_util::future::join_all;
use kvstore_engine::{ClusterVersion, MAX_EXPIRED_PER_TICK, Reply, codec::Header, op};
use paxos::{NodeId, metrics::Counter};

use super::{
    clock::ClusterClock,
    peers::Peers,
    replica::{LOCAL, Replica},
    replicas::Replicas,
    version::VersionGate,
    writer::Proposal,
};

/// How often the clock is synchronized and groups are checked for expired keys.
const INTERVAL: Duration = Duration::from_millis(20);
const GROUPS_PER_CHECK: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// Keys removed from the groups that this node leads.
    pub(crate) removed: Counter,
}

impl Expiry {
    /// Keeps `clock` synchronized, and removes expired keys. Never returns.
    pub(crate) async fn run(
        &self,
        own: NodeId,
        replicas: &Replicas,
        clock: &ClusterClock,
        peers: &Peers,
        version: &VersionGate,
    ) {
        let mut rotation = (0..replicas.groups()).cycle();
        let mut has_backlog = false;
        loop {
            // With a backlog, run ticks back to back. A client's write waits for at most one tick.
            if !std::mem::take(&mut has_backlog) {
                tokio::time::sleep(INTERVAL).await;
            }
            // Cluster version 1 has no TTLs.
            if version.active() <= ClusterVersion::FIRST {
                continue;
            }
            // Followers stamp commands too, so they also consult the log while two clocks disagree.
            let needs_log = clock.needs_log();
            let checked = rotation
                .by_ref()
                .take(replicas.groups().min(GROUPS_PER_CHECK))
                .filter_map(|group| replicas.get(group));
            let checked: Vec<_> = checked.filter(|replica| needs_log || replica.is_leader()).collect();
            let times = checked.iter().map(|replica| {
                replica.inspect(LOCAL, |machine| (machine.store().next_expiry(), machine.store().clock()))
            });
            let times: Vec<_> = join_all(times).await.into_iter().map(Result::unwrap_or_default).collect();
            if let (Some(node), Some(first)) = (peers.node(), replicas.first()) {
                let logged = times.iter().map(|(_, logged)| *logged).max().unwrap_or_default();
                clock.synchronize(&node, own, &first.voters(), logged);
                // A sharded group serves without the first group's majority, so its own voters set the time.
                if clock.now().is_none() && first.leader().is_none() {
                    let serving = replicas.local().into_iter().filter(|replica| replica.leader().is_some());
                    if let Some(voters) = serving.map(|replica| replica.voters()).max_by_key(Vec::len) {
                        clock.synchronize(&node, own, &voters, logged);
                    }
                }
            }
            let Some(now) = clock.now() else { continue };
            let due = checked.iter().zip(times);
            let due =
                due.filter(|(replica, (next, _))| replica.is_leader() && next.is_some_and(|next| next < now));
            let removed = join_all(due.map(|(replica, _)| tick(replica, now))).await;
            self.removed.add(removed.iter().sum());
            has_backlog = removed.iter().any(|keys| *keys >= MAX_EXPIRED_PER_TICK as u64);
        }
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

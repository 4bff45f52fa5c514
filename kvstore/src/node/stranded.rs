//! Detects a node that waits for data that no other node can send.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::error::Stranded;
use crate::cluster::Cluster;

const INTERVAL: Duration = Duration::from_millis(500);
/// A cluster that has grown since its bootstrap gets this long to contact a node that has lost its membership.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns when a group needs a snapshot and has nobody to ask.
pub(super) async fn watch(cluster: &Cluster, has_seeds: bool) -> Stranded {
    let own = cluster.settings.node;
    let started = Instant::now();
    loop {
        sleep(INTERVAL).await;
        for replica in cluster.residents() {
            let group = replica.id();
            let members = replica.members();
            if members == [own]
                && let Some(why) = cluster.value_store().and_then(|store| store.cache.damage(group.0))
            {
                return Stranded::Damaged(group, why);
            }
            // The membership is lost together with the snapshots.
            if members.is_empty()
                && !has_seeds
                && started.elapsed() >= CONTACT_TIMEOUT
                && cluster.peers.node().is_some_and(|node| node.peers().is_empty())
                && replica.status().await.replica.lacks_snapshot
            {
                return Stranded::Missing(group);
            }
        }
    }
}

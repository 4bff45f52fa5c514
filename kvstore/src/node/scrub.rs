//! Slowly verifies the values of all groups, as the library's scrub does for their logs and snapshots.

use std::time::Duration;

use kvstore_engine::ScrubPosition;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::cluster::{Cluster, LOCAL};

/// Starts a pass once per `interval`, or when the last one has ended. Returns only if the scrub is disabled.
pub(super) async fn run(cluster: &Cluster, interval: Duration, bytes_per_second: u64) {
    if bytes_per_second == 0 {
        return;
    }
    let mut took = Duration::ZERO;
    loop {
        sleep(interval.saturating_sub(took)).await;
        let began = Instant::now();
        for group in 0..cluster.replicas.groups() {
            verify(cluster, group, bytes_per_second).await;
        }
        took = began.elapsed();
    }
}

/// Ends early if this node has no replica of `group` that can be read.
async fn verify(cluster: &Cluster, group: usize, bytes_per_second: u64) -> Option<()> {
    // A shutdown must not wait for a large value.
    let stop = CancellationToken::new();
    let _stopping = stop.drop_guard_ref();
    let mut next = Some(ScrubPosition::default());
    while let Some(from) = next {
        let step =
            cluster.replicas.get(group)?.inspect(LOCAL, move |machine| machine.scrub(from)).await.ok()?;
        let stop = stop.clone();
        let (bytes, later) =
            cluster.platform.blocking(move || step.run(&|| stop.is_cancelled())).await.ok()?;
        next = later;
        if next.is_none() {
            // An idle group would not look at the machine's health.
            cluster.replicas.get(group)?.inspect(LOCAL, |_| ()).await.ok()?;
        }
        sleep(Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64)).await;
    }
    Some(())
}

//! Shares the access history between nodes. Reads are not in the log, so each node broadcasts those that it has
//! served. Any node can therefore take over eviction. A lost message only makes some keys look colder.

use std::time::Duration;

use kvstore_engine::eviction::UsageTracker;
use tokio::time::sleep;

use super::memory::Memory;
use crate::cluster::Cluster;

/// The first byte of a peer message that holds reports.
const REPORTS: u8 = 5;

const MAX_MESSAGE_BYTES: usize = 8_192 * UsageTracker::REPORT_BYTES;

/// This is also the resolution of the tracker's clock.
const INTERVAL: Duration = Duration::from_millis(20);
const INTERVAL_WITHOUT_EVICTION: Duration = Duration::from_millis(100);

/// Never returns.
pub(super) async fn share(memory: &Memory, cluster: &Cluster) {
    loop {
        memory.configure_tracker();
        if !memory.policy().evicts() {
            sleep(INTERVAL_WITHOUT_EVICTION).await;
            continue;
        }
        if let Some(node) = cluster.peers.node() {
            for reports in memory.tracker.take_reports().chunks(MAX_MESSAGE_BYTES) {
                node.broadcast([&[REPORTS], reports].concat());
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Merges a peer message if it holds reports, and returns whether it does.
pub(crate) fn receive_accesses(memory: &Memory, message: &[u8]) -> bool {
    message.strip_prefix(&[REPORTS]).inspect(|reports| memory.tracker.merge(reports)).is_some()
}

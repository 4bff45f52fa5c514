//! What a node waits for once after its start, and whether it can take traffic.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::{Group, node::PeerHealth};
use tokio::time::{Instant, sleep};

use super::{local::LocalNode, report::Report};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A peer that runs, but cannot be reached directly, has a relay after this many election timeouts.
const RELAY_TIMEOUTS: u32 = 5;
/// Longer than DNS caches usually hold an old address. A link that stays broken has its own alarm.
const MAX_LINK_WAIT: Duration = Duration::from_mins(2);
/// A group that has no leader this long after another one has is not merely starting.
const ELECTION_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Readiness {
    /// A peer to which the node has had no link since its start, or 0.
    unlinked: AtomicU64,
    /// When the first group was seen to have a leader.
    first_leader: OnceLock<Instant>,
    has_caught_up: AtomicBool,
}

impl Readiness {
    pub(super) fn obstacle(&self) -> Option<String> {
        let node = Some(self.unlinked.load(Relaxed)).filter(|node| *node > 0)?;
        Some(format!("it has no link to node {node} yet, which may be down or know only its old address"))
    }
}

impl LocalNode {
    /// Keeps the node from being ready until it has a direct link to each peer that runs. Otherwise stopping the node
    /// that relays for them could leave no majority that is connected.
    pub(crate) async fn wait_for_links(&self, first: &Group, election_timeout: Duration) {
        if first.leader().wait_for(Option::is_some).await.is_err() {
            return;
        }
        let readiness = &self.0.readiness;
        let began = *readiness.first_leader.get_or_init(Instant::now);
        loop {
            let waited = began.elapsed();
            let is_awaited = |peer: &PeerHealth| {
                let limit =
                    if peer.relay.is_some() { MAX_LINK_WAIT } else { RELAY_TIMEOUTS * election_timeout };
                !(peer.connected && peer.alive == Some(true)) && waited < limit
            };
            let peers = self.0.consensus.upgrade().map(|node| node.peers()).unwrap_or_default();
            let awaited = peers.into_iter().find(is_awaited);
            readiness.unlinked.store(awaited.as_ref().map_or(0, |peer| peer.node.0), Relaxed);
            if awaited.is_none() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether clients should be sent to this node: it has caught up after its start, and some group works on it.
    /// Unlike `report.ready`, it stays true while other groups are halted or have no leader.
    pub(crate) fn takes_traffic(&self, report: &Report) -> bool {
        let (node, groups) = (&*self.0, || report.groups.iter());
        let readiness = &node.readiness;
        if report.stopping
            || self.is_restoring()
            || !node.is_serving.load(Relaxed)
            || readiness.obstacle().is_some()
            || !groups().any(|group| group.in_sync)
        {
            return false;
        }
        let is_catching_up = groups().any(|group| !group.in_sync && !group.halted && group.leader.is_some());
        let has_waited = readiness.first_leader.get_or_init(Instant::now).elapsed() >= ELECTION_WAIT;
        if report.ready || has_waited && !is_catching_up {
            readiness.has_caught_up.store(true, Relaxed);
        }
        readiness.has_caught_up.load(Relaxed)
    }
}

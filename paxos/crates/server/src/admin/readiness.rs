//! What a node waits for once after its start, and whether it can take traffic.

use std::{
    sync::{
        OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::{Group, Node, node::PeerHealth};
use tokio::time::{Instant, sleep};

use super::report::Report;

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

    /// Keeps the node from being ready until it has a direct link to each peer that runs. Otherwise stopping the node
    /// that relays for them could leave no majority that is connected.
    pub(crate) async fn wait_for_links(&self, node: &Weak<Node>, first: &Group, election_timeout: Duration) {
        if first.leader().wait_for(Option::is_some).await.is_err() {
            return;
        }
        let began = *self.first_leader.get_or_init(Instant::now);
        let is_awaited = |peer: &PeerHealth| {
            let limit = if peer.relay.is_some() { MAX_LINK_WAIT } else { RELAY_TIMEOUTS * election_timeout };
            !(peer.connected && peer.alive == Some(true)) && began.elapsed() < limit
        };
        while let Some(peer) = node.upgrade().and_then(|node| node.peers().into_iter().find(is_awaited)) {
            self.unlinked.store(peer.node.0, Relaxed);
            sleep(POLL_INTERVAL).await;
        }
        self.unlinked.store(0, Relaxed);
    }

    /// Whether the node has caught up after its start, and some group works on it. Unlike `report.ready`, it stays
    /// true while other groups are halted or have no leader.
    pub(super) fn takes_traffic(&self, report: &Report) -> bool {
        let groups = || report.groups.iter();
        if report.stopping || self.obstacle().is_some() || !groups().any(|group| group.in_sync) {
            return false;
        }
        let is_catching_up = groups().any(|group| !group.in_sync && !group.halted && group.leader.is_some());
        let has_waited = self.first_leader.get_or_init(Instant::now).elapsed() >= ELECTION_WAIT;
        if report.ready || has_waited && !is_catching_up {
            self.has_caught_up.store(true, Relaxed);
        }
        self.has_caught_up.load(Relaxed)
    }
}

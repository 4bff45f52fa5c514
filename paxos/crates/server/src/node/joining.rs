//! What a node waits for once after its start: its links, and then its replicas.

use std::time::Duration;

use paxos::node::PeerHealth;
use tokio::time::{Instant, sleep};

use crate::{
    admin::{LocalNode, View},
    state::{Event, Stage},
};

const LINK_INTERVAL: Duration = Duration::from_millis(20);
const MAX_STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// A peer that runs, but cannot be reached directly, has a relay after this many election timeouts.
const RELAY_TIMEOUTS: u32 = 5;
/// Longer than DNS caches usually hold an old address. A link that stays broken has its own alarm.
const MAX_LINK_WAIT: Duration = Duration::from_mins(2);
/// A group that has no leader this long after another one has is not merely starting.
const ELECTION_WAIT: Duration = Duration::from_secs(10);

/// Takes the node through [`Stage::Joining`].
pub(super) async fn run(local: &LocalNode, view: &dyn View, election_timeout: Duration) {
    while view.groups().iter().all(|group| group.leader().borrow().is_none()) {
        sleep(LINK_INTERVAL).await;
    }
    let began = Instant::now();
    local.context.state.wait_for(|state| state.stage != Stage::Starting).await;
    wait_for_links(local, began, election_timeout).await;
    loop {
        let report = local.status(view).await;
        let is_catching_up = report.groups.iter().any(|it| !it.in_sync && !it.halted && it.leader.is_some());
        if report.ready || (began.elapsed() >= ELECTION_WAIT && !is_catching_up) {
            return local.context.state.advance(Event::CaughtUp);
        }
        sleep((began.elapsed() / 16).clamp(LINK_INTERVAL, MAX_STATUS_INTERVAL)).await;
    }
}

/// Waits for a direct link to each peer that runs. Otherwise stopping the node that relays for them could leave no
/// majority that is connected.
async fn wait_for_links(
    LocalNode { context: node, .. }: &LocalNode,
    began: Instant,
    election_timeout: Duration,
) {
    let is_awaited = |peer: &PeerHealth| {
        let limit = if peer.relay.is_some() { MAX_LINK_WAIT } else { RELAY_TIMEOUTS * election_timeout };
        !(peer.connected && peer.alive == Some(true)) && began.elapsed() < limit
    };
    while let Some(peer) = node.consensus.upgrade().and_then(|it| it.peers().into_iter().find(is_awaited)) {
        node.state.advance(Event::Unlinked(Some(peer.node)));
        sleep(LINK_INTERVAL).await;
    }
    node.state.advance(Event::Unlinked(None));
}

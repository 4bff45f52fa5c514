//! Spreads what no log can carry: maintenance and a stalled disk, which concern nodes that are down or cannot write, and
//! the groups whose commits a node awaits.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout};

use super::{environment::Environment, liveness::Liveness, shared::Routes};
use crate::{
    support::unwind::lock,
    types::{GroupId, NodeId},
    wire::{Outgoing, gossip::Gossip},
};

const INTERVAL: Duration = Duration::from_secs(1);
/// How long a report counts.
const LIFETIME: Duration = Duration::from_secs(3);

/// Runs until aborted.
pub(super) async fn run(environment: Arc<Environment>) {
    let liveness = &environment.liveness;
    loop {
        let _ = timeout(INTERVAL, liveness.has_news.notified()).await;
        let mut gossip =
            Gossip { maintenance: liveness.maintenance.records(liveness.wall_clock()), ..Gossip::default() };
        for group in environment.routes.all().iter().filter(|group| group.health.condition().is_running()) {
            gossip.is_disk_stalled |= group.metrics.disk_stalled.get() > 0;
            group.update_awaiting(|awaiting| {
                awaiting.asking.retain(|_, until| Instant::now() < *until);
                gossip.awaited.extend(awaiting.is_asking.then_some(u64::from(group.id.0)));
            });
        }
        if gossip != Gossip::default()
            && let Ok(frame) = Outgoing::encode_gossip(environment.identity, gossip)
        {
            for peer in liveness.peers() {
                let _ = environment.transport.send(peer, &frame);
            }
        }
    }
}

pub(super) fn receive(liveness: &Liveness, routes: &Routes, from: NodeId, gossip: Gossip) {
    for group in gossip.awaited.into_iter().filter_map(|group| routes.get(GroupId(group.try_into().ok()?))) {
        group.update_awaiting(|awaiting| _ = awaiting.asking.insert(from, Instant::now() + LIFETIME));
    }
    liveness.maintenance.merge(gossip.maintenance, liveness.wall_clock());
    let mut stalled = lock(&liveness.stalled);
    stalled.retain(|node, until| *node != from && Instant::now() < *until);
    if gossip.is_disk_stalled {
        stalled.insert(from, Instant::now() + LIFETIME);
    }
}

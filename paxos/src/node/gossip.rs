//! Spreads what no log can carry, because it concerns nodes that are down or cannot write: maintenance, and a stalled
//! disk.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{environment::Environment, liveness::Liveness};
use crate::{
    host::unwind::lock,
    types::NodeId,
    wire::{Outgoing, gossip::Gossip},
};

const INTERVAL: Duration = Duration::from_secs(1);
/// A stall counts until this long after its last report.
const STALL_LIFETIME: Duration = Duration::from_secs(3);

/// Runs until aborted.
pub(super) async fn run(environment: Arc<Environment>) {
    let liveness = &environment.liveness;
    loop {
        sleep(INTERVAL).await;
        let is_disk_stalled = environment
            .routes
            .all()
            .iter()
            .any(|group| group.metrics.disk_stalled.get() > 0 && group.stopped.get().is_none());
        let gossip =
            Gossip { is_disk_stalled, maintenance: liveness.maintenance.records(liveness.wall_clock()) };
        if gossip != Gossip::default()
            && let Ok(frame) = Outgoing::encode_gossip(environment.identity, gossip)
        {
            for peer in liveness.peers() {
                let _ = environment.transport.send(peer, &frame);
            }
        }
    }
}

pub(super) fn receive(liveness: &Liveness, from: NodeId, gossip: Gossip) {
    liveness.maintenance.merge(gossip.maintenance, liveness.wall_clock());
    let mut stalled = lock(&liveness.stalled);
    stalled.retain(|node, until| *node != from && Instant::now() < *until);
    if gossip.is_disk_stalled {
        stalled.insert(from, Instant::now() + STALL_LIFETIME);
    }
}

//! A message that is held back across elections, handovers, membership changes and restarts.

use crate::{
    core::Phase,
    testing::sim::cluster::{Arrival, Cluster},
    types::{Ballot, Incarnation},
};

/// What decides whether a message is stale for its receiver.
type Epoch = (Incarnation, Phase, Ballot, Option<Ballot>, u64);

pub(super) struct Held {
    pub(super) arrival: Arrival,
    epoch: Option<Epoch>,
}

impl Held {
    /// Holds the message that is about to arrive.
    pub(super) fn take(cluster: &mut Cluster<'_>) -> Option<Self> {
        let arrival = cluster.network.next_arrival()?;
        cluster.network.hold();
        Some(Self { arrival, epoch: epoch(cluster, arrival.to) })
    }

    /// Delivers a copy in each later epoch of the receiver, so that one run tries all of them.
    pub(super) fn poll(&mut self, cluster: &mut Cluster<'_>) {
        let Arrival { from, to, .. } = self.arrival;
        let epoch = epoch(cluster, to);
        if epoch != self.epoch && !cluster.network.partition.separates(from, to) {
            self.epoch = epoch;
            cluster.network.repeat_held(cluster.world.now);
        }
    }
}

fn epoch(cluster: &Cluster<'_>, node: usize) -> Option<Epoch> {
    let instance = cluster.nodes[node].instance(0)?;
    let status = instance.status();
    Some((instance.incarnation(), status.phase, status.promised, status.leader, status.membership.version))
}

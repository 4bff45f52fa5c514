//! Keeps leadership off a node for a time, and keeps automatic membership from replacing it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
    time::Duration,
    vec::Vec,
};

use tokio::time::{Instant, sleep};

use super::{
    event::Event,
    liveness::Liveness,
    running::{Node, Served},
};
use crate::{
    host::{self, unwind::lock},
    types::{GroupId, NodeId},
};

const INTERVAL: Duration = Duration::from_millis(250);
const MAX_DURATION: Duration = Duration::from_hours(24 * 366);

impl Node {
    /// Records that `node` is in maintenance for `duration` from now, at most a year. Zero ends it. Call this on all
    /// nodes; it does not survive a restart.
    ///
    /// The node itself hands over its leaderships, and leads again only if it wins an election, and until another
    /// voter can take over. It keeps its votes and its replicas: [placement](crate::placement) does not replace it,
    /// however long it is down, and moves nothing for balance meanwhile.
    pub fn set_maintenance(&self, node: NodeId, duration: Duration) {
        let (liveness, end) = (self.liveness(), Instant::now() + duration.min(MAX_DURATION));
        lock(&liveness.maintenance).insert(node, end);
        if node == self.identity().node {
            tokio::spawn(avoid_leading(liveness, Arc::downgrade(&self.groups), node, end));
        }
    }

    /// The nodes that are [in maintenance](Self::set_maintenance), and for how much longer.
    pub fn maintenance(&self) -> BTreeMap<NodeId, Duration> {
        remaining(&self.liveness())
    }
}

fn remaining(liveness: &Liveness) -> BTreeMap<NodeId, Duration> {
    let (mut ends, now) = (lock(&liveness.maintenance), Instant::now());
    ends.retain(|_, end| *end > now);
    ends.iter().map(|(node, end)| (*node, *end - now)).collect()
}

/// Returns at `end`, when a later call has set another one, or when the node is gone.
async fn avoid_leading(
    liveness: Arc<Liveness>,
    groups: Weak<Mutex<BTreeMap<GroupId, Served>>>,
    own: NodeId,
    end: Instant,
) {
    let handles = || Some(lock(&*groups.upgrade()?).values().map(|it| it.handle.clone()).collect::<Vec<_>>());
    while let Some(groups) = handles() {
        if lock(&liveness.maintenance).get(&own).is_some_and(|current| *current != end) {
            return;
        }
        let nodes: Vec<_> = remaining(&liveness).into_keys().collect();
        let (is_on, reachable) = (nodes.contains(&own), liveness.reachable());
        for group in groups {
            group.0.notify(Event::Host(host::Event::AvoidLeading(is_on)));
            if !is_on || !group.is_leader() {
                continue;
            }
            let members = group.membership().borrow().clone();
            let others = members.voting().filter(|it| it.node != own && !it.is_witness()).map(|it| it.node);
            let (excluded, able): (Vec<_>, Vec<_>) = others.partition(|voter| nodes.contains(voter));
            // A named successor is pinned, which would outlast the maintenance.
            match able.into_iter().find(|voter| reachable.contains(voter)) {
                Some(_) if excluded.is_empty() => drop(tokio::spawn(group.retire())),
                Some(successor) => drop(tokio::spawn(group.transfer_leadership(successor))),
                None => {}
            }
        }
        if !is_on {
            return;
        }
        sleep(INTERVAL).await;
    }
}

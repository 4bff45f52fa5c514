//! Keeps leadership off a node for a time, and keeps automatic membership from replacing it.

use std::{collections::BTreeMap, sync::Arc, time::Duration, vec::Vec};

use futures_util::FutureExt as _;
use tokio::time::timeout;

use super::{environment::Environment, event::Event, group::Group, running::Node};
use crate::{host, support::tasks::spawn, types::NodeId};

const INTERVAL: Duration = Duration::from_millis(250);

impl Node {
    /// Records that `node` is in maintenance for `duration` from now, at most a year. Zero ends it. The other
    /// nodes learn of it within a second, or when they return. It does not survive a restart of all nodes.
    ///
    /// The node itself hands over its leaderships, and leads again only if it wins an election, and until another
    /// voter can take over. It keeps its votes and its replicas: [placement](crate::placement) does not replace it,
    /// however long it is down, and moves nothing for balance meanwhile.
    pub fn set_maintenance(&self, node: NodeId, duration: Duration) {
        let liveness = self.liveness();
        liveness.maintenance.set(node, duration, liveness.wall_clock());
    }

    /// The nodes that are [in maintenance](Self::set_maintenance), and for how much longer.
    pub fn maintenance(&self) -> BTreeMap<NodeId, Duration> {
        self.liveness().maintenance.remaining()
    }
}

/// Hands over this node's leaderships while it is in maintenance. Runs until aborted.
pub(super) async fn avoid_leading(environment: Arc<Environment>) {
    let liveness = &environment.liveness;
    let own = environment.identity.node;
    let mut changes = liveness.maintenance.changes();
    loop {
        let nodes: Vec<_> = liveness.maintenance.remaining().into_keys().collect();
        let is_on = nodes.contains(&own);
        let reachable = liveness.reachable();
        for group in environment.routes.all().into_iter().map(Group::without_driver) {
            group.0.notify(Event::Host(host::Event::AvoidLeading(is_on)));
            if !is_on || !group.is_leader() {
                continue;
            }
            let members = group.membership().borrow().clone();
            let others = members.voting().filter(|it| it.node != own && !it.is_witness()).map(|it| it.node);
            let (excluded, able): (Vec<_>, Vec<_>) = others.partition(|voter| nodes.contains(voter));
            // A named successor is pinned, which would outlast the maintenance.
            match able.into_iter().find(|voter| reachable.contains(voter)) {
                Some(_) if excluded.is_empty() => drop(spawn(group.retire().map(drop))),
                Some(successor) => drop(spawn(group.transfer_leadership(successor).map(drop))),
                None => {}
            }
        }
        if is_on {
            let _ = timeout(INTERVAL, changes.changed()).await;
        } else {
            let _ = changes.changed().await;
        }
    }
}

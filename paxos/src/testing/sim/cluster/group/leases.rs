//! I12: while a node holds a lease, no rival holds one or commits anything, and its voters elect none.

use std::collections::BTreeMap;

use crate::{
    core::{Phase, Status},
    testing::sim::{
        cluster::world::World,
        coverage::Event,
        oracle::{Check, ensure},
    },
    types::{Ballot, NodeId, Slot},
};

#[derive(Clone, Copy, Debug)]
struct Lease {
    ballot: Ballot,
    /// The virtual time at which its holder stops serving reads.
    until: u64,
    membership_version: u64,
    /// Its holder's commit index.
    chosen: Slot,
}

/// The leases of one group.
#[derive(Default)]
pub(crate) struct Leases {
    held: BTreeMap<NodeId, Lease>,
    /// The node last seen holding a lease, and when.
    last: Option<(NodeId, u64)>,
}

impl Leases {
    pub(crate) fn is_held_by(&self, node: NodeId) -> bool {
        self.held.contains_key(&node)
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.held.remove(&node);
    }

    /// Checks a replica whose status has changed from `before` to `status`. `lease` ends in virtual time.
    pub(crate) fn check(
        &mut self,
        world: &mut World<'_>,
        node: NodeId,
        lease: Option<(Ballot, u64)>,
        (before, status): (&Status, &Status),
    ) -> Check {
        let Some(config) = world.plan.config.lease else { return Ok(()) };
        let (now, membership_version) = (world.now, status.membership.version);
        let lease = lease.filter(|(_, until)| now < *until);
        let is_elected = status.phase == Phase::Leader
            && (before.phase != Phase::Leader || before.leader != status.leader);
        self.held.retain(|holder, lease| *holder != node && now < lease.until);
        for (other, rival) in &self.held {
            ensure!(
                lease.is_none(),
                "I12",
                "{node} and {other} hold leases at the same time: {lease:?} and {rival:?}"
            );
            ensure!(
                status.chosen <= rival.chosen
                    || world.is_altered(node)
                    || world.is_altered(*other)
                    || world.is_forked,
                "I12",
                "{node} commits slot {} while {other} holds a lease: {rival:?}",
                status.chosen
            );
            // Former voters have granted nothing and may elect a leader, which the two checks above still bind.
            ensure!(
                !is_elected
                    || rival.membership_version != membership_version
                    || Some(rival.ballot) > status.leader,
                "I12",
                "{node} begins to lead at {:?} while {other} holds a lease: {rival:?}",
                status.leader
            );
        }
        if let Some((ballot, until)) = lease {
            self.held.insert(node, Lease { ballot, until, membership_version, chosen: status.chosen });
            let duration = config.duration.as_micros() as u64;
            let is_soon =
                self.last.replace((node, now)).is_some_and(|(last, at)| last != node && now < at + duration);
            world.coverage.record_if(is_soon, Event::LeaseSucceeded);
        }
        Ok(())
    }
}

//! The version gate: an operation is accepted only once every member of the cluster supports it.

use std::{
    sync::{PoisonError, RwLock, RwLockReadGuard},
    time::Duration,
};

use kvstore_engine::{ClusterVersion, codec::Header, op};
use paxos::{
    NodeId,
    internal::{SmallMap, tasks::join_all},
};
use tokio::{
    sync::Notify,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use super::{
    announcement::Announcement,
    peers::Peers,
    replica::{LOCAL, Replica},
    replicas::Replicas,
    sharding::Sharding,
    writer::Proposal,
};
use crate::planted::{self, Bug};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const GROUPS_PER_CHECK: usize = 64;
/// No blocker is reported for this long after startup: the node has neither heard from its peers nor applied
/// its log yet, and the peers may be starting for the first time.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// Why a cluster version is not active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum VersionError {
    /// It is about to become active, as after a bootstrap or the upgrade of the last node.
    Pending,
    /// Which nodes prevent it, and why.
    Blocked(String),
}

/// Tracks the active cluster version, and raises it in the groups that this node leads.
#[derive(Debug, Default)]
pub(crate) struct VersionGate {
    state: RwLock<State>,
    changed: Notify,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct State {
    /// The lowest version of the groups. In a sharded cluster, only the first one and those that this node leads count.
    active: ClusterVersion,
    blocker: Option<String>,
}

impl VersionGate {
    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, state: State) {
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = state;
        self.changed.notify_waiters();
    }

    pub(crate) fn active(&self) -> ClusterVersion {
        self.state().active
    }

    /// Why the newest version is not active; `None` if it is, or is about to be.
    pub(crate) fn blocker(&self) -> Option<String> {
        self.state().blocker.clone()
    }

    pub(crate) fn check(&self, required: ClusterVersion) -> Result<(), VersionError> {
        if required <= ClusterVersion::FIRST || required <= self.active() {
            return Ok(());
        }
        Err(self.blocker().map_or(VersionError::Pending, VersionError::Blocked))
    }

    /// Waits while `required` is pending, at most for `limit`.
    pub(crate) async fn wait_for(&self, required: ClusterVersion, limit: Duration) {
        if self.check(required) == Err(VersionError::Pending) {
            let _ = timeout(limit, self.decided(required)).await;
        }
    }

    async fn decided(&self, required: ClusterVersion) {
        loop {
            let changed = self.changed.notified();
            if self.check(required) != Err(VersionError::Pending) {
                return;
            }
            changed.await;
        }
    }

    /// Returns when all groups are known to be at the newest version, which is final. In a sharded cluster that may
    /// never happen, because an older group can still arrive.
    pub(crate) async fn run(&self, replicas: &Replicas, sharding: &Sharding, peers: &Peers) {
        let started = Instant::now();
        let count = replicas.groups();
        let mut versions = vec![ClusterVersion::FIRST; count];
        let mut rotation = (0..count).cycle();
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.active() < ClusterVersion::NEWEST || versions.iter().any(|it| *it < ClusterVersion::NEWEST)
        {
            ticks.tick().await;
            let groups = rotation.by_ref().take(count.min(GROUPS_PER_CHECK));
            let groups = groups.filter(|group| versions[*group] < ClusterVersion::NEWEST);
            let mut checked: Vec<_> = groups.filter_map(|group| replicas.get(group)).collect();
            let reads = checked.iter().map(|it| it.inspect(LOCAL, |machine| machine.store().version()));
            for (replica, found) in checked.iter().zip(join_all(reads).await) {
                versions[replica.index] = found.unwrap_or(versions[replica.index]);
            }
            // Sharding required this version of every group. A replica that is absent or empty cannot show that.
            let is_sharded = sharding.is_on() && !planted::is(Bug::AbsentReplicaHasFirstVersion);
            if is_sharded {
                versions.iter_mut().for_each(|version| *version = op::PLACE.since.max(*version));
            }
            checked.retain(|replica| versions[replica.index] < ClusterVersion::NEWEST);

            let is_starting = started.elapsed() <= STARTUP_GRACE;
            let mut blocker = None;
            let mut upgrades = Vec::new();
            for replica in &checked {
                // A group can move to any node, and every node is a member of the first group.
                let concerned = replicas.first().into_iter().chain([&**replica]);
                let members: SmallMap<_, _> =
                    concerned.flat_map(|it| announcements(it, peers, is_starting)).collect();
                match next_version(versions[replica.index], &Vec::from_iter(members)) {
                    Ok(next) if replica.is_leader() => upgrades.push(upgrade(replica, next, count)),
                    Err(reason) if !is_starting => blocker = Some(reason),
                    _ => {}
                }
            }
            let counts = |group: &usize| {
                !is_sharded || *group == 0 || replicas.get(*group).is_some_and(|it| it.is_leader())
            };
            let lowest = (0..count).filter(counts).map(|group| versions[group]).min();
            let active = lowest.unwrap_or(ClusterVersion::NEWEST).max(self.active());
            self.set(State { active, blocker: blocker.filter(|_| active < ClusterVersion::NEWEST) });
            join_all(upgrades).await;
        }
    }
}

/// The members that an upgrade must wait for. A silent member without a recorded disk has never participated,
/// so it counts only during startup.
fn announcements(replica: &Replica, peers: &Peers, is_starting: bool) -> Vec<(NodeId, Option<Announcement>)> {
    let members = replica.membership().borrow().members.clone();
    let counted = members.into_iter().filter(|member| !member.is_witness()).filter_map(|member| {
        let announced = peers.announcement(member.node);
        (announced.is_some() || member.storage.is_some() || is_starting).then_some((member.node, announced))
    });
    counted.collect()
}

async fn upgrade(replica: &Replica, version: ClusterVersion, groups: usize) {
    let operands = [version.to_string(), groups.to_string()];
    let proposal =
        Proposal::encode(Header::default(), op::UPGRADE.code, operands.iter().map(String::as_bytes));
    let group = replica.id();
    match replica.write(proposal).await {
        Ok(_) => {
            tracing::info!(%group, %version, "raised the cluster version: older releases can no longer join");
        }
        Err(error) => tracing::debug!(%group, %version, ?error, "could not raise the cluster version yet"),
    }
}

/// The newest version that all members support, or the reason why the cluster must stay at `active`.
fn next_version(
    active: ClusterVersion,
    members: &[(NodeId, Option<Announcement>)],
) -> Result<ClusterVersion, String> {
    let mut older = Vec::new();
    let mut unreachable = Vec::new();
    let mut holding = Vec::new();
    let mut next = ClusterVersion::NEWEST;
    for (node, announcement) in members {
        match announcement {
            None => unreachable.push(node.to_string()),
            Some(announced) if announced.holds_version => holding.push(node.to_string()),
            Some(announced) if announced.version <= active => older.push(node.to_string()),
            Some(announced) => next = next.min(announced.version),
        }
    }
    let reasons: Vec<String> = [
        (older, "runs an older version: upgrade it", "run an older version: upgrade them"),
        (unreachable, "is unreachable", "are unreachable"),
        (holding, "runs with --hold-level", "run with --hold-level"),
    ]
    .into_iter()
    .filter_map(|(nodes, singular, plural)| match &nodes[..] {
        [] => None,
        [node] => Some(format!("node {node} {singular}")),
        nodes => Some(format!("nodes {} {plural}", nodes.join(", "))),
    })
    .collect();
    if reasons.is_empty() { Ok(next) } else { Err(reasons.join("; ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_version_needs_every_member_to_support_it_and_none_to_hold_it() {
        let supports =
            |version| Some(Announcement { version: ClusterVersion(version), ..Announcement::default() });
        let holds = supports(9).map(|announced| Announcement { holds_version: true, ..announced });
        let next = |members: [Option<Announcement>; 3]| {
            next_version(ClusterVersion::FIRST, &(1..).map(NodeId).zip(members).collect::<Vec<_>>())
        };
        assert_eq!(next([supports(2), supports(2), supports(9)]), Ok(ClusterVersion(2)));
        let blocker = next([supports(2), supports(1), supports(1)]).unwrap_err();
        assert_eq!(blocker, "nodes 2, 3 run an older version: upgrade them");
        assert_eq!(
            next([supports(1), None, holds]).unwrap_err(),
            "node 1 runs an older version: upgrade it; node 2 is unreachable; node 3 runs with --hold-level"
        );
    }

    #[tokio::test]
    async fn a_client_waits_for_a_pending_version_but_not_for_a_blocked_one() {
        let gate = VersionGate::default();
        let limit = Duration::from_hours(1);
        assert_eq!(gate.check(ClusterVersion::FIRST), Ok(()));
        assert_eq!(gate.check(ClusterVersion(2)), Err(VersionError::Pending));
        let raise = async {
            tokio::task::yield_now().await;
            gate.set(State { active: ClusterVersion(2), blocker: None });
        };
        tokio::join!(gate.wait_for(ClusterVersion(2), limit), raise);
        assert_eq!(gate.check(ClusterVersion(2)), Ok(()));
        gate.set(State { active: ClusterVersion(2), blocker: Some("node 3 is unreachable".into()) });
        gate.wait_for(ClusterVersion(3), limit).await;
        assert_eq!(gate.check(ClusterVersion(3)), Err(VersionError::Blocked("node 3 is unreachable".into())));
    }
}

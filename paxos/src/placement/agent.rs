//! Executes the [steps](super::steps) for this node's replicas and for the groups that it leads.
//!
//! The local copy of the map only shows whether a group needs attention. A task then reads the map linearizably
//! before each step. There is one such task per group, so the creation and the deletion of a replica never overlap.

use std::{
    boxed::Box,
    pin::pin,
    string::{String, ToString},
    sync::{Arc, Mutex},
    time::Duration,
    vec::Vec,
};

use futures_util::FutureExt as _;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep},
};

use super::{
    client::Client,
    error,
    host::{Host, HostError},
    map::{GroupEntry, Map},
    planning,
    record::Record,
    steps::{self, LeaderStep, Opening, ReplicaState, ReplicaStep},
};
use crate::{
    error::ChangeError,
    node::{Group, Node},
    planted::{self, Bug},
    service::Origin,
    support::{SmallMap, unwind::lock},
    types::{Change, GroupId, Membership, NodeId},
};

/// How often leaderships and memberships are compared with the map.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const HOST_RETRY_DELAY: Duration = Duration::from_secs(5);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How long a node takes no replicas after it has failed to run one.
const REFUSAL_TIME: Duration = Duration::from_mins(1);
/// Smaller changes of a size are not worth a record.
const MIN_REPORTED_BYTES: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Map(#[from] error::Error),
    /// Usually, the target has not caught up yet.
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Host(#[from] HostError),
}

enum Step {
    Replica(ReplicaStep),
    /// With the membership that the step is for.
    Leader(Group, Membership, LeaderStep),
}

pub(super) struct Agent {
    node: Arc<Node>,
    client: Client,
    zone: String,
    host: Box<dyn Host>,
    failed_at: Mutex<Option<Instant>>,
}

/// The tasks.
impl Agent {
    pub(super) fn new(node: Arc<Node>, client: Client, zone: String, host: Box<dyn Host>) -> Self {
        client.home.become_home(&node.liveness());
        Self { node, client, zone, host, failed_at: Mutex::new(None) }
    }

    /// Opens the replicas whose log names their members. They then serve even if the home group is unavailable.
    pub(super) async fn open_stored(&self) {
        for group in self.node.stored_groups().into_iter().filter(|group| self.node.stores_membership(*group))
        {
            if let Err(error) = self.host.open(&self.node, group, Origin::Join).await {
                tracing::error!(%group, %error, "cannot open a stored replica");
            }
        }
    }

    /// Returns after `stop`, when all its tasks have ended.
    pub(super) async fn run(self: Arc<Self>, stop: impl Future<Output = ()>) {
        let mut tasks = JoinSet::new();
        let mut tended = SmallMap::<GroupId, AbortHandle>::new();
        let planner = self.clone();
        let agent = self.clone();
        tasks.spawn(async move { planning::run(&planner.node, &planner.client).await }.boxed());
        tasks.spawn(async move { agent.report().await }.boxed());
        let mut stop = pin!(stop);
        let mut changes = self.client.map.clone();
        loop {
            while tasks.try_join_next().is_some() {}
            tended.retain(|_, task| !task.is_finished());
            let map = changes.borrow_and_update().clone();
            for &group in map.groups.keys().filter(|_| map.is_enabled()) {
                if !tended.contains_key(&group) && self.next_step(&map, group, self.led(group)).is_some() {
                    tended.insert(group, tasks.spawn(self.clone().tend(group).boxed()));
                }
            }
            tokio::select! {
                biased;
                () = &mut stop => return tasks.shutdown().await,
                Ok(()) = changes.changed() => {}
                () = sleep(SCAN_INTERVAL) => {}
            }
        }
    }

    async fn tend(self: Arc<Self>, group: GroupId) {
        let mut logged = String::new();
        while self.next_step(&self.client.local(), group, self.led(group)).is_some() {
            match self.step(group).await {
                Ok(()) => {}
                Err(Failure::Host(error)) => {
                    if std::mem::replace(&mut logged, error.to_string()) != logged {
                        tracing::error!(%group, %error, "cannot open or delete a replica");
                    }
                    sleep(HOST_RETRY_DELAY).await;
                }
                Err(error) => {
                    tracing::debug!(%group, %error, "a placement step has to wait");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Keeps this node's entry, and the sizes of the groups that it leads, up to date.
    async fn report(&self) {
        while self.client.home.halted().is_none() {
            if self.client.map.clone().wait_for(|map| map.is_enabled()).await.is_err() {
                return;
            }
            let mut delay = REPORT_INTERVAL;
            for record in [self.registration().await, self.sizes().await].into_iter().flatten() {
                if self.client.write(record).await.is_err() {
                    delay = RETRY_DELAY;
                }
            }
            let mut members = self.client.home.membership();
            members.mark_unchanged();
            let _ = tokio::time::timeout(delay, members.changed()).await;
        }
    }
}

/// The steps.
impl Agent {
    /// The group and its membership, if this node leads it.
    fn led(&self, group: GroupId) -> Option<(Group, Membership)> {
        let group = self.node.group(group).filter(Group::is_leader)?;
        let members = group.membership().borrow().clone();
        Some((group, members))
    }

    fn next_step(&self, map: &Map, group: GroupId, led: Option<(Group, Membership)>) -> Option<Step> {
        let entry = map.groups.get(&group).filter(|_| map.is_enabled())?;
        let own = self.node.identity();
        let state = match self.node.group(group).map(|replica| replica.halted()) {
            None => ReplicaState::Closed,
            Some(None) => ReplicaState::Running,
            Some(Some(_)) => ReplicaState::Halted,
        };
        let step = steps::for_replica(entry, own.node, own.storage, state);
        // A replica that is quarantined or in a dispute may have the only copy of some writes.
        let is_needed = || {
            self.node.is_quarantined(group) || self.node.group(group).is_some_and(|it| it.has_unique_state())
        };
        let step = step.filter(|step| *step != ReplicaStep::Release || !is_needed());
        // A node that has left the cluster keeps what it has.
        step.filter(|step| *step != ReplicaStep::Disown || map.nodes.contains_key(&own.node))
            .map(Step::Replica)
            .or_else(|| {
                let (group, members) = led?;
                let step = steps::for_leader(map, entry, &members)
                    .filter(|step| !removes_disputant(&group, step))?;
                Some(Step::Leader(group, members, step))
            })
    }

    async fn step(&self, group: GroupId) -> Result<(), Failure> {
        // A change that was decided before a cancellation then has an outdated version once the move is sealed.
        let led = self.led(group);
        let map = if planted::is(Bug::PlacementTrustsStaleMap) {
            self.client.local()
        } else {
            self.client.read().await?
        };
        match (self.next_step(&map, group, led), map.groups.get(&group)) {
            (Some(Step::Replica(step)), Some(entry)) => self.replica_step(group, entry, step).await,
            (Some(Step::Leader(group, members, step)), Some(entry)) => {
                self.leader_step(&group, entry, members, step).await
            }
            _ => Ok(()),
        }
    }

    async fn replica_step(
        &self,
        group: GroupId,
        entry: &GroupEntry,
        step: ReplicaStep,
    ) -> Result<(), Failure> {
        let record = match step {
            ReplicaStep::Open(opening) => return Ok(self.open(group, opening).await?),
            ReplicaStep::Receive { id, opening } => {
                let free_bytes = self.free_bytes().await;
                if !entry.fits(free_bytes) && !planted::is(Bug::PlacementFillsTarget) {
                    Record::Refused { group, id, free_bytes }
                } else if let Err(error) = self.open(group, opening).await {
                    self.refuse(group, id, &error.to_string())
                } else {
                    Record::Ready { group, id }
                }
            }
            ReplicaStep::Refuse { id } => {
                self.refuse(group, id, &self.node.group(group).and_then(|it| it.halted()).unwrap_or_default())
            }
            ReplicaStep::Disown => {
                Record::Stray { group, node: self.node.identity().node, version: entry.version }
            }
            ReplicaStep::Release => {
                self.host.close(group).await?;
                self.node.remove_group(group).await.map_err(HostError::from)?;
                self.host.delete(group).await?;
                Record::Released { group, node: self.node.identity().node, version: entry.version }
            }
        };
        Ok(self.client.write(record).await?)
    }

    async fn open(&self, group: GroupId, opening: Opening) -> Result<(), HostError> {
        if self.node.group(group).is_some() {
            return Ok(());
        }
        let origin = match opening {
            Opening::Initial(members) => Origin::Members(members),
            Opening::Join(None) => Origin::Join,
            Opening::Join(Some(fence)) => self.node.fence_group(group, fence).await.map(|()| Origin::Join)?,
        };
        self.host.open(&self.node, group, origin).await?;
        self.node.group(group).map(drop).ok_or_else(|| "Host::open has not started the group".into())
    }

    fn refuse(&self, group: GroupId, id: u64, why: &str) -> Record {
        tracing::error!(%group, why, "cannot run a new replica, so this node takes none for {REFUSAL_TIME:?}");
        *lock(&self.failed_at) = Some(Instant::now());
        Record::Refused { group, id, free_bytes: 0 }
    }

    async fn leader_step(
        &self,
        group: &Group,
        entry: &GroupEntry,
        members: Membership,
        step: LeaderStep,
    ) -> Result<(), Failure> {
        let (id, sealed) = match step {
            LeaderStep::Change(changes) => {
                let removes_leader = changes.iter().any(|change| {
                    matches!(change, Change::Replace { node, .. } | Change::Remove { node } if *node == group.node())
                });
                if let Some(successor) = entry.preferred_leader.filter(|_| removes_leader)
                    && group.transfer_leadership(successor).await.is_ok()
                {
                    return Ok(());
                }
                return Ok(group.change_membership(members.version, changes, false).await.map(drop)?);
            }
            LeaderStep::Seal { id, .. } if planted::is(Bug::PlacementDoesNotSeal) => (id, members),
            LeaderStep::Seal { id, changes } => {
                (id, group.change_membership(members.version, changes, false).await?)
            }
        };
        let version = sealed.version;
        let voters = sealed.voters().collect();
        Ok(self
            .client
            .write(Record::Done { group: group.id(), id, version, voters, fence: group.fence() })
            .await?)
    }
}

/// Whether `step` removes a running replica while the states differ. An operator could no longer choose its state.
fn removes_disputant(group: &Group, step: &LeaderStep) -> bool {
    let LeaderStep::Change(changes) = step else { return false };
    let Some(compared) = group.digest_comparison().borrow().clone() else { return false };
    let was_compared = |node: &NodeId| {
        *node == group.node() || compared.equal.contains(node) || compared.different.contains(node)
    };
    let removes = |change: &Change| matches!(change, Change::Replace { node, .. } | Change::Remove { node } if was_compared(node));
    !compared.different.is_empty() && changes.iter().any(removes)
}

/// The reports.
impl Agent {
    async fn free_bytes(&self) -> u64 {
        let has_failed = lock(&self.failed_at).is_some_and(|at| at.elapsed() < REFUSAL_TIME);
        if has_failed { 0 } else { self.host.free_bytes().await.max(1) }
    }

    async fn registration(&self) -> Option<Record> {
        let own = self.node.identity();
        let free_bytes = self.free_bytes().await;
        let address = self.client.home.membership().borrow().member(own.node)?.address.clone();
        let is_current = self.client.local().nodes.get(&own.node).is_some_and(|entry| {
            (entry.storage, &entry.address, &entry.zone) == (own.storage, &address, &self.zone)
                && is_close(entry.free_bytes, free_bytes)
        });
        let zone = self.zone.clone();
        (!is_current).then_some(Record::Node {
            node: own.node,
            storage: own.storage,
            address,
            zone,
            free_bytes,
        })
    }

    async fn sizes(&self) -> Option<Record> {
        let mut sizes = Vec::new();
        for (group, entry) in &self.client.local().groups {
            if self.node.group(*group).is_some_and(|it| it.is_leader()) {
                let bytes = self.host.bytes(*group).await;
                sizes.extend((!is_close(entry.bytes, bytes)).then_some((*group, bytes)));
            }
        }
        (!sizes.is_empty()).then_some(Record::Sizes(sizes))
    }
}

/// Whether a size still describes the current one. Zero is exact, so that an empty group or a refusal is noticed.
fn is_close(recorded: u64, current: u64) -> bool {
    (recorded == 0) == (current == 0) && recorded.abs_diff(current) <= MIN_REPORTED_BYTES.max(recorded / 8)
}

//! Knows which replicas have the right state, and fails a run in which the last of them loses it without an operator,
//! or in which two states keep serving although both replicas know that they differ.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use paxos::{Group, GroupId, SnapshotStore as _, StateMachine, alarm::AlarmKind, internal::GroupExt as _};
use tokio::time::{Instant, sleep, timeout};

use crate::{MILLISECOND, SECOND, cluster::Cluster, oracle};

pub(crate) struct RightState<'a> {
    cluster: &'a Cluster,
    shard: GroupId,
    /// What a replica without a fault shows.
    right: u64,
    /// Whether each replica was right when it was last seen.
    seen: RefCell<BTreeMap<u64, bool>>,
    is_attended: Cell<bool>,
}

/// Every fault of a state changes this, and no correct command does.
async fn mark(group: &Group) -> Option<u64> {
    let list = |machine: &dyn StateMachine| {
        let mut mark = None;
        let mut visit = |place: &str, value: &str| {
            if place.ends_with("ring[0]") {
                mark = value.parse::<u64>().ok().map(|first| first % 3);
            }
            Ok(())
        };
        machine.freeze_contents()?.list(&mut visit).ok()?;
        mark
    };
    // Before that, it shows an initial state that it will not keep.
    group.metrics().applied_index.get().checked_sub(1)?;
    timeout(SECOND, group.inspect_any(list)).await.ok()?.ok()?
}

fn do_two_states_serve(serving: &[(Group, u64)]) -> bool {
    let knows = |one: &Group, other: &Group| {
        one.digest_comparison().borrow().as_ref().is_some_and(|it| it.different.contains(&other.node()))
    };
    serving.iter().any(|(one, mark)| {
        serving.iter().any(|(other, theirs)| mark != theirs && knows(one, other) && knows(other, one))
    })
}

impl<'a> RightState<'a> {
    /// The replicas of `shard` are equal.
    pub(crate) async fn of(cluster: &'a Cluster, shard: GroupId) -> Self {
        let replicas = cluster.replicas(shard);
        let right = mark(&replicas[0]).await.expect("the state can be listed");
        let seen = replicas.iter().map(|group| (group.node().0, true)).collect();
        Self { cluster, shard, right, seen: RefCell::new(seen), is_attended: Cell::new(false) }
    }

    pub(crate) fn is_at(&self, node: u64) -> bool {
        self.seen.borrow().get(&node) == Some(&true)
    }

    /// From now on, an operator answers for the state.
    pub(crate) fn attend(&self) {
        oracle::check();
        self.is_attended.set(true);
    }

    /// Never returns.
    pub(crate) async fn watch(&self) {
        let mut last_in_order = Instant::now();
        loop {
            let mut serving = Vec::new();
            for group in self.cluster.replicas(self.shard) {
                let Some(mark) = mark(&group).await else { continue };
                serving.extend(group.condition().serves().then(|| (group.clone(), mark)));
                let was_right =
                    self.seen.borrow_mut().insert(group.node().0, mark == self.right) == Some(true);
                if was_right && !self.seen.borrow().values().any(|is_right| *is_right) {
                    self.check_loss(&group);
                }
            }
            if self.is_attended.get() || !do_two_states_serve(&serving) {
                last_in_order = Instant::now();
            } else if last_in_order.elapsed() > 10 * SECOND {
                oracle::violation("two states serve, although their replicas know that they differ".into());
            }
            sleep(200 * MILLISECOND).await;
        }
    }

    /// A replica that lacks the log cannot keep its state, but must leave a copy and say so.
    fn check_loss(&self, group: &Group) {
        let node = group.node().0;
        let has_copy = self.cluster.hardware[&node].snapshots.open_aside(self.shard).unwrap().is_some();
        let report = group.alarms().list().into_iter().find(|alarm| alarm.kind == AlarmKind::StateReplaced);
        // Only the report outlasts a restart, but it names only the first cause.
        let mut causes =
            group.last_repair().map(|(_, why)| why).into_iter().chain(report.clone().map(|it| it.text));
        let was_behind = causes.any(|why| why.contains("fell behind"));
        if !(self.is_attended.get() || (was_behind && has_copy && report.is_some())) {
            oracle::violation(format!("node {node} had the last right state, and has lost it"));
        }
    }
}

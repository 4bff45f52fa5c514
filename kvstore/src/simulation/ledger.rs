//! A counter in each group, with the slots between which each increment was applied. That determines the right state
//! at every point of the log, for both programs.

use std::{cell::RefCell, convert::Infallible, time::Duration};

use futures_util::future::try_join_all;
use kvstore_engine::Shards;
use paxos::GroupId;
use tokio::time::sleep;

use super::{cluster::Cluster, feature::Feature, operator::eventually, plan::Plan, world::pause};
use crate::resp::Value;

/// Selects the counters' keys.
pub(super) const PATTERN: &str = "ledger:*";

pub(super) struct Ledger(pub(super) Vec<Counter>);

pub(super) struct Counter {
    pub(super) group: GroupId,
    key: String,
    initial: i64,
    increments: RefCell<Vec<Increment>>,
    /// The number of increments that were sent, and not certainly rejected.
    sent: RefCell<i64>,
}

/// An acknowledged increment.
#[derive(Clone, Copy, Debug)]
struct Increment {
    value: i64,
    /// Its slot is after this one.
    after: u64,
    /// Its slot is not after this one.
    until: u64,
}

impl Ledger {
    pub(super) fn new(plan: &Plan, initial: i64) -> Self {
        let counter = |(index, group)| {
            let mut keys = (0..u16::MAX).map(|number| format!("ledger:{number}"));
            let key = keys.find(|key| Shards::new(plan.groups).group_of(key.as_bytes()) == index);
            let key = key.expect("every group has a key");
            Counter { group, key, initial, increments: RefCell::default(), sent: RefCell::default() }
        };
        Self(plan.group_ids().into_iter().enumerate().map(counter).collect())
    }

    /// Runs one client for each counter, until one of them sees a violation.
    pub(super) async fn work(&self, cluster: &Cluster) -> Result<Vec<Infallible>, String> {
        try_join_all(self.0.iter().map(async |counter| {
            let mut node = cluster.any_member();
            loop {
                pause(0..100 * u64::from(cluster.world.plan.groups)).await;
                let is_answered = match fastrand::u8(..4) {
                    0 => counter.read(cluster, node).await?,
                    _ => counter.increment(cluster, node).await?,
                };
                if !is_answered || fastrand::u8(..10) == 0 {
                    node = cluster.any_member();
                }
            }
        }))
        .await
    }

    /// Increments every counter once. The clients must not be running.
    pub(super) async fn advance(&self, cluster: &Cluster) -> Result<(), String> {
        for counter in &self.0 {
            let attempt = async || match counter.increment(cluster, cluster.any_member()).await {
                Ok(false) => Err(format!("{} is not incremented", counter.key)),
                done => Ok(done),
            };
            eventually("a write", attempt).await??;
        }
        Ok(())
    }
}

impl Counter {
    /// The last value that a client received.
    pub(super) fn acknowledged(&self) -> i64 {
        self.increments.borrow().last().map_or(self.initial, |last| last.value)
    }

    /// Returns whether it was acknowledged.
    async fn increment(&self, cluster: &Cluster, node: u64) -> Result<bool, String> {
        let after = cluster.processes.applied(self.group);
        let least = self.acknowledged() + 1;
        *self.sent.borrow_mut() += 1;
        let value = match cluster.send(node, &format!("INCR {}", self.key)).await {
            Ok(Value::Integer(value)) => value,
            Ok(Value::Error(error)) if !error.starts_with("UNKNOWN") => {
                *self.sent.borrow_mut() -= 1;
                return Ok(false);
            }
            _ => return Ok(false),
        };
        self.check(value, least)?;
        self.check_voters(cluster)?;
        // The replica publishes its applied slot after the reply.
        sleep(Duration::from_millis(1)).await;
        let until = cluster.processes.applied(self.group);
        self.increments.borrow_mut().push(Increment { value, after, until });
        Ok(true)
    }

    /// Returns whether it was answered.
    async fn read(&self, cluster: &Cluster, node: u64) -> Result<bool, String> {
        let least = self.acknowledged();
        self.get(cluster, node).await.map_or(Ok(false), |value| self.check(value, least).map(|()| true))
    }

    pub(super) async fn get(&self, cluster: &Cluster, node: u64) -> Result<i64, String> {
        match cluster.send(node, &format!("GET {}", self.key)).await? {
            Value::Null => Ok(0),
            reply => reply.to_text().parse().map_err(|_| format!("{reply:?}")),
        }
    }

    pub(super) fn check(&self, value: i64, least: i64) -> Result<(), String> {
        let expected = least..=self.initial + *self.sent.borrow();
        if expected.contains(&value) {
            return Ok(());
        }
        Err(format!("the counter of group {} is {value}, expected {expected:?}", self.group))
    }

    /// A restored group begins with one voter, which must not acknowledge a write.
    fn check_voters(&self, cluster: &Cluster) -> Result<(), String> {
        let plan = &cluster.world.plan;
        let replicas = cluster.processes.replicas(self.group);
        let voters =
            replicas.iter().map(|it| it.membership().borrow().voters().count()).max().unwrap_or_default();
        if plan.has(Feature::Restore) && voters as u64 <= plan.voters / 2 {
            return Err(format!("group {} acknowledged a write with {voters} of its voters", self.group));
        }
        Ok(())
    }

    /// Checks the value after `slot`.
    pub(super) fn check_at(&self, slot: u64, value: i64) -> Result<(), String> {
        let increments = self.increments.borrow();
        let least = increments.iter().rfind(|it| it.until <= slot).map_or(self.initial, |it| it.value);
        let checked = match increments.iter().find(|it| it.after >= slot) {
            Some(later) if value >= later.value => {
                Err(format!("group {} has the later {later:?}", self.group))
            }
            _ => self.check(value, least),
        };
        checked.map_err(|why| format!("restored to slot {slot}, {why}"))
    }
}

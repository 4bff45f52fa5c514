//! Keeps the replicated memory limit of each group in line with the settings and with the other groups.
//!
//! A node checks the limit before it proposes its clients' writes, so they never run under one that it knows
//! to be outdated. Leaders also check it periodically, because it bounds the memory of read-only scripts too.

use std::{sync::OnceLock, time::Duration};

use futures_util::future::join_all;
use kvstore_engine::{codec::Header, eviction::GroupMemory, op};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use super::memory::Memory;
use crate::cluster::{Cluster, LOCAL, Proposal};

const INTERVAL: Duration = Duration::from_millis(100);

/// The replicated limits of all groups.
#[derive(Debug, Default)]
pub(in crate::coordinator) struct GroupLimits(OnceLock<Vec<GroupLimit>>);

#[derive(Debug, Default)]
struct GroupLimit {
    /// Set once the replica reports its memory.
    memory: OnceLock<GroupMemory>,
    /// Each update renews the group's credit, so writers that find the limit outdated share one update.
    updating: Mutex<()>,
}

impl GroupLimits {
    fn get(&self, cluster: &Cluster, group: usize) -> &GroupLimit {
        &self.0.get_or_init(|| cluster.replicas.iter().map(|_| GroupLimit::default()).collect())[group]
    }

    /// The operands of the `LIMIT_MEMORY` that is due in a group.
    fn due(&self, memory: &Memory, cluster: &Cluster, group: usize) -> Option<Vec<u64>> {
        let local = self.get(cluster, group).memory.get()?;
        let operands = match memory.configured_limit().zip(memory.limit()) {
            None => local.is_limited().then(Vec::new)?,
            Some((configured, limit)) => {
                local.next_limit(configured, limit, memory.policy(), memory.tracker.used_memory())?.into()
            }
        };
        // Until the stored settings are loaded, the flags may name a policy that no longer applies.
        (memory.tuning.is_loaded() && cluster.version.active() >= op::LIMIT_MEMORY.since).then_some(operands)
    }

    /// Updates the limit of a group, if necessary. After a failure, the previous limit stays in effect.
    pub(in crate::coordinator) async fn update(&self, memory: &Memory, cluster: &Cluster, group: usize) {
        if self.due(memory, cluster, group).is_some() {
            // A write that waits for this has a timeout of its own to come.
            let limit = cluster.settings.request_timeout / 2;
            let _ = Box::pin(timeout(limit, self.propose(memory, cluster, group))).await;
        }
    }

    async fn propose(&self, memory: &Memory, cluster: &Cluster, group: usize) {
        let _updating = self.get(cluster, group).updating.lock().await;
        let Some(operands) = self.due(memory, cluster, group) else { return };
        let operands: Vec<_> = operands.iter().map(u64::to_string).collect();
        let proposal =
            Proposal::encode(Header::default(), op::LIMIT_MEMORY.code, operands.iter().map(String::as_bytes));
        if let Err(error) = cluster.replicas[group].write(proposal).await {
            tracing::debug!(group, ?error, "could not update the memory limit yet");
        }
    }

    /// Makes the replicas report their memory, and updates the limits of the groups that this node leads. Never
    /// returns.
    pub(super) async fn run(&self, memory: &Memory, cluster: &Cluster) {
        let groups = || 0..cluster.replicas.len();
        let update = async {
            loop {
                sleep(INTERVAL).await;
                let led = groups().filter(|group| cluster.replicas[*group].is_leader());
                let outdated = led.filter(|group| self.due(memory, cluster, *group).is_some());
                join_all(outdated.map(|group| self.propose(memory, cluster, group))).await;
            }
        };
        tokio::join!(join_all(groups().map(|group| self.track(memory, cluster, group))), update);
    }

    /// The read can time out while the replica loads a snapshot.
    async fn track(&self, memory: &Memory, cluster: &Cluster, group: usize) {
        loop {
            let tracker = memory.tracker.clone();
            let reported = cluster.replicas[group].inspect(LOCAL, move |machine| {
                machine.report_to(tracker);
                machine.memory().clone()
            });
            if let Ok(local) = reported.await {
                let _ = self.get(cluster, group).memory.set(local);
                return;
            }
            sleep(INTERVAL).await;
        }
    }
}

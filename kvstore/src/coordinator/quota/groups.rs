//! Keeps the replicated memory limit of each group in line with the settings and with the other groups.
//!
//! A node checks the limit before it proposes its clients' writes, so they never run under one that it knows
//! to be outdated. Leaders also check it periodically, because it bounds the memory of read-only scripts too.

use std::time::Duration;

use kvstore_engine::{codec::Header, op};
use paxos::internal::tasks::join_all;
use tokio::time::{sleep, timeout};

use super::memory::Memory;
use crate::cluster::{Cluster, LOCAL, MemoryUsage, Proposal, Replica};

const INTERVAL: Duration = Duration::from_millis(100);

/// The operands of the `LIMIT_MEMORY` that is due in a group.
fn due(memory: &Memory, cluster: &Cluster, replica: &Replica) -> Option<Vec<u64>> {
    let local = replica.memory.get()?;
    let operands = match tightest(memory, cluster, replica) {
        None => (local.is_limited() && memory.is_informed()).then(Vec::new)?,
        Some(MemoryUsage { used, configured, limit }) => {
            local.next_limit(configured, limit, memory.policy(), used)?.into()
        }
    };
    // Until the stored settings are loaded, the flags may name a policy that no longer applies.
    (memory.tuning.is_loaded() && cluster.version.active() >= op::LIMIT_MEMORY.since).then_some(operands)
}

/// The memory of the group's voter that has the least free.
fn tightest(memory: &Memory, cluster: &Cluster, replica: &Replica) -> Option<MemoryUsage> {
    if !cluster.sharding.is_on() {
        return memory.usage();
    }
    let of = |voter| {
        if voter == cluster.settings.node { memory.usage() } else { cluster.peers.announcement(voter)?.usage }
    };
    let voters: Vec<_> = replica.membership().borrow().voters().filter_map(of).collect();
    let tightest = voters.iter().min_by_key(|voter| i128::from(voter.limit) - i128::from(voter.used))?;
    Some(MemoryUsage { configured: voters.iter().map(|voter| voter.configured).min()?, ..*tightest })
}

/// Updates the limit of a group, if necessary. After a failure, the previous limit stays in effect.
pub(in crate::coordinator) async fn update_limit(memory: &Memory, cluster: &Cluster, replica: &Replica) {
    if due(memory, cluster, replica).is_some() {
        Box::pin(propose_in_time(memory, cluster, replica)).await;
    }
}

/// Updates the limits of all groups after a change of the settings. An update that this node derived from the old
/// settings may be in flight, and would undo that of another node, so this waits for it and corrects it.
pub(in crate::coordinator) async fn settle_limits(memory: &Memory, cluster: &Cluster) {
    join_all(cluster.replicas.local().iter().map(|replica| propose_in_time(memory, cluster, replica))).await;
}

/// The command that waits for this has a timeout of its own.
async fn propose_in_time(memory: &Memory, cluster: &Cluster, replica: &Replica) {
    let _ = timeout(cluster.settings.request_timeout / 2, propose(memory, cluster, replica)).await;
}

async fn propose(memory: &Memory, cluster: &Cluster, replica: &Replica) {
    let _updating = replica.updating_limit.lock().await;
    let Some(operands) = due(memory, cluster, replica) else { return };
    let operands: Vec<_> = operands.iter().map(u64::to_string).collect();
    let proposal =
        Proposal::encode(Header::default(), op::LIMIT_MEMORY.code, operands.iter().map(String::as_bytes));
    if let Err(error) = replica.write(proposal).await {
        tracing::debug!(group = %replica.id(), ?error, "could not update the memory limit yet");
    }
}

/// Makes the replicas report their memory, and updates the limits of the groups that this node leads. Never returns.
pub(super) async fn run(memory: &Memory, cluster: &Cluster) {
    let update = async {
        loop {
            sleep(INTERVAL).await;
            let mut outdated = cluster.replicas.local();
            outdated.retain(|replica| replica.is_leader() && due(memory, cluster, replica).is_some());
            join_all(outdated.iter().map(|replica| propose(memory, cluster, replica))).await;
        }
    };
    tokio::join!(cluster.replicas.for_each(|replica| async move { track(memory, &replica).await }), update);
}

/// The read can time out while the replica loads a snapshot.
async fn track(memory: &Memory, replica: &Replica) {
    loop {
        let tracker = memory.tracker.clone();
        let reported = replica.inspect(LOCAL, move |machine| {
            machine.report_to(tracker);
            machine.memory().clone()
        });
        if let Ok(local) = reported.await {
            let _ = replica.memory.set(local);
            return;
        }
        sleep(INTERVAL).await;
    }
}

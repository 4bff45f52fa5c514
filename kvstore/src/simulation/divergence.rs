//! Replicas of the [service](super::service) whose memory fails, and the operator who chooses a state.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use paxos::{NodeId, Read, Slot, node::Condition};
use paxos_server::{GROUP, admin::Action};
use tokio::time::{Instant, sleep, timeout};

use super::{cluster::Cluster, observed::Program, operator::eventually, service::Query, world::pause};

const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the operator waits for a repair without them.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(10);

/// The leader diverges, and is repaired. Or a majority diverges, each in its own way, and any replica is adopted.
pub(super) async fn cause(cluster: &Cluster) -> Result<(), String> {
    let repairs = || -> u64 {
        cluster.processes.replicas(GROUP).iter().map(|it| it.metrics().state_repairs.get()).sum()
    };
    let before = repairs();
    // A crash may end a divergence before anything has noticed it.
    while repairs() == before {
        cluster.wait_until_ready().await?;
        cluster.adopted_flaws.send_replace(None);
        let mut members = cluster.members_with_data();
        fastrand::shuffle(&mut members);
        let leads = |node: &u64| {
            cluster.processes.running(*node).is_some_and(|it| it.groups().iter().any(paxos::Group::is_leader))
        };
        members.sort_by_key(|node| !leads(node));
        let count = if fastrand::bool() { 1 } else { members.len() / 2 + 1 };
        for node in &members[..count] {
            cluster.world.event(format_args!("the memory of node {node} fails"));
            let _ = flaws(cluster, *node, fastrand::u32(1..)).await;
        }
        pause(0..6_000).await;
        let donor = members[if count == 1 { 1 } else { fastrand::usize(..members.len()) }];
        let adopts_from = Instant::now() + if count == 1 { REPAIR_TIMEOUT } else { Duration::ZERO };
        let had = flaws(cluster, members[0], 0).await;
        let kept = eventually("one state", async || unify(cluster, donor, adopts_from).await).await?;
        cluster.adopted_flaws.send_replace(Some(kept).filter(|kept| *kept != 0));
        if repairs() > before && had.is_ok_and(|had| had != 0) {
            cluster.world.reach(if kept == 0 {
                "a diverged leader is repaired"
            } else {
                "a diverged state is adopted"
            });
        }
    }
    Ok(())
}

/// A new disk replays the log, which does not give an adopted state. If its peers have restarted since they last agreed, they
/// cannot outvote it, and the operator chooses again.
pub(super) async fn respond(cluster: &Cluster) -> Infallible {
    loop {
        sleep(REPAIR_TIMEOUT).await;
        let Some(adopted) = *cluster.adopted_flaws.borrow() else { continue };
        let members = cluster.members_with_data();
        let mut donors = Vec::new();
        let mut others = Vec::new();
        for node in members {
            let found = flaws(cluster, node, 0).await;
            if found == Ok(adopted) { donors.push(node) } else { others.push((node, found)) }
        }
        if *cluster.adopted_flaws.borrow() != Some(adopted) {
            continue;
        }
        let Some(donor) = donors.first() else {
            if others.iter().all(|(_, found)| found.is_ok()) {
                cluster.world.violation(format_args!("the adopted state is lost: {others:?}"));
            }
            continue;
        };
        for (node, _) in others {
            adopt(cluster, node, *donor).await;
        }
    }
}

async fn adopt(cluster: &Cluster, node: u64, donor: u64) {
    let outcome = cluster.request(node, &Action::Adopt { donor: NodeId(donor) }.into()).await;
    cluster.world.event(format_args!("node {node} is asked to adopt the state of node {donor}: {outcome:?}"));
}

/// Returns the flaws that all replicas have, or else takes a step toward that.
async fn unify(cluster: &Cluster, donor: u64, adopts_from: Instant) -> Result<u32, String> {
    let members = cluster.members_with_data();
    let mut serving = BTreeMap::new();
    for node in &members {
        serving.extend(flaws(cluster, *node, 0).await.map(|flaws| (*node, flaws)));
    }
    let Some((&donor, &kept)) = serving.get_key_value(&donor).or_else(|| serving.first_key_value()) else {
        if Instant::now() >= adopts_from {
            end_dispute(cluster, &members, donor).await;
        }
        return Err("no replica serves".into());
    };
    let others: Vec<_> = members.into_iter().filter(|node| serving.get(node) != Some(&kept)).collect();
    if others.is_empty() {
        return Ok(kept);
    }
    cluster.processes.running(donor).iter().flat_map(Program::groups).for_each(|it| it.compare_digests());
    pause(0..2_000).await;
    for node in others.into_iter().filter(|_| Instant::now() >= adopts_from) {
        adopt(cluster, node, donor).await;
    }
    Err(format!("the replicas that serve have the flaws {serving:?}"))
}

/// Disputed replicas answer no query, so the operator chooses among them unseen.
async fn end_dispute(cluster: &Cluster, members: &[u64], preferred: u64) {
    let is_disputed = |node: &u64| {
        let groups = cluster.processes.running(*node).map_or_default(|it| it.groups());
        groups.iter().any(|group| group.condition() == Condition::Disputed)
    };
    let Some(donor) = [preferred].iter().chain(members).copied().find(is_disputed) else { return };
    for &node in members.iter().filter(|node| **node != donor) {
        adopt(cluster, node, donor).await;
    }
    pause(0..2_000).await;
}

/// Flips these bits of a replica's flaws, and returns the result.
pub(super) async fn flaws(cluster: &Cluster, node: u64, flipped: u32) -> Result<u32, String> {
    let Some(Program::Service(replica)) = cluster.processes.running(node) else {
        return Err(format!("node {node} is not running"));
    };
    // A replica that is still replaying its log has not reached its present state.
    let read = Read::Stale { at_least: Slot(cluster.processes.applied(GROUP)) };
    match timeout(TIMEOUT, replica.handle().query_with(read, &Query::Flaws(flipped))).await {
        Ok(Ok(flaws)) => Ok(flaws as u32),
        failed => Err(format!("node {node}: {failed:?}")),
    }
}

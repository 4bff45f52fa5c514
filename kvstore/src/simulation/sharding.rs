//! A cluster is sharded, grows, loses a machine, shrinks, and is unsharded again, under faults and transactions.

use std::time::Duration;

use kvstore_engine::ClusterVersion;
use kvstore_testkit::workloads::ListAppend;
use paxos_server::admin::PlacementReport;
use tokio::time::{Instant, sleep};

use super::{
    archive::Archive,
    cluster::Cluster,
    disturbances::disturb,
    feature::Feature,
    incidents::{cause_incidents, upgrade},
    operator::eventually,
    plan::{FAULTS_FOR, Workload},
    supervisor::Stop,
};

const KEYS: usize = 60;
const HASH_TAGS: u64 = 8;

pub(super) async fn grow_and_shrink(cluster: &Cluster, archive: &Archive) -> Result<(), String> {
    cluster.wait_until_ready().await?;
    for node in cluster.members() {
        let held = cluster.processes.store(node).map(|server| server.cluster.replicas.local().len());
        if held != Some(cluster.world.plan.groups.into()) {
            return Err(format!("node {node} of three is ready with only {held:?} groups"));
        }
    }
    if cluster.world.plan.has(Feature::Upgrade) {
        upgrade(cluster).await?;
    }
    for key in 0..KEYS {
        eventually("a write", async || cluster.send_to_any(&format!("SET key-{key} {}", value(key))).await)
            .await?;
    }
    let plan = &cluster.world.plan;
    let lists = plan
        .workloads
        .contains(&Workload::Lists)
        .then(|| ListAppend::start_sharded(&cluster.target, plan.seed, HASH_TAGS));
    place(cluster, "SHARDED YES REPLACE-AFTER 20000").await?;
    for node in [4, 5] {
        cluster.start_node(node);
        cluster.set_member(node, true);
    }
    cluster.wait_until_ready().await?;
    // The first moves begin once the new nodes are stable.
    sleep(Duration::from_millis(fastrand::u64(3_000..8_000))).await;
    let end = Instant::now() + FAULTS_FOR;
    tokio::join!(biased; cause_incidents(cluster, archive, end), disturb(cluster, end)).0?;
    // Until a node has reported its free space again, a disk that was nearly full is a reason to move replicas.
    sleep(Duration::from_secs(3)).await;
    settle(cluster).await?;

    // A node that has deleted replicas starts without them.
    let restarted = fastrand::u64(1..=3);
    cluster.stop_node(restarted, Stop::PowerFailure).await;
    cluster.start_node(restarted);
    settle(cluster).await?;

    let [lost, drained, ..] = cluster.shuffled_members()[..] else { unreachable!("five nodes run") };
    place(cluster, "REPLACE-AFTER 2000").await?;
    cluster.stop_node(lost, Stop::Kill).await;
    cluster.set_member(lost, false);
    settle(cluster).await?;
    for node in [lost, drained] {
        place(cluster, &format!("DRAIN {node}")).await?;
    }
    cluster.set_member(drained, false);
    eventually("the drains", async || match show(cluster).await? {
        report if report.nodes.len() == 3 => Ok(()),
        report => Err(format!("{report:?}")),
    })
    .await?;
    cluster.stop_node(drained, Stop::Graceful).await;
    settle(cluster).await?;
    if let Some(lists) = lists {
        cluster.world.event(format_args!("{}", lists.check().await?));
    }

    place(cluster, "SHARDED NO").await?;
    let restarted = cluster.any_member();
    cluster.stop_node(restarted, Stop::Kill).await;
    cluster.start_node(restarted);
    cluster.wait_until_ready().await?;
    check_keys(cluster).await
}

/// Large enough to go to a value store.
fn value(key: usize) -> String {
    format!("{key:0600}")
}

async fn place(cluster: &Cluster, options: &str) -> Result<PlacementReport, String> {
    let line = format!("KV.PLACEMENT SET {options}");
    cluster.world.event(format_args!("{line}"));
    eventually(&line, async || cluster.call(cluster.any_member(), &line).await).await
}

async fn show(cluster: &Cluster) -> Result<PlacementReport, String> {
    cluster.call(cluster.any_member(), "KV.PLACEMENT SHOW").await
}

/// Waits until the running members share the replicas evenly, and checks that it stays so.
async fn settle(cluster: &Cluster) -> Result<(), String> {
    let settled = async || {
        let report = show(cluster).await?;
        let members = cluster.members();
        let loads: Vec<_> =
            report.nodes.iter().filter(|it| members.contains(&it.id)).map(|it| it.replicas).collect();
        let is_even = loads.len() == members.len()
            && loads.iter().sum::<usize>() == 3 * report.groups.len()
            && loads.iter().all(|load| loads.iter().all(|other| load.abs_diff(*other) <= 1));
        if !is_even || report.groups.iter().any(|group| group.activity.is_some()) {
            return Err(format!("{report:?}"));
        }
        for node in members {
            let server = cluster.processes.store(node).ok_or("a node is restarting")?;
            let held: Vec<_> = server.cluster.replicas.local().iter().skip(1).map(|it| it.id().0).collect();
            let assigned = report.groups.iter().filter(|it| it.voters.contains(&node)).map(|it| it.group);
            if !assigned.eq(held.iter().copied()) {
                return Err(format!("node {node} has the groups {held:?} in {report:?}"));
            }
            if server.cluster.version.active() != ClusterVersion::NEWEST {
                return Err(format!("node {node} is at an old cluster version"));
            }
        }
        Ok(report.groups.into_iter().map(|group| group.voters).collect::<Vec<_>>())
    };
    cluster.wait_until_ready().await?;
    let before = eventually("an even placement", settled).await?;
    cluster.world.event(format_args!("the voters are {before:?}"));
    check_keys(cluster).await?;
    sleep(Duration::from_secs(3)).await;
    match eventually("an even placement", settled).await? {
        after if after == before => Ok(()),
        after => Err(format!("replicas moved from {before:?} to {after:?} without a reason")),
    }
}

/// Every node finds every key, or redirects to a node that has it.
async fn check_keys(cluster: &Cluster) -> Result<(), String> {
    for key in 0..KEYS {
        let found =
            eventually("a read", async || cluster.send_to_any(&format!("GET key-{key}")).await).await?;
        if found.to_text() != value(key) {
            return Err(format!("key {key} is missing: found {found:?}"));
        }
    }
    Ok(())
}

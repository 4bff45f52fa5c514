//! Faults and operations that involve an operator, who follows the manual. Each of them leaves all members
//! running, and the data must survive it.

use std::fs;

use futures_util::future::join_all;
use kvstore_blobs::ids;
use kvstore_engine::ClusterVersion;
use tokio::time::{Instant, sleep};

use super::{
    cluster::{Cluster, eventually},
    machine::Space,
    network::Port,
    plan::Incident,
    supervisor::{MAX_ANSWER_AGE, Stop},
    world::pause,
};

/// Runs one incident after the other until `end`. Fails if the cluster does not recover from one.
pub(super) async fn cause_incidents(cluster: &Cluster, end: Instant) -> Result<(), String> {
    let plan = &cluster.world.plan;
    let mut is_upgrade_due = plan.upgrades;
    while Instant::now() < end || is_upgrade_due {
        if is_upgrade_due && (fastrand::bool() || Instant::now() >= end) {
            is_upgrade_due = false;
            pause(0..2_000).await;
            upgrade(cluster).await?;
            continue;
        }
        if fastrand::u8(..3) > 0 {
            pause(0..2_000).await;
        }
        match fastrand::choice(&plan.incidents).expect("a plan has an incident") {
            Incident::Outage => outage(cluster).await,
            Incident::WipedDisks => wipe_disks(cluster).await?,
            Incident::DamagedValues => damage_values(cluster).await?,
            Incident::FullDisks => fill_disks(cluster).await,
            Incident::Replacement if plan.is_automatic => lose_machine(cluster).await?,
            Incident::Replacement => replace(cluster).await?,
        }
    }
    Ok(())
}

fn any_stop() -> Stop {
    [Stop::Graceful, Stop::Kill, Stop::PowerFailure][fastrand::usize(..3)]
}

/// One member, all of them, or any number between.
fn some_members(cluster: &Cluster) -> Vec<u64> {
    let mut members = cluster.shuffled_members();
    members.truncate([1, members.len(), fastrand::usize(1..=members.len())][fastrand::usize(..3)]);
    members
}

/// Some nodes stop together, and return one by one.
async fn outage(cluster: &Cluster) {
    let (nodes, how) = (some_members(cluster), any_stop());
    join_all(nodes.iter().map(|node| cluster.stop_node(*node, how))).await;
    if nodes.len() == cluster.members().len() {
        cluster.world.reach("all nodes are down");
    }
    for node in nodes {
        pause(0..if fastrand::bool() { 100 } else { 4_000 }).await;
        cluster.start_node(node);
    }
}

/// Nodes return with empty disks, each as soon as the previous one is ready.
async fn wipe_disks(cluster: &Cluster) -> Result<(), String> {
    cluster.wait_until_ready().await?;
    for node in some_members(cluster) {
        cluster.stop_node(node, any_stop()).await;
        cluster.wipe(node);
        cluster.start_node(node);
        cluster.wait_until_ready().await?;
    }
    cluster.world.reach("a node is rebuilt");
    Ok(())
}

/// The values of one node are damaged. Meanwhile another may lose its value store and restart repeatedly, while
/// the rest are down.
async fn damage_values(cluster: &Cluster) -> Result<(), String> {
    cluster.wait_until_ready().await?;
    let (world, members) = (&cluster.world, cluster.shuffled_members());
    let mut tiered = members.iter().copied().filter(|node| world.plan.value_cache(*node).is_some());
    let Some(damaged) = tiered.next() else { return Ok(()) };
    let emptied = tiered.next().filter(|_| fastrand::u8(..3) > 0);
    let stopped: Vec<u64> =
        members.iter().copied().filter(|node| emptied.is_some() && *node != damaged).collect();
    join_all(stopped.iter().map(|node| cluster.stop_node(*node, any_stop()))).await;
    if emptied.is_some() {
        // From then on, relying on a node that is down counts as a violation.
        sleep(MAX_ANSWER_AGE).await;
    }

    let Some(blobs) = cluster.disk(damaged).blobs() else {
        return Err(format!("node {damaged} has no value store"));
    };
    let all = (0..world.plan.groups.into()).flat_map(|group| ids(&blobs, group).flatten());
    let hit: Vec<_> = all.filter(|_| fastrand::bool()).collect();
    let flip_bits = || hit.iter().for_each(|id| _ = blobs.corrupt(*id));
    world.event(format_args!("{} values of node {damaged} are damaged", hit.len()));
    flip_bits();

    let Some(emptied) = emptied else {
        pause(1_000..3_000).await;
        cluster.wait_until_ready().await?;
        // Damage that nothing has read yet must not add up with the next incident.
        flip_bits();
        return Ok(());
    };
    world.event(format_args!("node {emptied} loses its value store"));
    cluster
        .disk(emptied)
        .value_store()
        .map(fs::remove_dir_all)
        .transpose()
        .map_err(|error| error.to_string())?;
    for _ in 0..fastrand::u8(..16) {
        cluster.start_node(emptied);
        pause(100..1_000).await;
        cluster.stop_node(emptied, Stop::Kill).await;
    }
    stopped.iter().for_each(|node| cluster.start_node(*node));
    pause(0..4_000).await;
    // The nodes that were down may be too far behind to replace the damaged one, so the error was temporary.
    cluster.stop_node(damaged, Stop::Graceful).await;
    flip_bits();
    cluster.start_node(damaged);
    cluster.wait_until_ready().await
}

async fn fill_disks(cluster: &Cluster) {
    let (nodes, space) = (some_members(cluster), if fastrand::bool() { Space::Low } else { Space::Full });
    cluster.world.event(format_args!("the disks of nodes {nodes:?} are {space:?}"));
    nodes.iter().for_each(|node| cluster.disk(*node).set_space(space));
    for node in nodes {
        pause(0..3_000).await;
        cluster.world.event(format_args!("node {node} has free space"));
        cluster.disk(node).set_space(Space::Ample);
    }
}

/// A new node joins and takes the place of a member, in one step or in two.
async fn replace(cluster: &Cluster) -> Result<(), String> {
    let Some(new) = cluster.spare() else { return Ok(()) };
    cluster.wait_until_ready().await?;
    let old = cluster.any_member();
    let chosen = async |node| {
        let server = cluster.servers.running(node).ok_or(format!("node {node} is not running"))?;
        Ok::<Vec<_>, String>(server.cluster.statuses().await.iter().map(|it| it.replica.chosen.0).collect())
    };
    let (before, address) = (chosen(old).await?, Port::Peer.address(new));
    cluster.start_node(new);
    if fastrand::bool() {
        cluster.administer(&format!("KV.MEMBER REPLACE {old} {new} {address}")).await?;
    } else {
        cluster.administer(&format!("KV.MEMBER PROMOTE {new}")).await?;
    }
    let reached = chosen(new).await?;
    if reached.iter().zip(&before).any(|(reached, before)| reached < before) {
        return Err(format!(
            "node {new} became a voter at slots {reached:?}, but {before:?} were chosen before it joined"
        ));
    }
    cluster.administer(&format!("KV.MEMBER REMOVE {old}")).await?;
    cluster.replace_member(old, new);
    // The removed node keeps rejecting clients for a while.
    pause(0..1_000).await;
    cluster.stop_node(old, any_stop()).await;
    cluster.world.reach("a member is replaced");
    Ok(())
}

/// A spare starts, and a member is permanently lost. No operator takes part.
async fn lose_machine(cluster: &Cluster) -> Result<(), String> {
    let Some(new) = cluster.spare() else { return Ok(()) };
    cluster.wait_until_ready().await?;
    let old = cluster.any_member();
    cluster.start_node(new);
    pause(0..10_000).await;
    cluster.stop_node(old, any_stop()).await;
    cluster.replace_member(old, new);
    let expected: Vec<_> = cluster.members().into_iter().map(paxos::NodeId).collect();
    let is_replaced = async || {
        let server = cluster.servers.running(new).ok_or("the spare is not running")?;
        match server
            .cluster
            .replicas
            .local()
            .iter()
            .find(|it| it.voters() != expected || it.members() != expected)
        {
            Some(replica) => Err(format!("{:?}", *replica.membership().borrow())),
            None => Ok(()),
        }
    };
    eventually("an automatic replacement", is_replaced).await?;
    cluster.world.reach("a member is replaced automatically");
    Ok(())
}

/// A rolling restart without `--hold-level`. The cluster version rises only after the last one.
async fn upgrade(cluster: &Cluster) -> Result<(), String> {
    let version = |node| cluster.servers.running(node).map(|server| server.cluster.version.active());
    for node in cluster.shuffled_members() {
        cluster.wait_until_ready().await?;
        if cluster.members().into_iter().any(|member| version(member) > Some(ClusterVersion::FIRST)) {
            return Err(format!("the cluster version rose although node {node} holds it"));
        }
        cluster.stop_node(node, Stop::Graceful).await;
        cluster.upgrade(node);
        cluster.start_node(node);
    }
    (1..=cluster.last_machine()).for_each(|spare| cluster.upgrade(spare));
    cluster.world.reach("a cluster is upgraded");
    eventually("the newest cluster version", async || {
        let versions: Vec<_> = cluster.members().into_iter().map(version).collect();
        if versions.iter().all(|it| *it == Some(ClusterVersion::NEWEST)) {
            Ok(())
        } else {
            Err(format!("{versions:?}"))
        }
    })
    .await
}

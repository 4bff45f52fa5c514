//! Faults and operations that involve an operator, who follows the manual. Each of them leaves all members
//! running, and the data must survive it.

use std::{fs, sync::Arc};

use futures_util::future::join_all;
use kvstore_blobs::ids;
use kvstore_engine::ClusterVersion;
use paxos::NodeId;
use paxos_server::admin::{Action, Goal};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use super::{
    archive::Archive,
    cluster::Cluster,
    divergence,
    feature::Feature,
    machine::Space,
    network::Port,
    observed::{MAX_ANSWER_AGE, Program},
    operator::eventually,
    plan::Incident,
    poison,
    supervisor::Stop,
    world::pause,
};

/// Causes random incidents until `end`, and meanwhile those of the plan's features. Fails if the cluster does not
/// recover from one.
pub(super) async fn cause_incidents(
    cluster: &Cluster,
    archive: &Archive,
    end: Instant,
) -> Result<(), String> {
    let plan = &cluster.world.plan;
    let risk = Mutex::new(());
    let cause = async |incident| {
        if fastrand::u8(..3) > 0 {
            pause(0..2_000).await;
        }
        // No cluster survives the loss of any number of copies, so only one incident at a time gives one up.
        let _only = if risks_a_copy(incident) { Some(risk.lock().await) } else { None };
        Box::pin(cause(cluster, archive, incident)).await
    };
    let at_random = async |is_enabled| {
        while is_enabled && Instant::now() < end {
            cause(*fastrand::choice(&plan.incidents).expect("a plan has an incident")).await?;
        }
        Ok::<_, String>(())
    };
    let once = async |is_enabled, incident| {
        if is_enabled {
            pause(0..4_000).await;
            cause(incident).await?;
        }
        Ok(())
    };
    tokio::try_join!(
        biased;
        at_random(true),
        at_random(plan.overlaps),
        once(plan.has(Feature::Upgrade), Incident::Upgrade),
        once(plan.has(Feature::Skips), Incident::PoisonCommand),
        once(plan.has(Feature::Archive), Incident::StoreFault),
        once(plan.has(Feature::Restore), Incident::RepeatedRestore),
        once(plan.diverges(), Incident::Divergence),
    )?;
    Ok(())
}

const fn risks_a_copy(incident: Incident) -> bool {
    !matches!(
        incident,
        Incident::Outage | Incident::FullDisks | Incident::PoisonCommand | Incident::StoreFault
    )
}

async fn cause(cluster: &Cluster, archive: &Archive, incident: Incident) -> Result<(), String> {
    match incident {
        Incident::Outage => outage(cluster).await,
        Incident::WipedDisks => {
            mount_disks_late(cluster).await?;
            wipe_disks(cluster).await?;
        }
        Incident::DamagedValues => damage_values(cluster).await?,
        Incident::FullDisks => fill_disks(cluster).await,
        Incident::Replacement if cluster.world.plan.has(Feature::Automatic) => lose_machine(cluster).await?,
        Incident::Replacement => replace(cluster).await?,
        Incident::Upgrade => upgrade(cluster).await?,
        Incident::PoisonCommand => poison::send(cluster).await,
        Incident::StoreFault => archive.cause_fault(cluster).await,
        Incident::RepeatedRestore => restore_again(cluster).await?,
        Incident::Divergence => divergence::cause(cluster).await?,
    }
    Ok(())
}

/// One member, all of them, or any number between.
fn some_members(cluster: &Cluster) -> Vec<u64> {
    let mut members = cluster.shuffled_members();
    members.truncate([1, members.len(), fastrand::usize(1..=members.len())][fastrand::usize(..3)]);
    members
}

/// Some nodes stop together, and return one by one.
async fn outage(cluster: &Cluster) {
    let nodes = some_members(cluster);
    let how = Stop::any();
    join_all(nodes.iter().map(|node| cluster.stop_node(*node, how))).await;
    if nodes.len() == cluster.members().len() {
        cluster.world.reach("all nodes are down");
    }
    for node in nodes {
        pause(0..if fastrand::bool() { 100 } else { 4_000 }).await;
        cluster.start_node(node);
    }
}

/// After a power failure, a majority starts before its disks are mounted. It must not bootstrap another cluster.
async fn mount_disks_late(cluster: &Cluster) -> Result<(), String> {
    let members = cluster.shuffled_members();
    if members.len() < 3 || !cluster.has_first_flags() || fastrand::bool() {
        return Ok(());
    }
    cluster.wait_until_ready().await?;
    join_all(members.iter().map(|node| cluster.stop_node(*node, Stop::Kill))).await;
    let early = &members[..=members.len() / 2];
    let unmount = |node: &u64| cluster.swap_disk(*node, Arc::new(cluster.disk(*node).replacement()));
    let disks: Vec<_> = early.iter().map(unmount).collect();
    early.iter().for_each(|node| cluster.start_node(*node));
    pause(3_000..5_000).await;
    for program in early.iter().filter_map(|node| cluster.processes.running(*node)) {
        if program.groups().iter().any(|group| group.leader().borrow().is_some()) {
            return Err("nodes without their disks have elected a leader".into());
        }
    }
    join_all(early.iter().map(|node| cluster.stop_node(*node, Stop::any()))).await;
    early.iter().zip(disks).for_each(|(node, disk)| _ = cluster.swap_disk(*node, disk));
    members.iter().for_each(|node| cluster.start_node(*node));
    cluster.world.reach("a majority starts without its disks");
    Ok(())
}

/// Nodes return with empty disks, each as soon as the previous one is ready.
async fn wipe_disks(cluster: &Cluster) -> Result<(), String> {
    cluster.wait_until_ready().await?;
    for node in some_members(cluster) {
        cluster.stop_node(node, Stop::any()).await;
        cluster.wipe(node);
        cluster.start_node(node);
        cluster.wait_until_ready().await?;
    }
    cluster.world.reach("a node is rebuilt");
    Ok(())
}

/// The first member loses its disk, and starts with its old `--restore`. It must not serve as a second cluster.
async fn restore_again(cluster: &Cluster) -> Result<(), String> {
    cluster.wait_until_ready().await?;
    if !cluster.members().contains(&1) {
        return Ok(());
    }
    cluster.stop_node(1, Stop::any()).await;
    cluster.wipe(1);
    cluster.reuse_first_flags(1);
    cluster.allow_refusal(1, Some("--join"));
    cluster.start_node(1);
    pause(0..3_000).await;
    cluster.stop_node(1, Stop::any()).await;
    cluster.wipe(1);
    cluster.allow_refusal(1, None);
    cluster.start_node(1);
    cluster.wait_until_ready().await
}

/// The values of one node are damaged. Meanwhile another may lose its value store and restart repeatedly, while
/// the rest are down.
async fn damage_values(cluster: &Cluster) -> Result<(), String> {
    cluster.wait_until_ready().await?;
    let world = &cluster.world;
    let members = cluster.shuffled_members();
    let mut tiered = members
        .iter()
        .copied()
        .filter(|node| !world.plan.is_witness(*node) && world.plan.value_cache(*node).is_some());
    let Some(damaged) = tiered.next() else { return Ok(()) };
    let emptied = tiered.next().filter(|_| fastrand::u8(..3) > 0);
    let stopped: Vec<u64> =
        members.iter().copied().filter(|node| emptied.is_some() && *node != damaged).collect();
    join_all(stopped.iter().map(|node| cluster.stop_node(*node, Stop::any()))).await;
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
    let nodes = some_members(cluster);
    let space = if fastrand::bool() { Space::Low } else { Space::Full };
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
        let program = cluster.processes.running(node).ok_or(format!("node {node} is not running"))?;
        let statuses = join_all(program.groups().iter().map(paxos::Group::status)).await;
        Ok::<Vec<_>, String>(statuses.iter().map(|it| it.replica.chosen.0).collect())
    };
    let change = |node, goal| cluster.administer(Action::Change { node: NodeId(node), goal });
    let before = eventually("a running member", async || chosen(old).await).await?;
    cluster.start_node(new);
    if fastrand::bool() {
        change(old, Goal::Replaced(NodeId(new), Port::Peer.address(new))).await?;
    } else {
        change(new, Goal::Voter).await?;
    }
    let reached = chosen(new).await?;
    if reached.iter().zip(&before).any(|(reached, before)| reached < before) {
        return Err(format!(
            "node {new} became a voter at slots {reached:?}, but {before:?} were chosen before it joined"
        ));
    }
    change(old, Goal::Removed).await?;
    cluster.replace_member(old, new);
    // The removed node keeps rejecting clients for a while.
    pause(0..1_000).await;
    cluster.stop_node(old, Stop::any()).await;
    cluster.world.reach("a member is replaced");
    Ok(())
}

/// A spare starts, and a member is permanently lost. No operator takes part.
async fn lose_machine(cluster: &Cluster) -> Result<(), String> {
    let Some(new) = cluster.spare() else { return Ok(()) };
    cluster.wait_until_ready().await?;
    let old = cluster.any_member();
    cluster.start_node(new);
    // Given time, the spare would take the place of a witness, which never takes that of a node with data.
    pause(0..if cluster.world.plan.has(Feature::Witness) { 1_000 } else { 10_000 }).await;
    cluster.stop_node(old, Stop::any()).await;
    cluster.replace_member(old, new);
    let expected: Vec<_> = cluster.members().into_iter().map(NodeId).collect();
    let is_replaced = async || {
        for group in
            cluster.processes.running(new).as_ref().map(Program::groups).ok_or("the spare is not running")?
        {
            let membership = group.membership().borrow().clone();
            if !membership.voters().eq(expected.iter().copied()) || membership.member(NodeId(old)).is_some() {
                return Err(format!("{membership:?}"));
            }
        }
        Ok(())
    };
    eventually("an automatic replacement", is_replaced).await?;
    cluster.world.reach("a member is replaced automatically");
    Ok(())
}

/// A rolling restart without `--hold-level`. The cluster version rises only after the last one.
pub(super) async fn upgrade(cluster: &Cluster) -> Result<(), String> {
    let version = |node| cluster.processes.store(node).map(|server| server.cluster.version.active());
    for node in cluster.shuffled_members().into_iter().filter(|node| cluster.holds_level(*node)) {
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
        let versions: Vec<_> = cluster.members_with_data().into_iter().map(version).collect();
        if versions.iter().all(|it| *it == Some(ClusterVersion::NEWEST)) {
            Ok(())
        } else {
            Err(format!("{versions:?}"))
        }
    })
    .await
}

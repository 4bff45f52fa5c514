//! Faults that pass by themselves.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use paxos::NodeId;
use paxos_server::admin::Action;
use paxos_transports::in_process::Faults;
use tokio::time::{Instant, timeout_at};

use super::{cluster::Cluster, plan::Disturbance, world::pause};

/// Alternates between a disturbance and calm, and leaves none behind at `end`.
pub(super) async fn disturb(cluster: &Cluster, end: Instant) {
    let world = &cluster.world;
    // All nodes may restart, and then take the time from most clocks. `clocks` steps all of them.
    let unreliable_clock = cluster.any_member();
    while let Some(disturbance) = fastrand::choice(&world.plan.disturbances)
        && timeout_at(end, pause(200..2_500)).await.is_ok()
    {
        begin(cluster, *disturbance, unreliable_clock).await;
        let _ = timeout_at(end, pause(100..3_000)).await;
        world.event(format_args!("{disturbance:?} ends"));
        world.network.heal();
        for machine in (1..=cluster.last_machine()).map(|node| cluster.machine(node)) {
            machine.skew_millis.store(0, Relaxed);
            machine.disk_delay_millis.store(0, Relaxed);
        }
    }
}

async fn begin(cluster: &Cluster, disturbance: Disturbance, unreliable_clock: u64) {
    let world = &cluster.world;
    let members = cluster.shuffled_members();
    let node = members[0];
    let other = members[1];
    match disturbance {
        Disturbance::Partition => {
            let side = &members[..fastrand::usize(1..=members.len() / 2)];
            world.event(format_args!("nodes {side:?} are cut off"));
            world.reach("the network is partitioned");
            world.network.partition(side, cluster.last_machine());
        }
        Disturbance::OneWayCut => {
            world.event(format_args!("messages from node {node} to node {other} are lost"));
            world.network.cut_one_way(node, other);
        }
        Disturbance::LossyNetwork => {
            let delay = Duration::ZERO..Duration::from_millis(fastrand::u64(1..150));
            let faults =
                Faults { drop_rate: fastrand::f64() / 4.0, duplicate_rate: fastrand::f64() / 4.0, delay };
            world.event(format_args!("the network has {faults:.2?}"));
            world.network.set_faults(faults);
        }
        Disturbance::SlowDisk => {
            let millis = 1 << fastrand::u32(4..12);
            world.event(format_args!("the disk of node {node} takes up to {millis} ms"));
            cluster.machine(node).disk_delay_millis.store(millis, Relaxed);
        }
        Disturbance::WrongClock => {
            let millis = fastrand::i64(-1_000..1_000) << fastrand::u32(..12);
            world.event(format_args!("the clock of node {unreliable_clock} is {millis} ms ahead"));
            cluster.machine(unreliable_clock).skew_millis.store(millis, Relaxed);
        }
        Disturbance::ResetConnections => {
            world.event(format_args!("the client connections of node {node} break"));
            world.network.reset_connections(node);
        }
        Disturbance::LeaderTransfer => {
            world.event(format_args!("node {node} is asked to make node {other} the leader"));
            // Other faults may prevent the transfer.
            let _ = cluster.request(node, &Action::Transfer { to: NodeId(other) }.into()).await;
        }
    }
}

//! Random faults and operations, after which placement must converge and stay still.

use std::{collections::BTreeSet, time::Duration};

use paxos::NodeId;
use paxos_testkit::search;
use tokio::time::{sleep, timeout};

use super::{
    cluster::{Cluster, SECOND, loads},
    parts::{Conditions, HOME},
    simulate,
};

const MAX_NODES: u64 = 7;

#[test]
#[ignore = "slow"]
fn placement_is_safe_under_faults_and_converges_after_them() {
    for seed in search::seeds(1..4) {
        simulate(seed, run);
    }
}

async fn run() {
    let zones = fastrand::choice([1, 3]).unwrap();
    let mut cluster = Cluster::new(zones);
    if fastrand::bool() {
        (cluster.config.replica.snapshot_entries, cluster.config.replica.keep_entries) = (20, 5);
    }
    let mut cluster = cluster.bootstrap(fastrand::u32(2..=6)).await;
    cluster.start_clients(SECOND / 3);
    cluster.join(4..=fastrand::u64(4..=5)).await;
    for _ in 0..60 {
        disturb(&mut cluster).await;
        sleep(Duration::from_millis(fastrand::u64(..3_000))).await;
        cluster.check();
    }

    heal(&mut cluster).await;
    cluster.set_policy(|policy| (policy.voters, policy.paused) = (3, false)).await;
    cluster.settle().await;
    for node in cluster.local_map().nodes.keys() {
        let _ = cluster.admin().set_draining(*node, false).await;
    }
    cluster.settle().await;
    cluster.join(1..=6).await;
    cluster.verify().await;
    let map = cluster.local_map();
    let copies = cluster.oracle.lock().copies;
    assert_eq!(map.waiting, None);
    for entry in map.groups.values() {
        let used: BTreeSet<_> = entry.voters.iter().map(|node| &map.nodes[node].zone).collect();
        assert_eq!((entry.voters.len(), used.len() as u64, entry.unreleased.len()), (3, zones, 0), "{map}");
    }
    let loads = loads(&map);
    assert!(zones > 1 || loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1, "{map}");
    sleep(30 * SECOND).await;
    assert_eq!((cluster.local_map(), cluster.oracle.lock().copies), (map, copies));
}

async fn disturb(cluster: &mut Cluster) {
    let id = fastrand::u64(1..=MAX_NODES);
    let map = cluster.local_map();
    let active = map.nodes.values().filter(|entry| !entry.is_draining).count();
    match fastrand::u32(..20) {
        0..3 if cluster.running.len() > 2 => cluster.crash(id).await,
        3..7 => _ = cluster.try_join(id).await,
        7 => cluster.network.isolate(NodeId(id)),
        8 => cluster.network.cut(NodeId(id), NodeId(id % MAX_NODES + 1)),
        9 | 10 => heal(cluster).await,
        11 => cluster.change(id, |it| it.write_delay = Duration::from_millis(fastrand::u64(..2_000))),
        12 | 13 if active > 3 => _ = cluster.admin().set_draining(NodeId(id), true).await,
        14 => _ = cluster.admin().set_draining(NodeId(id), false).await,
        15 => {
            let mut policy = map.policy;
            (policy.voters, policy.paused) =
                (fastrand::choice([3, 3, 3, 5]).unwrap(), fastrand::u32(..5) == 0);
            let max_voters = cluster.oracle.lock().max_voters.max(policy.voters);
            cluster.oracle.lock().max_voters = max_voters;
            let _ = cluster.admin().set_policy(policy).await;
        }
        16 => {
            if let Some(home) = cluster.replica(id, HOME) {
                let _ = timeout(SECOND, home.save_snapshot()).await;
            }
        }
        17 if can_lose_a_disk(cluster).await => {
            cluster.wipe(id).await;
            cluster.start(id).await;
        }
        18 if fastrand::bool() => {
            for id in cluster.running.keys().copied().collect::<Vec<_>>() {
                cluster.crash(id).await;
            }
            heal(cluster).await;
        }
        _ => {}
    }
}

/// Whether every group has at least three voters, which all run and have their data.
async fn can_lose_a_disk(cluster: &Cluster) -> bool {
    for group in cluster.local_map().groups.keys().copied().chain([HOME]) {
        let Some(leader) = cluster.leader(group) else { return false };
        let members = leader.membership().borrow().clone();
        for voter in members.voters() {
            let Some(replica) = cluster.replica(voter.0, group) else { return false };
            let is_current = *replica.membership().borrow() == members;
            if members.voters().count() < 3 || !is_current || !replica.in_sync(0).await.in_sync {
                return false;
            }
        }
    }
    true
}

async fn heal(cluster: &mut Cluster) {
    cluster.network.heal();
    for id in 1..=MAX_NODES {
        cluster.change(id, |it| *it = Conditions::default());
        if !cluster.running.contains_key(&id) {
            cluster.start(id).await;
        }
    }
}

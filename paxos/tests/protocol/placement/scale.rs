//! How much each node holds, and how much moves, as a cluster of 24 groups grows, shrinks and loses a machine.

use std::{collections::BTreeSet, time::Duration};

use paxos::{GroupId, NodeId};
use paxos_testkit::search;

use super::{
    cluster::{Cluster, SECOND, loads},
    simulate,
};

/// More than any one change in these tests needs.
const MAX_COPIES: usize = 40;

/// `PAXOS_SEARCH=1000` selects 64 nodes, and frequent writes.
fn is_large() -> bool {
    search::factor() >= 1_000
}

/// Runs `change`, and returns how many replicas it has caused to be copied.
async fn copies_for(cluster: &mut Cluster, change: impl AsyncFnOnce(&mut Cluster)) -> usize {
    let oracle = cluster.oracle.clone();
    let before = cluster.oracle.lock().copies;
    let copies = || oracle.lock().copies - before;
    let thrashing = async {
        while copies() <= MAX_COPIES {
            tokio::time::sleep(SECOND).await;
        }
    };
    let settled = async {
        change(cluster).await;
        cluster.verify().await;
    };
    tokio::select! {
        biased;
        () = thrashing => panic!("replicas keep moving"),
        () = settled => copies(),
    }
}

#[test]
#[ignore = "slow"]
fn joining_nodes_receive_exactly_their_share_and_writes_barely_pause() {
    simulate(1, async || {
        let mut cluster = Cluster::new(1).bootstrap(24).await;
        cluster.start_clients(if is_large() { SECOND / 50 } else { SECOND });
        assert_eq!(copies_for(&mut cluster, async |it| it.join([4]).await).await, 18);
        assert_eq!(copies_for(&mut cluster, async |it| it.join(5..=6).await).await, 24);
        assert_eq!(loads(&cluster.local_map()), [12; 6]);
        assert_eq!(copies_for(&mut cluster, async |it| it.join(7..=12).await).await, 36);
        let map = cluster.local_map();
        assert_eq!(loads(&map), [6; 12]);
        for (group, entry) in &map.groups {
            assert_eq!(cluster.leader(*group).map(|leader| leader.node()), entry.preferred_leader);
        }
        let led = |node: &NodeId| map.groups.values().filter(|it| it.preferred_leader == Some(*node)).count();
        assert!(map.nodes.keys().all(|node| (1..=3).contains(&led(node))), "{map}");
        let pause = cluster.oracle.lock().longest_pause;
        println!("the longest write took {pause:?}");
        assert!(pause < Duration::from_millis(200));
    });
}

#[test]
#[ignore = "slow"]
fn drained_nodes_leave_the_cluster_empty() {
    simulate(2, async || {
        let mut cluster = Cluster::new(3).bootstrap(12).await;
        cluster.start_clients(SECOND);
        cluster.join(4..=6).await;
        cluster.settle().await;
        let drain = async |cluster: &mut Cluster| {
            for id in 1..=3 {
                cluster.drain(id).await;
            }
        };
        assert_eq!(copies_for(&mut cluster, drain).await, 18);
        assert!(cluster.local_map().nodes.keys().map(|node| node.0).eq(4..=6));
        assert!(cluster.admin().home().membership().borrow().voters().map(|node| node.0).eq(4..=6));
        assert!((1..=3).all(|id| cluster.running[&id].0.groups().len() == 1));
    });
}

#[test]
#[ignore = "slow"]
fn the_replicas_of_a_lost_machine_are_replaced_by_several_nodes_and_it_gets_its_share_when_it_returns() {
    let nodes = if is_large() { 64 } else { 8 };
    simulate(3, async || {
        let mut cluster = Cluster::new(1);
        let timers = &mut cluster.config.replica;
        (timers.heartbeat_interval, timers.election_timeout) = (SECOND / 2, 2 * SECOND);
        let mut cluster = cluster.bootstrap(2 * nodes as u32).await;
        cluster.start_clients(5 * SECOND);
        cluster.join(4..=nodes).await;
        let before = cluster.settle().await;
        assert_eq!(loads(&before), vec![6; nodes as usize]);
        let lose = async |cluster: &mut Cluster| {
            cluster.crash(2).await;
            cluster.until("the repair", |map| map.groups_on(NodeId(2)).count() == 0).await;
        };
        assert!((6..=7).contains(&copies_for(&mut cluster, lose).await));
        let after = cluster.local_map();
        let survivors = before.groups_on(NodeId(2)).flat_map(|group| &before.groups[&group].voters);
        let receivers = after.nodes.keys().filter(|node| after.groups_on(**node).count() > 6);
        assert!(survivors.collect::<BTreeSet<_>>().len() > 4 && receivers.count() == 6, "{after}");
        assert_eq!(copies_for(&mut cluster, async |it| it.start(2).await).await, 6);
    });
}

#[test]
#[ignore = "slow"]
fn skewed_sizes_converge_and_then_nothing_moves_although_they_fluctuate() {
    for seed in search::seeds(1..2) {
        simulate(seed, async || {
            let mut cluster = Cluster::new(1).bootstrap(12).await;
            cluster.start_clients(5 * SECOND);
            cluster.join(4..=6).await;
            let large: Vec<GroupId> = cluster.settle().await.groups_on(NodeId(1)).take(4).collect();
            let resize = |cluster: &Cluster| {
                for group in super::groups(12) {
                    let megabytes = if large.contains(&group) { 10_000 } else { 100 };
                    let bytes = megabytes * fastrand::u64(930_000..=1_070_000);
                    cluster.oracle.with(group, |history| history.bytes = Some(bytes));
                }
            };
            assert!(copies_for(&mut cluster, async |it| resize(it)).await >= 2);
            let map = cluster.local_map();
            let held = |node: &NodeId| map.groups_on(*node).filter(|group| large.contains(group)).count();
            assert!(map.nodes.keys().all(|node| held(node) == 2), "seed {seed}\n{map}");
            let fluctuate = async |cluster: &mut Cluster| {
                for _ in 0..20 {
                    resize(cluster);
                    tokio::time::sleep(3 * SECOND).await;
                }
            };
            assert_eq!(copies_for(&mut cluster, fluctuate).await, 0, "seed {seed}");
        });
    }
}

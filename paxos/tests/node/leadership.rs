//! Leadership transfer, leases and balancing, through the public API. All times are on the paused clock.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::{
    Group, NodeId, TransferError,
    core::TransferRejection,
    node::{Config, Obstacle},
};
use tokio::time::Instant;

use crate::{
    cluster::{Cluster, alone, config, text},
    doubles::Disk,
};

/// The longest allowed write pause during a transfer under load, with a disk latency of 5 ms.
const PAUSE: Duration = Duration::from_millis(100);

/// Writes sequentially through `group` until stopped. Returns the longest gap between two replies.
async fn write(group: Group, stop: Arc<AtomicBool>) -> Duration {
    let mut longest = Duration::ZERO;
    let mut last = Instant::now();
    while !stop.load(Relaxed) {
        group.propose(text("x")).await.unwrap();
        longest = longest.max(last.elapsed());
        last = Instant::now();
    }
    longest
}

async fn loaded_cluster() -> Cluster {
    let cluster = Cluster::start_with(Config { seed: Some(7), ..config() }).await;
    for disk in cluster.disks.values() {
        disk.write_takes(Duration::from_millis(5));
    }
    cluster.leader().await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_leadership_transfer_pauses_writes_for_less_than_100_ms() {
    let cluster = loaded_cluster().await;
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> =
        (1..=3).map(|node| tokio::spawn(write(cluster.group(node), stop.clone()))).collect();
    for to in [2, 3, 1, 3, 2, 1] {
        tokio::time::sleep(Duration::from_millis(250)).await;
        let leader = cluster.group(1).transfer_leadership(NodeId(to)).await;
        assert_eq!(leader, Ok(NodeId(to)));
    }
    stop.store(true, Relaxed);
    for writer in writers {
        let longest = writer.await.unwrap();
        assert!(longest < PAUSE, "no write for {longest:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_transfers_leadership_before_it_shuts_down() {
    let mut cluster = loaded_cluster().await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> =
        others.iter().map(|node| tokio::spawn(write(cluster.group(*node), stop.clone()))).collect();
    tokio::time::sleep(Duration::from_millis(100)).await;
    let node = cluster.nodes.remove(&leader).unwrap();
    node.shutdown().await.unwrap();
    cluster.start_node(leader).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    stop.store(true, Relaxed);
    for writer in writers {
        let longest = writer.await.unwrap();
        assert!(longest < PAUSE, "no write for {longest:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_retired_leader_no_longer_leads() {
    let cluster = loaded_cluster().await;
    let leader = cluster.leader().await;
    let next = cluster.group(leader).retire().await.unwrap();
    assert_ne!(next, NodeId(leader));
    assert!(!cluster.group(leader).is_leader());
    assert_eq!(cluster.group(leader).retire().await, Ok(next), "retiring a follower changes nothing");
}

#[tokio::test(start_paused = true)]
async fn an_impossible_transfer_reports_the_reason() {
    let mut cluster = loaded_cluster().await;
    let leader = cluster.leader().await;
    let gone = cluster.follower().await;
    let group = cluster.group(leader);
    cluster.crash(gone).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let node = NodeId(gone);
    let refused = group.transfer_leadership(node).await;
    let not_alive = TransferError::Rejected(TransferRejection::NotAlive { node });
    assert_eq!(refused, Err(not_alive));
    let node = NodeId(9);
    let refused = group.transfer_leadership(node).await;
    let not_voter = TransferError::Rejected(TransferRejection::NotVoter { node });
    assert_eq!(refused, Err(not_voter));
}

mod leases {
    use paxos::{Read, Slot, core::Lease};

    use super::*;

    async fn leased_cluster() -> Cluster {
        let mut config = config();
        config.replica.lease = Some(Lease { duration: Duration::from_millis(400), max_drift_permille: 10 });
        let cluster = Cluster::start_with(config).await;
        cluster.leader().await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_serves_reads_locally_only_while_its_lease_lasts() {
        let cluster = leased_cluster().await;
        let leader = cluster.leader().await;
        let group = cluster.group(leader);
        group.propose(text("a")).await.unwrap();
        cluster.network.cut_off(leader);
        assert_eq!(group.query(Read::Lease, text("")).await.unwrap(), "a");
        let batch = group.query_all(Read::Lease, vec![text("")], usize::MAX);
        assert_eq!(batch.await.unwrap().answers, ["a"]);
        assert_eq!(group.metrics().lease_reads.get(), 2);
        tokio::time::sleep(Duration::from_millis(400)).await;
        let late = group.query(Read::Lease, text(""));
        assert!(late.await.is_err(), "no quorum confirms the leadership");
    }

    #[tokio::test(start_paused = true)]
    async fn direct_reads_end_with_the_lease_however_often_the_group_is_queried() {
        let cluster = leased_cluster().await;
        let group = cluster.group(cluster.leader().await);
        let follower = cluster.group(cluster.follower().await);
        group.propose(text("a")).await.unwrap();
        follower.query(Read::Lease, text("")).await.unwrap();
        assert_eq!(follower.try_query(Read::Lease, &text("")), None);
        cluster.network.cut_off(group.node().0);
        for millis in 0..450 {
            group.query(Read::Stale { at_least: Slot::ZERO }, text("")).await.unwrap();
            let answer = group.try_query(Read::Lease, &text(""));
            assert!(if answer == Some(text("a")) { millis < 400 } else { millis > 200 }, "{millis} ms");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_direct_read_needs_its_slot_and_a_recent_query() {
        let cluster = leased_cluster().await;
        let group = cluster.group(cluster.leader().await);
        group.propose(text("a")).await.unwrap();
        let applied = group.read_barrier().await.unwrap();
        let read = |at_least| group.try_query(Read::Stale { at_least }, &text(""));
        assert_eq!(read(applied), None);
        group.query(Read::Lease, text("")).await.unwrap();
        assert_eq!((read(applied), read(applied.next())), (Some(text("a")), None));
        assert_eq!(group.try_query(Read::Bounded { max_staleness: Duration::ZERO }, &text("")), None);
        assert_eq!(group.try_query(Read::Linearizable, &text("")), None);
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert_eq!(read(applied), None);
    }

    #[tokio::test(start_paused = true)]
    async fn every_node_serves_lease_reads_and_counts_fallbacks() {
        let cluster = leased_cluster().await;
        let leader = cluster.leader().await;
        let follower = cluster.follower().await;
        cluster.group(leader).propose(text("a")).await.unwrap();
        for node in [leader, follower] {
            let answer = cluster.group(node).query(Read::Lease, text("")).await;
            assert_eq!(answer.unwrap(), "a");
        }
        assert_eq!(cluster.group(leader).metrics().lease_reads.get(), 1);
        assert_eq!(cluster.group(follower).metrics().lease_fallbacks.get(), 1);
    }
}

mod stalled_disk {
    use super::*;

    const HANG: Duration = Duration::from_secs(20);

    #[tokio::test(start_paused = true)]
    async fn a_quiesced_leader_hands_over_after_its_first_write_hangs_and_reports_it_until_it_recovers() {
        let cluster = Cluster::start().await;
        let leader = cluster.leader().await;
        let group = cluster.group(leader);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(group.status().await.replica.resting);

        cluster.disks[&leader].write_takes(HANG);
        group.propose(text("x")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        assert_ne!(cluster.leader().await, leader);
        assert_eq!(group.in_sync(100).await.obstacle, Some(Obstacle::DiskStalled));
        assert!(cluster.nodes[&leader].prometheus().contains("paxos_disk_stalled{group=\"1\"} 1"));

        cluster.disks[&leader].write_takes(Duration::ZERO);
        tokio::time::sleep(HANG).await;
        assert_eq!(group.in_sync(100).await.obstacle, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_sole_voter_reports_a_stall_during_its_election() {
        let disk = Disk::new(1);
        let (_node, group) = alone(config(), &disk).await;
        disk.write_takes(HANG);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(group.is_disk_stalled() && !group.is_leader());
    }
}

mod balance {
    use std::collections::BTreeMap;

    use paxos::{Ballot, GroupId};

    use super::*;
    use crate::{cluster::members, list::List};

    const GROUPS: u32 = 64;

    async fn add_groups(cluster: &Cluster, node: u64) {
        for group in 2..=GROUPS {
            let added = cluster.nodes[&node].add_group(GroupId(group), members(1..=3), List::default());
            added.await.unwrap();
        }
    }

    /// The leader of every group, as some node sees it.
    fn leaders(cluster: &Cluster) -> BTreeMap<GroupId, Ballot> {
        let node = cluster.nodes.values().next().unwrap();
        let leaders = node.groups().into_iter();
        leaders.map(|group| (group.id(), group.leader().borrow().expect("a leader is known"))).collect()
    }

    fn shares(leaders: &BTreeMap<GroupId, Ballot>) -> Vec<usize> {
        let mut shares = BTreeMap::new();
        for ballot in leaders.values() {
            *shares.entry(ballot.node).or_insert(0) += 1;
        }
        shares.into_values().collect()
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "slow"]
    async fn leaders_of_many_groups_are_balanced_across_nodes_and_stay_put() {
        let mut config = config();
        config.replica.balance_leaders = true;
        let mut cluster = Cluster::start_with(config).await;
        for node in 1..=3 {
            add_groups(&cluster, node).await;
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        let balanced = leaders(&cluster);
        assert_eq!(shares(&balanced), [21, 22, 21]);
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert_eq!(leaders(&cluster), balanced, "the leaders do not move");
        cluster.crash(3).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let without = leaders(&cluster);
        let share = shares(&without);
        assert!(share.len() == 2 && share[0].abs_diff(share[1]) <= 2, "{share:?}");
        let moved = balanced.iter().filter(|(group, before)| without[group] != **before);
        assert!(
            moved.clone().all(|(_, before)| before.node == NodeId(3)),
            "only the groups of the lost node move"
        );
        cluster.start_node(3).await;
        add_groups(&cluster, 3).await;
        tokio::time::sleep(Duration::from_secs(9)).await;
        assert_eq!(leaders(&cluster), without, "the node may crash again");
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(shares(&leaders(&cluster)), [21, 22, 21]);
    }
}

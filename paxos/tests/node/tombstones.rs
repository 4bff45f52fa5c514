//! No way of removing a group and starting it again forks its log.

use std::{sync::Arc, time::Duration};

use paxos::{Change, GroupId, Node, NodeId, Slot, snapshot::SnapshotStore};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    cluster::{Cluster, GROUP, alone, config, members, text},
    doubles::{Disk, Network},
    list::List,
};

const RESERVED: GroupId = GroupId(0xffff_dead);
const LONG: Duration = Duration::from_secs(10);

impl Cluster {
    /// Restarts a node without adding the group.
    async fn restart_bare(&mut self, node: u64) {
        self.crash(node).await;
        self.nodes.insert(node, self.spawn_node(node).await.unwrap());
    }

    /// A group that node 1 has bootstrapped alone, and that `leader` leads after it has grown to three voters.
    async fn grown(leader: u64) -> Self {
        let mut cluster = Self::start().await;
        for node in 1..=3 {
            cluster.disks.insert(node, Disk::new(node));
            cluster.restart_bare(node).await;
        }
        let group = cluster.nodes[&1].add_group(GROUP, members([1]), List::default()).await.unwrap();
        group.propose(text("old")).await.unwrap();
        for node in 2..=3 {
            cluster.nodes[&node].join_group(GROUP, List::default()).await.unwrap();
            cluster
                .change(1, Change::AddLearner { node: NodeId(node), address: format!("node-{node}") })
                .await;
            group.promote(NodeId(node), LONG).await.unwrap();
        }
        group.transfer_leadership(NodeId(leader)).await.unwrap();
        sleep(LONG).await;
        cluster
    }

    /// A group whose log is longer than what a leader would fill with no-ops, and which all nodes then remove: while it
    /// runs, from its log, and from its snapshot.
    async fn removed_everywhere(has_identity: bool) -> Self {
        let mut config = config();
        config.replica.pin_storages = has_identity;
        (config.replica.max_window_entries, config.replica.keep_entries) = (4, 0);
        let mut cluster = Self::start_with_snapshots(config).await;
        sleep(LONG).await;
        for _ in 0..50 {
            cluster.group(3).propose(text("old")).await.unwrap();
        }
        cluster.group(3).save_snapshot().await.unwrap();
        cluster.group(3).propose(text("old")).await.unwrap();
        cluster.restart_bare(2).await;
        cluster.restart_bare(3).await;
        for node in cluster.nodes.values() {
            node.remove_group(GROUP).await.unwrap();
        }
        // Without an identity, a new group would take the messages in flight for its own.
        if !has_identity {
            sleep(LONG).await;
        }
        cluster
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn forgotten_votes_form_no_quorum_with_a_stale_voter() {
    for choices in 0..64 {
        let [has_snapshots, is_stored, restarts, adds, is_repeated, has_identity] =
            [0, 1, 2, 3, 4, 5].map(|bit| choices >> bit & 1 == 1);
        let mut config = config();
        config.replica.pin_storages = has_identity;
        let mut cluster = if has_snapshots {
            Cluster::start_with_snapshots(config).await
        } else {
            Cluster::start_with(config).await
        };
        sleep(LONG).await;
        cluster.network.cut_off(2);
        cluster.group(1).propose(text("acknowledged")).await.unwrap();
        cluster.network.cut_off(1);
        if is_stored {
            cluster.restart_bare(3).await;
        }
        for _ in 0..=u8::from(is_repeated) {
            cluster.nodes[&3].remove_group(GROUP).await.unwrap();
            if restarts {
                cluster.restart_bare(3).await;
            }
            let node = &cluster.nodes[&3];
            assert_eq!(node.stored_groups(), []);
            if adds {
                node.add_group(GROUP, members(1..=3), List::default()).await.unwrap();
            } else {
                node.join_group(GROUP, List::default()).await.unwrap();
            }
        }
        cluster.network.reconnect(2);
        let fork = timeout(LONG, cluster.group(2).propose(text("fork"))).await;
        assert!(!matches!(fork, Ok(Ok(_))), "choices {choices:06b}");

        cluster.network.reconnect(1);
        sleep(LONG).await;
        cluster.crash(1).await;
        assert!(cluster.list(3).await.starts_with("acknowledged"), "choices {choices:06b}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_that_all_voters_have_removed_can_be_created_again() {
    for has_identity in [true, false] {
        let mut cluster = Cluster::removed_everywhere(has_identity).await;
        for node in cluster.nodes.values() {
            node.add_group(GROUP, members(1..=3), List::default()).await.unwrap();
        }
        cluster.group(1).propose_within(text("new"), LONG).await.unwrap();
        sleep(LONG).await;
        for node in 1..=3 {
            cluster.crash(node).await;
        }
        for node in 2..=3 {
            cluster.start_node(node).await;
        }
        assert_eq!(cluster.list(3).await, "new");
    }
}

#[tokio::test(start_paused = true)]
async fn a_tombstone_does_not_bind_in_a_new_group_with_the_same_id() {
    let mut cluster = Cluster::removed_everywhere(true).await;
    let group = cluster.nodes[&1].add_group(GROUP, members([1]), List::default()).await.unwrap();
    group.propose(text("new")).await.unwrap();
    for node in 2..=3 {
        cluster.nodes[&node].join_group(GROUP, List::default()).await.unwrap();
        cluster.change(1, Change::AddLearner { node: NodeId(node), address: format!("node-{node}") }).await;
        group.promote(NodeId(node), LONG).await.unwrap();
    }
    cluster.crash(1).await;
    assert_eq!(cluster.list(3).await, "new");
}

#[tokio::test(start_paused = true)]
async fn a_damaged_tombstone_keeps_only_its_own_group_from_starting() {
    let disk = Disk::new(1);
    let (node, group) = alone(config(), &disk).await;
    group.propose(text("a")).await.unwrap();
    node.remove_group(GROUP).await.unwrap();
    disk.damage(RESERVED, Slot(2));
    node.remove_group(GROUP).await.unwrap();
    let refused = node.join_group(GROUP, List::default()).await.unwrap_err();
    assert!(refused.to_string().contains("an earlier removal of group 1 is damaged"), "{refused}");
    node.join_group(GroupId(2), List::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_group_of_the_tombstones_cannot_be_added_or_removed() {
    let (node, _) = alone(config(), &Disk::new(1)).await;
    let added = node.add_group(RESERVED, members([1]), List::default()).await.map(drop);
    for refused in [added, node.remove_group(RESERVED).await] {
        assert!(refused.unwrap_err().to_string().contains("is reserved"));
    }
}

#[tokio::test(start_paused = true)]
async fn snapshots_are_deleted_even_while_the_tombstone_waits_for_the_disk() {
    let cluster = Cluster::start_with_snapshots(config()).await;
    cluster.group(1).propose(text("a")).await.unwrap();
    cluster.group(1).save_snapshot().await.unwrap();
    cluster.disks[&1].write_takes(LONG * 2);
    timeout(LONG, cluster.nodes[&1].remove_group(GROUP)).await.unwrap_err();
    assert_eq!(cluster.snapshots[&1].newest(GROUP).unwrap().newest, None);
}

#[tokio::test(start_paused = true)]
async fn a_tombstone_binds_while_an_initial_voter_holds_entries() {
    for keeps_evidence in [false, true] {
        add_again_before_the_follower_knows_the_identity(keeps_evidence).await;
    }
}

async fn add_again_before_the_follower_knows_the_identity(keeps_evidence: bool) {
    let mut cluster = Cluster::start().await;
    // Node 3 reports that it is empty, and then misses the first election.
    sleep(cluster.config.replica.election_timeout * 4 / 5).await;
    cluster.network.cut_off(3);
    let leader = cluster.leader().await;
    let follower = 3 - leader;
    cluster.group(leader).propose(text("acknowledged")).await.unwrap();
    // The follower accepts the first membership, but does not hear that it is chosen.
    cluster.disks[&follower].write_takes(Duration::from_millis(20));
    while cluster.group(follower).status().await.replica.last < Slot(2) {
        sleep(Duration::from_millis(1)).await;
    }
    for (from, to) in [(leader, follower), (follower, 3), (3, follower)] {
        cluster.network.cut_link(from, to);
    }
    sleep(LONG).await;
    assert!(cluster.group(leader).identity().is_some());
    if !keeps_evidence {
        cluster.crash(follower).await;
        cluster.start_node(follower).await;
    }
    cluster.nodes[&leader].remove_group(GROUP).await.unwrap();
    cluster.nodes[&leader].add_group(GROUP, members(1..=3), List::default()).await.unwrap();
    cluster.network.reconnect(3);
    let _ = timeout(LONG, cluster.group(leader).propose(text("fork"))).await;
    cluster.network.restore_links();
    sleep(LONG).await;
    assert_eq!(cluster.group(follower).halted(), None);
    let list = cluster.list(leader).await;
    assert!(list.starts_with("acknowledged"), "the group holds {list:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_joins_its_only_group_again_wakes_the_quiesced_leader() {
    for (pause, loses_first_messages) in [(Duration::ZERO, false), (LONG, false), (LONG, true)] {
        let cluster = Cluster::start().await;
        cluster.group(1).propose(text("a")).await.unwrap();
        let follower = cluster.follower().await;
        (1..=3).for_each(|peer| cluster.network.is_at(follower, peer, &format!("node-{peer}")));
        sleep(LONG).await;
        cluster.nodes[&follower].remove_group(GROUP).await.unwrap();
        sleep(pause).await;
        if loses_first_messages {
            cluster.network.cut_off(follower);
        }
        cluster.nodes[&follower].join_group(GROUP, List::default()).await.unwrap();
        sleep(LONG).await;
        cluster.network.reconnect(follower);
        sleep(LONG).await;
        assert_eq!(cluster.list(follower).await, cluster.list(cluster.leader().await).await);
    }
}

async fn bootstrap_again_in_a_partition(leader: u64, heals_after: Duration) {
    let cluster = Cluster::grown(leader).await;
    let old = cluster.group(2);
    cluster.network.cut_off(1);
    cluster.nodes[&1].remove_group(GROUP).await.unwrap();
    cluster.disks[&1].write_takes(Duration::from_millis(100));
    let new = cluster.nodes[&1].add_group(GROUP, members([1]), List::default()).await.unwrap();
    let written = new.propose(text("new"));
    sleep(heals_after).await;
    cluster.network.reconnect(1);
    old.propose_within(text("er"), LONG).await.unwrap();
    written.await.unwrap();
    sleep(LONG).await;
    assert_eq!(new.halted(), None);
    assert_ne!(new.identity(), old.identity());
    assert_eq!([cluster.list(1).await, cluster.list(3).await], ["new", "old er"]);
}

#[tokio::test(start_paused = true)]
async fn a_sole_initial_voter_does_not_mix_its_new_group_with_the_old_one() {
    for leader in [1, 2] {
        bootstrap_again_in_a_partition(leader, Duration::from_millis(250)).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_sole_initial_voter_keeps_its_groups_apart_at_whichever_write_the_partition_heals() {
    for leader in [1, 2] {
        for heals_after in [0, 150, 350, 450, 550].map(Duration::from_millis) {
            bootstrap_again_in_a_partition(leader, heals_after).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_crash_at_any_write_of_a_removal_the_group_serves_or_is_refused() {
    let mut refusals = 0;
    for writes in 0..5 {
        let disk = Disk::new(1);
        let (node, group) = alone(config(), &disk).await;
        for _ in 0..3 {
            group.propose(text("a")).await.unwrap();
        }
        disk.write_takes(Duration::from_millis(100));
        let _ = timeout(Duration::from_millis(50 + 100 * writes), node.remove_group(GROUP)).await;
        drop((node, group));
        disk.write_takes(Duration::ZERO);
        let node = Node::spawn(config(), disk.clone(), Network::default().transport()).await.unwrap();
        let has_log = node.stored_groups() == [GROUP];
        match node.add_group(GROUP, members([1]), List::default()).await {
            Ok(group) => drop(group.propose_within(text("b"), LONG).await.unwrap()),
            Err(error) => {
                assert!(has_log && error.to_string().contains("remove_group again"), "{error}");
                node.remove_group(GROUP).await.unwrap();
                refusals += 1;
            }
        }
        node.shutdown().await.unwrap();
        alone(config(), &disk).await.1.propose_within(text("c"), LONG).await.unwrap();
    }
    assert!(refusals > 0);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_completes_a_dropped_removal_or_reports_it() {
    for write_takes in [Duration::from_millis(100), LONG] {
        let disk = Disk::new(1);
        let (node, group) = alone(config(), &disk).await;
        group.propose(text("a")).await.unwrap();
        disk.write_takes(write_takes);
        timeout(Duration::from_millis(1), node.remove_group(GROUP)).await.unwrap_err();
        let stopped = node.shutdown().await;
        if write_takes == LONG {
            assert!(stopped.unwrap_err().to_string().contains("remove_group again"));
            continue;
        }
        stopped.unwrap();
        let node = Node::spawn(config(), disk, Network::default().transport()).await.unwrap();
        assert_eq!(node.stored_groups(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn empty_initial_voters_agree_on_a_new_group_although_a_learner_has_the_old_one() {
    for pause in [0, 10, 300, 2_000].map(Duration::from_millis) {
        let mut cluster = Cluster::start().await;
        cluster.group(1).propose(text("old")).await.unwrap();
        sleep(LONG).await;
        cluster.disks.insert(4, Disk::new(4));
        cluster.restart_bare(4).await;
        let learner = cluster.nodes[&4].join_group(GROUP, List::default()).await.unwrap();
        cluster.change(1, Change::AddLearner { node: NodeId(4), address: "node-4".into() }).await;
        assert_eq!(cluster.list(4).await, "old");
        for node in 1..=3 {
            cluster.nodes[&node].remove_group(GROUP).await.unwrap();
        }
        for node in 1..=3 {
            cluster.nodes[&node].add_group(GROUP, members(1..=3), List::default()).await.unwrap();
            sleep(pause).await;
        }
        cluster.group(1).propose_within(text("new"), LONG).await.unwrap();
        sleep(LONG).await;
        for node in 1..=3 {
            assert_eq!(cluster.list(node).await, "new", "after pauses of {pause:?}");
        }
        assert_eq!(learner.halted(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_removals_all_succeed() {
    let disk = Disk::new(1);
    let node = Arc::new(Node::spawn(config(), disk.clone(), Network::default().transport()).await.unwrap());
    let groups = (1..=10).map(GroupId);
    for id in groups.clone() {
        node.add_group(id, members([1]), List::default()).await.unwrap().propose(text("a")).await.unwrap();
    }
    disk.write_takes(Duration::from_millis(10));
    let mut removals = JoinSet::new();
    for id in groups {
        let node = node.clone();
        removals.spawn(async move { node.remove_group(id).await });
    }
    removals.join_all().await.into_iter().for_each(Result::unwrap);
}

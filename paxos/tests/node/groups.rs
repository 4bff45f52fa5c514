//! Many groups on one node: quiescence, adding and removing groups, and fault isolation between them.

use std::time::Duration;

use paxos::{
    GroupId, Node, NodeId, ProposeError, Slot,
    node::{Config, PeerEvent},
    peers::Beat,
};
use tokio::time::sleep;

use crate::{
    cluster::{Cluster, GROUP, alone, config, members, text},
    doubles::{Disk, Network},
    list::List,
};

const OTHER: GroupId = GroupId(2);

async fn with_two_groups(config: Config) -> Cluster {
    let cluster = Cluster::start_with(config).await;
    for node in cluster.nodes.values() {
        node.add_group(OTHER, members(1..=3), List::default()).await.unwrap();
    }
    cluster
}

async fn quiesced(cluster: &Cluster) {
    for group in cluster.nodes.values().flat_map(Node::groups) {
        while !group.status().await.replica.resting {
            sleep(Duration::from_millis(100)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn idle_groups_send_nothing_and_wake_on_demand() {
    let cluster = with_two_groups(config()).await;
    cluster.group(1).propose(text("a")).await.unwrap();
    quiesced(&cluster).await;
    // Wait for the digest comparison that follows the last write.
    sleep(Duration::from_secs(30)).await;
    let sent = cluster.network.messages();
    sleep(Duration::from_mins(10)).await;
    assert_eq!(cluster.network.messages(), sent, "only node heartbeats are sent");
    for node in 1..=3 {
        cluster.group(node).propose(text("b")).await.unwrap();
    }
    assert_eq!(cluster.list(2).await, "a b b b");
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_for_one_write_of_many_groups_are_sent_as_one_batch() {
    const GROUPS: u32 = 20;
    let cluster = Cluster::start().await;
    for node in cluster.nodes.values() {
        for group in 2..=GROUPS {
            let added = node.add_group(GroupId(group), members(1..=3), List::default());
            added.await.unwrap();
        }
    }
    let node = &cluster.nodes[&1];
    for group in node.groups() {
        group.propose(text("a")).await.unwrap();
    }
    let before = cluster.network.acknowledgements();
    let proposals: Vec<_> = node.groups().iter().map(|group| group.propose(text("b"))).collect();
    for outcome in proposals {
        outcome.await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    let after = cluster.network.acknowledgements();
    assert_eq!(after.alone, before.alone, "every acknowledgement is sent in a batch after a write");
    let in_batches = after.in_batches - before.in_batches;
    assert!(in_batches >= 2 * u64::from(GROUPS), "{after:?}");
    let batches = after.batches - before.batches;
    assert!(batches <= in_batches / 2, "{batches} batches for {in_batches} acknowledgements");
}

#[tokio::test(start_paused = true)]
async fn a_quiesced_group_replaces_a_partitioned_leader_promptly() {
    let cluster = with_two_groups(config()).await;
    let leader = cluster.leader().await;
    quiesced(&cluster).await;
    cluster.network.cut_off(leader);
    let follower = 1 + leader % 3;
    let mut known = cluster.group(follower).leader();
    let replaced = known.wait_for(|ballot| ballot.is_some_and(|ballot| ballot.node != NodeId(leader)));
    // Detecting the silence takes one election timeout. The election then takes as long as in an active
    // group.
    tokio::time::timeout(Duration::from_secs(2), replaced).await.expect("a new leader").unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_reports_peer_health_and_its_changes() {
    let mut cluster = Cluster::start().await;
    let watcher = 1;
    let mut events = cluster.nodes[&watcher].peer_events();
    sleep(Duration::from_secs(1)).await;
    let health = cluster.nodes[&watcher].peers();
    assert_eq!(health.len(), 2);
    for peer in &health {
        assert_eq!(peer.alive, Some(true));
        assert_eq!(peer.address, format!("node-{}", peer.node));
        assert!(peer.round_trip.is_some() && peer.heard_before.is_some());
    }
    while events.try_recv().is_ok() {}
    cluster.crash(3).await;
    assert_eq!(events.recv().await, Ok(PeerEvent::Disconnected(NodeId(3))));
    assert_eq!(events.recv().await, Ok(PeerEvent::Silent(NodeId(3))));
    assert_eq!(cluster.nodes[&watcher].peers()[1].alive, Some(false));
    cluster.start_node(3).await;
    assert_eq!(events.recv().await, Ok(PeerEvent::Alive(NodeId(3))));
    let text = cluster.nodes[&watcher].prometheus();
    assert!(text.contains("paxos_peer_alive{peer=\"3\"} 1"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn heartbeats_from_another_cluster_are_rejected() {
    let cluster = Cluster::start().await;
    let mut stranger = cluster.nodes[&2].identity();
    stranger.cluster = paxos::ClusterId::from_name("elsewhere");
    let beat = Beat { incarnation: paxos::Incarnation(99), sent_micros: 1, echo: None };
    let frame = paxos::wire::Outgoing::encode_beat(stranger, &beat).unwrap();
    cluster.network.inject(1, frame.to_frames());
    sleep(Duration::from_millis(10)).await;
    let node = &cluster.nodes[&1];
    assert_eq!(node.metrics().stranger_frames.get(), 1);
    let incarnations = node.peers().into_iter().filter_map(|peer| peer.incarnation);
    assert!(incarnations.into_iter().all(|incarnation| incarnation.0 < 99));
}

#[tokio::test(start_paused = true)]
async fn a_removed_group_is_deleted_and_can_be_added_again() {
    let disk = Disk::new(1);
    let (node, removed) = alone(config(), &disk).await;
    let kept = node.add_group(OTHER, members([1]), List::default()).await.unwrap();
    removed.propose(text("a")).await.unwrap();
    kept.propose(text("b")).await.unwrap();
    node.remove_group(GROUP).await.unwrap();
    assert!(node.group(GROUP).is_none());
    assert_eq!(
        removed.propose(text("late")).await,
        Err(ProposeError::Stopped("the group was removed".into()))
    );
    assert_eq!(kept.propose(text("c")).await.unwrap(), "2");
    node.shutdown().await.unwrap();

    let (node, fresh) = alone(config(), &disk).await;
    assert_eq!(fresh.propose(text("first")).await.unwrap(), "1");
    assert_eq!(fresh.status().await.replica.trimmed, Slot::ZERO);
    node.remove_group(GROUP).await.unwrap();
    let fresh = node.add_group(GROUP, members([1]), List::default()).await.unwrap();
    assert_eq!(fresh.propose(text("first")).await.unwrap(), "1", "also without a restart");
    let kept = node.add_group(OTHER, members([1]), List::default()).await.unwrap();
    assert_eq!(kept.propose(text("d")).await.unwrap(), "3");
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_removal_failed_must_be_removed_before_it_is_added_again() {
    let mut cluster = Cluster::start_with_snapshots(config()).await;
    let node = cluster.nodes.remove(&1).unwrap();
    cluster.group(2).propose(text("a")).await.unwrap();
    cluster.snapshots[&1].fail(true);
    node.remove_group(GROUP).await.unwrap_err();
    assert!(node.group(GROUP).is_none());
    let refused = node.add_group(GROUP, members(1..=3), List::default()).await.unwrap_err();
    assert!(
        refused.to_string().contains("call Node::remove_group again"),
        "the store still holds its promises: {refused}"
    );
    cluster.snapshots[&1].fail(false);
    node.remove_group(GROUP).await.unwrap();
    node.add_group(GROUP, members([1]), List::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn removing_a_group_fails_pending_requests_and_accepts_an_unknown_group() {
    let cluster = with_two_groups(config()).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    for node in &others {
        cluster.network.cut_off(*node);
    }
    let group = cluster.group(leader);
    let open = group.propose(text("open"));
    tokio::task::yield_now().await;
    cluster.nodes[&leader].remove_group(GROUP).await.unwrap();
    assert!(matches!(open.await, Err(ProposeError::Unknown | ProposeError::Stopped(_))));
    cluster.nodes[&leader].remove_group(GroupId(99)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_group_that_could_not_be_added_can_be_added_later() {
    let disk = Disk::new(1);
    let (node, group) = alone(config(), &disk).await;
    group.propose(text("a")).await.unwrap();
    node.shutdown().await.unwrap();
    let node = Node::spawn(config(), disk, Network::default().transport()).await.unwrap();
    node.add_group(GROUP, members([]), List::default()).await.unwrap_err();
    let group = node.add_group(GROUP, members([1]), List::default()).await.unwrap();
    assert_eq!(group.propose(text("b")).await.unwrap(), "2", "no data was lost");
}

#[tokio::test(start_paused = true)]
async fn a_damaged_read_for_a_peer_halts_nothing_and_the_peer_asks_another_node() {
    let config =
        Config { replica: paxos::core::Config { max_cache_bytes: 1, ..config().replica }, ..config() };
    let cluster = with_two_groups(config).await;
    let leader = cluster.leader().await;
    let behind = 1 + leader % 3;
    cluster.network.cut_off(behind);
    for index in 0..20 {
        let command = text(&index.to_string());
        cluster.group(leader).propose(command).await.unwrap();
    }
    cluster.disks[&leader].corrupt_silently(GROUP, Slot(3));
    cluster.network.reconnect(behind);
    while cluster.group(behind).status().await.applied < cluster.group(leader).status().await.applied {
        sleep(Duration::from_millis(100)).await;
    }
    assert!(cluster.group(leader).metrics().damaged_reads.get() > 0);
    for group in cluster.nodes.values().flat_map(Node::groups) {
        assert_eq!(group.halted(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn damage_found_while_applying_is_repaired_before_applying_continues() {
    let mut cluster = with_two_groups(config()).await;
    for index in 0..20 {
        cluster.group(1).propose(text(&index.to_string())).await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    cluster.crash(2).await;
    cluster.disks[&2].corrupt_silently(GROUP, Slot(3));
    cluster.start_node(2).await;
    let node = &cluster.nodes[&2];
    node.add_group(OTHER, members(1..=3), List::default()).await.unwrap();
    assert_eq!(cluster.list(2).await, cluster.list(1).await);
    assert_eq!(cluster.group(2).status().await.replica.repaired, 1);
    assert_eq!(cluster.group(2).metrics().damaged_reads.get(), 1);
    node.group(OTHER).unwrap().propose(text("fine")).await.unwrap();
    cluster.group(1).propose(text("fine")).await.unwrap();
}

#[tokio::test]
async fn a_machine_that_blocks_on_all_nodes_does_not_delay_other_groups() {
    let cluster = Cluster::start_with(Config { storage_thread: true, ..config() }).await;
    let mut gates = Vec::new();
    for node in cluster.nodes.values() {
        let (machine, gate) = List::gated();
        node.add_group(OTHER, members(1..=3), machine).await.unwrap();
        gates.push(gate);
    }
    let blocked = tokio::spawn(cluster.nodes[&1].group(OTHER).unwrap().propose(text("declared wait")));
    for gate in &gates {
        gate.until_blocked().await;
    }
    for index in 0..20 {
        cluster.group(1 + index % 3).propose(text(&index.to_string())).await.unwrap();
    }
    assert!(!blocked.is_finished());
    for gate in &gates {
        gate.open();
    }
    assert_eq!(blocked.await.unwrap().unwrap(), "1");
}

#[tokio::test]
async fn a_group_with_an_apply_backlog_yields_to_others_on_its_thread() {
    let mut config = config();
    // Keep entries small, because the commands of one entry are applied without yielding.
    config.replica.max_batch_commands = 64;
    let node = Node::spawn(config, Disk::new(1), Network::default().transport()).await.unwrap();
    let busy = node.add_group(GROUP, members([1]), List::default()).await.unwrap();
    let other = node.add_group(OTHER, members([1]), List::default()).await.unwrap();
    busy.propose(text("ready")).await.unwrap();
    other.propose(text("ready")).await.unwrap();
    let flood = tokio::spawn(busy.propose_all(vec![text("slow"); 4_000], None));
    sleep(Duration::from_millis(100)).await;
    other.propose(text("a")).await.unwrap();
    assert!(!flood.is_finished(), "the other group did not wait for the whole backlog");
    assert!(flood.await.unwrap().iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn a_node_reports_whether_it_is_in_sync_and_its_lag() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let behind = 1 + leader % 3;
    cluster.group(behind).propose(text("a")).await.unwrap();
    let sync = cluster.group(behind).in_sync(0).await;
    assert!(sync.in_sync && sync.lag_slots == 0, "{sync:?}");
    assert_eq!(sync.leader, Some(NodeId(leader)));
    assert_eq!(sync.applied, sync.known);
    for node in 1..=3 {
        if node != behind {
            cluster.crash(node).await;
        }
    }
    sleep(Duration::from_secs(3)).await;
    let sync = cluster.group(behind).in_sync(u64::MAX).await;
    assert!(!sync.in_sync && sync.leader.is_none(), "{sync:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lacks_its_state_or_may_not_be_admitted_is_not_in_sync() {
    use paxos::node::Obstacle;

    let cluster = Cluster::start().await;
    cluster.group(1).propose(text("a")).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    let mut status = cluster.group(1).status().await;
    let obstacle = |status: &paxos::node::GroupStatus| status.in_sync(u64::MAX).obstacle;
    status.replica.known = status.applied.next();
    assert_eq!(obstacle(&status), None);
    // An emptied node knows only the initial membership.
    status.replica.membership.members.iter_mut().for_each(|member| member.storage = None);
    assert_eq!(obstacle(&status), Some(Obstacle::Behind { lag_slots: 1 }));
    status.replica.lacks_snapshot = true;
    assert_eq!(obstacle(&status), Some(Obstacle::LostState));
}

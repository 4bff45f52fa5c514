//! Starting, stopping, configuring and observing nodes and groups.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use paxos::{
    ClusterId, Group, GroupId, Node, NodeError, NodeId, ProposeError, Read, ReadError, Slot, StateMachine,
    StorageId, core::Message, node::Config, wire,
};
use tokio::runtime::Builder;

use crate::{
    cluster::{Cluster, GROUP, config, members, text},
    doubles::{Disk, Network},
    list::List,
};

#[tokio::test(start_paused = true)]
async fn metrics_show_the_current_applied_index() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    for _ in 0..3 {
        cluster.group(leader).propose(text("counted")).await.unwrap();
        let Slot(applied) = cluster.group(leader).status().await.applied;
        let shown = format!("paxos_applied_index{{group=\"1\"}} {applied}\n");
        let metrics = cluster.nodes[&leader].prometheus();
        assert!(metrics.contains(&shown), "missing: {shown}");
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_completes_all_requests_and_closes_the_store() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    for node in 1..=3 {
        if node != leader {
            cluster.crash(node).await;
        }
    }
    let node = cluster.nodes.remove(&leader).unwrap();
    let group = node.group(GROUP).unwrap();
    let sent = group.propose(text("sent"));
    let read = group.query(Read::Linearizable, Bytes::new());
    let parked = group.query(Read::Stale { at_least: Slot::MAX }, Bytes::new());
    tokio::task::yield_now().await;
    let not_taken = group.propose(text("not taken"));
    node.shutdown().await.unwrap();
    for outcome in [sent.await, not_taken.await] {
        assert!(matches!(outcome, Err(ProposeError::Unknown | ProposeError::Stopped(_))), "{outcome:?}");
    }
    assert!(matches!(read.await, Err(ReadError::Stopped(_))));
    assert!(matches!(parked.await, Err(ReadError::Stopped(_))));
    assert!(matches!(group.propose(text("late")).await, Err(ProposeError::Stopped(_))));
    assert!(group.status().await.halted.is_some());
    assert!(cluster.disks[&leader].is_closed());
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_shutdown_still_closes_the_transport() {
    let network = Network::default();
    let config = Config { max_hand_over: Duration::ZERO, ..config() };
    let node = Node::spawn(config, Disk::new(1), network.transport()).await.unwrap();
    node.add_group(GROUP, members([1]), List::default()).await.unwrap();
    tokio::select! {
        biased;
        _ = node.shutdown() => panic!("shutdown waits for the group"),
        () = async {} => assert!(network.is_open(1)),
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!network.is_open(1));
}

#[tokio::test(start_paused = true)]
async fn groups_may_be_added_in_any_order_and_before_their_peers_know_them() {
    let cluster = Cluster::start().await;
    let late = GroupId(7);
    for node in [3, 1, 2] {
        cluster.nodes[&node].add_group(late, members(1..=3), List::default()).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(cluster.nodes[&2].metrics().unknown_group_frames.get() > 0);
    let group = cluster.nodes[&2].group(late).unwrap();
    assert_eq!(group.propose(text("a")).await.unwrap(), "1");
    let twice = cluster.nodes[&2].add_group(late, members(1..=3), List::default()).await;
    assert!(matches!(twice, Err(NodeError::Configuration(why)) if why.contains("added already")));
    let empty = cluster.nodes[&2].add_group(GroupId(8), members([]), List::default()).await;
    assert!(matches!(empty, Err(NodeError::Configuration(why)) if why.contains("no voter")));
    let ids: Vec<_> = cluster.nodes[&2].groups().iter().map(Group::id).collect();
    assert_eq!(ids, [GROUP, late]);
}

/// A frame with a valid checksum and an unknown message type.
fn garbage(like: &wire::Envelope) -> wire::Frames {
    let mut frame = wire::Outgoing::encode(like).unwrap().to_bytes().to_vec();
    frame[wire::PREFIX_BYTES] = u8::MAX;
    let checksum = crc32c::crc32c(&frame[11..]);
    frame[7..11].copy_from_slice(&checksum.to_le_bytes());
    wire::Frames::verify(frame.into()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn foreign_and_malformed_frames_are_counted_and_ignored() {
    let cluster = Cluster::start().await;
    let stranger = wire::Envelope {
        cluster: ClusterId::from_name("another"),
        from: NodeId(2),
        storage: StorageId(2),
        group: GROUP,
        message: Message::ReadIndex { token: 1 },
    };
    let frame = |envelope: &wire::Envelope| wire::Outgoing::encode(envelope).unwrap().to_frames();
    cluster.network.inject(1, frame(&stranger));
    let own_id =
        wire::Envelope { cluster: ClusterId::from_name("test"), from: NodeId(1), ..stranger.clone() };
    cluster.network.inject(1, frame(&own_id));
    let elsewhere = wire::Envelope { from: NodeId(2), group: GroupId(99), ..own_id };
    cluster.network.inject(1, frame(&elsewhere));
    let known = wire::Envelope { group: GROUP, ..elsewhere };
    cluster.network.inject(1, garbage(&known));
    cluster.group(1).propose(text("a")).await.unwrap();
    let metrics = cluster.nodes[&1].metrics();
    assert_eq!(metrics.stranger_frames.get(), 2);
    assert_eq!(metrics.malformed_frames.get(), 1);
    assert_eq!(metrics.unknown_group_frames.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_leader_watch_fires_only_on_changes() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let mut watch = cluster.group(follower).leader();
    watch.wait_for(|ballot| ballot.is_some_and(|ballot| ballot.node == NodeId(leader))).await.unwrap();
    tokio::time::sleep(Duration::from_mins(1)).await;
    assert!(!watch.has_changed().unwrap(), "heartbeats do not trigger the watch");
    cluster.crash(leader).await;
    watch.wait_for(|ballot| ballot.is_some_and(|ballot| ballot.node != NodeId(leader))).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_invalid_configuration_is_rejected_with_a_remedy() {
    let mut bad = config();
    bad.replica.election_timeout = bad.replica.heartbeat_interval;
    let refused = Node::spawn(bad, Disk::new(1), Network::default().transport()).await.unwrap_err();
    assert!(refused.to_string().contains("at least twice"), "{refused}");
    let bad = Config { max_turn_inputs: 0, ..config() };
    let refused = Node::spawn(bad, Disk::new(1), Network::default().transport()).await.unwrap_err();
    assert!(refused.to_string().contains("max_turn_inputs is 0"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn metrics_count_proposals_and_reads() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    group.propose_all(vec![text("a"); 10], None).await;
    group.query(Read::Linearizable, Bytes::new()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let text = cluster.nodes[&leader].prometheus();
    for line in [
        "paxos_is_leader{group=\"1\"} 1",
        "paxos_has_leader{group=\"1\"} 1",
        "paxos_proposals_committed_total{group=\"1\"} 10",
        "paxos_proposals_applied_total{group=\"1\"} 10",
        "paxos_batch_entries_sum{group=\"1\"} 10",
        "paxos_read_index_duration_seconds_count{group=\"1\"} 1",
        "paxos_apply_lag{group=\"1\"} 0",
        "paxos_node_halted 0",
    ] {
        assert!(text.contains(&format!("\n{line}\n")), "{line} is missing from:\n{text}");
    }
    assert_eq!(text.matches("paxos_peer_active{group=\"1\",peer=").count(), 2, "{text}");
}

/// A machine whose `Arc` count shows whether it has been dropped.
struct Watched(List, #[expect(dead_code, reason = "counted")] Arc<()>);

impl StateMachine for Watched {
    paxos::forward_state_machine!(self.0);
}

#[test]
fn a_node_releases_its_machine_however_it_stops() {
    for threads in [1, 2] {
        for ending in ["is shut down", "is dropped", "loses its runtime"] {
            let runtime = match threads {
                1 => Builder::new_current_thread().enable_all().build(),
                _ => Builder::new_multi_thread().worker_threads(threads).enable_all().build(),
            };
            let runtime = runtime.unwrap();
            let machine = Arc::new(());
            let (group, asked) = runtime.block_on(async {
                let node = Node::spawn(config(), Disk::new(1), Network::default().transport()).await.unwrap();
                let watched = Watched(List::default(), machine.clone());
                let group = node.add_group(GROUP, members([1]), watched).await.unwrap();
                group.propose(text("a")).await.unwrap();
                match ending {
                    "is shut down" => node.shutdown().await.unwrap(),
                    "is dropped" => drop(node),
                    _ => std::mem::forget(node),
                }
                (group.clone(), group.propose(text("late")))
            });
            if ending == "is dropped" {
                let gone = async {
                    while Arc::strong_count(&machine) > 1 {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                };
                runtime.block_on(gone);
            }
            drop(runtime);
            assert_eq!(Arc::strong_count(&machine), 1, "{threads} threads, {ending}");
            let answered = Builder::new_current_thread().build().unwrap().block_on(asked);
            assert!(
                ending != "is shut down" || matches!(answered, Err(ProposeError::Stopped(_))),
                "{answered:?}"
            );
            drop(group);
        }
    }
}

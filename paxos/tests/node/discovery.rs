//! Discovery of peers whose addresses have changed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::{Node, NodeId, transport::Peer};

use crate::{
    cluster::{Cluster, GROUP, members, text},
    list::List,
};

/// Restarts node 3 with `found` as its discovery function. Returns a counter of the calls to it.
async fn restart_with(
    cluster: &mut Cluster,
    found: impl Fn() -> Vec<Peer> + Send + Sync + 'static,
) -> Arc<AtomicUsize> {
    let asked = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&asked);
    let node = Node::builder(cluster.disks[&3].clone(), cluster.network.transport())
        .config(cluster.config.clone())
        .discovery(move || {
            count.fetch_add(1, Relaxed);
            let found = found();
            async move { found }
        })
        .spawn()
        .await
        .unwrap();
    node.add_group(GROUP, members(1..=3), List::default()).await.unwrap();
    cluster.nodes.insert(3, node);
    asked
}

fn at(place: &str, node: u64) -> Peer {
    Peer { node: NodeId(node), address: format!("{place}-{node}") }
}

/// A cluster in which node 3 is down and the other nodes have moved to addresses with the prefix `place`.
async fn left_behind(place: &'static str) -> Cluster {
    let mut cluster = Cluster::start().await;
    cluster.leader().await;
    cluster.crash(3).await;
    for other in [1, 2] {
        cluster.network.is_at(3, other, &at(place, other).address);
    }
    cluster
}

/// Whether node 3 can reach a quorum, which a linearizable read requires.
async fn reads(cluster: &Cluster) -> bool {
    let read = tokio::time::timeout(Duration::from_secs(5), cluster.list(3));
    read.await.is_ok()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_whose_peers_have_moved_finds_them() {
    let mut cluster = left_behind("moved").await;
    let asked = restart_with(&mut cluster, || vec![at("moved", 1), at("moved", 2), at("moved", 9)]).await;
    while !reads(&cluster).await {}
    let leader = cluster.leader().await;
    cluster.group(leader).propose(text("a")).await.unwrap();
    assert_eq!(cluster.list(3).await, "a");
    let membership = cluster.group(3).membership().borrow().clone();
    assert!(membership.member(NodeId(9)).is_none(), "{membership:?}");
    let asked_before = asked.load(Relaxed);
    assert!(asked_before > 0);
    tokio::time::sleep(Duration::from_mins(10)).await;
    assert_eq!(asked.load(Relaxed), asked_before, "discovery stops once all peers are connected");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn unsuccessful_discovery_backs_off() {
    let mut cluster = left_behind("moved").await;
    let asked = restart_with(&mut cluster, Vec::new).await;
    tokio::time::sleep(Duration::from_mins(1)).await;
    let at_first = asked.load(Relaxed);
    assert!((3..=10).contains(&at_first), "{at_first}");
    tokio::time::sleep(Duration::from_mins(10)).await;
    let later = asked.load(Relaxed) - at_first;
    assert!(
        (8..=12).contains(&later),
        "{later}: each attempt takes 30 seconds, followed by a pause of 30 seconds"
    );
}

#[tokio::test(start_paused = true)]
async fn a_wrong_discovered_address_does_not_hide_the_correct_one() {
    let mut cluster = left_behind("node").await;
    cluster.network.cut_off(3);
    let asked = restart_with(&mut cluster, || vec![at("nowhere", 1), at("nowhere", 2)]).await;
    tokio::time::sleep(Duration::from_mins(1)).await;
    assert!(asked.load(Relaxed) > 0);
    cluster.network.reconnect(3);
    while !reads(&cluster).await {}
}

#[tokio::test(start_paused = true)]
async fn finding_one_peer_does_not_pin_a_wrong_address_for_another() {
    let mut cluster = left_behind("moved").await;
    // Node 1 has moved. Node 2 is only temporarily unreachable.
    cluster.network.is_at(3, 2, "node-2");
    cluster.network.cut_off(2);
    restart_with(&mut cluster, || vec![at("moved", 1), at("nowhere", 2)]).await;
    let has = async |node| {
        let peers = cluster.nodes[&3].peers();
        let found = peers.iter().find(|peer| peer.node == NodeId(node));
        found.is_some_and(|peer| peer.connected && peer.alive == Some(true))
    };
    let found = async |node| {
        while !has(node).await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    found(1).await;
    cluster.network.reconnect(2);
    let came_back = tokio::time::timeout(Duration::from_mins(10), found(2)).await;
    assert!(came_back.is_ok(), "node 2 is reached at its address in the membership");
}

#[tokio::test(start_paused = true)]
async fn discovery_is_retried_after_a_panic() {
    let mut cluster = left_behind("moved").await;
    let first = Arc::new(AtomicBool::new(true));
    restart_with(&mut cluster, move || {
        assert!(!first.swap(false, Relaxed), "asked to panic");
        vec![at("moved", 1), at("moved", 2)]
    })
    .await;
    let found = async { while !reads(&cluster).await {} };
    let found = tokio::time::timeout(Duration::from_mins(10), found).await;
    assert!(found.is_ok());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_peer_that_leaves_its_discovered_address_is_found_while_another_stays_reachable() {
    for place in ["node", "elsewhere"] {
        let mut cluster = left_behind("moved").await;
        let (moves, latest) = tokio::sync::watch::channel("moved");
        restart_with(&mut cluster, move || vec![at("moved", 1), at(&latest.borrow(), 2)]).await;
        tokio::time::sleep(Duration::from_mins(1)).await;
        moves.send_replace("elsewhere");
        cluster.network.cut_off(2);
        cluster.network.is_at(3, 2, &at(place, 2).address);
        tokio::time::sleep(Duration::from_secs(5)).await;
        cluster.network.reconnect(2);
        tokio::time::sleep(Duration::from_mins(2)).await;
        let peer = cluster.nodes[&3].peers().into_iter().find(|peer| peer.node == NodeId(2)).unwrap();
        assert!(peer.connected && peer.alive == Some(true), "{place}: {peer:?}");
    }
}

//! Broadcasts between the services on different nodes, which bypass the log.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use paxos::{NodeId, Read, internal::GroupExt as _};
use tokio::{sync::Notify, time::Instant};

use crate::cluster::{Cluster, text};

#[tokio::test(start_paused = true)]
async fn broadcasts_reach_every_peer_once_and_in_order() {
    let cluster = Cluster::start().await;
    cluster.leader().await;
    let come = Arc::new(Notify::new());
    let taken: Vec<_> = (1..=3).map(|_| Arc::new(Mutex::new(Vec::new()))).collect();
    for (node, taken) in cluster.nodes.values().zip(&taken) {
        let taken = Arc::clone(taken);
        let come = Arc::clone(&come);
        node.on_broadcast(move |from, message| {
            taken.lock().unwrap().push((from, message));
            come.notify_one();
        });
    }
    for message in 0..10 {
        // Peers that are not connected yet miss the broadcast.
        while cluster.nodes[&1].broadcast(vec![message]) > 0 {
            tokio::task::yield_now().await;
            taken.iter().for_each(|taken| taken.lock().unwrap().clear());
        }
    }
    let expected: Vec<_> = (0..10).map(|message| (NodeId(1), vec![message].into())).collect();
    for taken in &taken[1..] {
        while taken.lock().unwrap().len() < expected.len() {
            come.notified().await;
        }
        assert_eq!(*taken.lock().unwrap(), expected);
    }
    assert!(taken[0].lock().unwrap().is_empty(), "a node does not receive its own broadcasts");
}

#[tokio::test(start_paused = true)]
async fn hurried_peers_learn_of_commits_immediately() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    let learned = async || {
        let began = Instant::now();
        for _ in 0..10 {
            cluster.group(leader).propose(text("news")).await.unwrap();
            let at_least = cluster.group(leader).status().await.applied;
            for node in &others {
                cluster.group(*node).query(Read::Stale { at_least }, Bytes::new()).await.unwrap();
            }
        }
        began.elapsed()
    };
    let usual = learned().await;
    cluster.group(leader).notify_promptly(others.iter().copied().map(NodeId).collect());
    let prompt = learned().await;
    assert!(prompt < usual / 10, "{prompt:?}, compared with {usual:?} without hurrying");
}

//! A node's announcement reaches its peers and lasts as long as the node's incarnation.

use std::time::Duration;

use paxos::{
    peers::Announcement,
    service::{Handle, IdempotencyKey, Machine, Origin, Replica},
};
use tokio::time::sleep;

use crate::{
    cluster::{Cluster, GROUP, members},
    poison::Words,
};

/// The announcement of each peer, as seen by node 1.
fn announced(cluster: &Cluster) -> Vec<Option<String>> {
    let peers = cluster.nodes[&1].peers().into_iter();
    let text = |metadata: bytes::Bytes| String::from_utf8_lossy(&metadata).into_owned();
    peers.map(|peer| peer.announced.map(text)).collect()
}

#[tokio::test(start_paused = true)]
async fn peers_know_a_nodes_announcement_until_it_stops() {
    let mut cluster = Cluster::start().await;
    cluster.nodes[&2].announce("level 2").unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(announced(&cluster), [Some("level 2".into()), Some(String::new())]);
    let peer = &cluster.nodes[&1].peers()[0];
    assert!(peer.wall_clock.unwrap() > Duration::from_hours(24 * 365 * 50), "{:?}", peer.wall_clock);

    cluster.nodes[&2].announce("low on space").unwrap();
    sleep(Duration::from_millis(200)).await;
    assert_eq!(announced(&cluster)[0].as_deref(), Some("low on space"));
    let refused = cluster.nodes[&2].announce(vec![0; Announcement::MAX_METADATA_BYTES + 1]).unwrap_err();
    assert!(refused.to_string().contains("keep it below"), "{refused}");

    cluster.crash(2).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(announced(&cluster)[0], None, "the node is down");
    cluster.start_node(2).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(
        announced(&cluster)[0].as_deref(),
        Some(""),
        "the new incarnation has not announced anything yet"
    );
}

async fn restart_as_service(cluster: &mut Cluster, id: u64) -> Handle<Words> {
    cluster.crash(id).await;
    let node = cluster.spawn_node(id).await.unwrap();
    let origin = Origin::Members(members(1..=3));
    let replica = Replica::start(&node, GROUP, origin, Machine::new(Words::default())).await.unwrap();
    cluster.nodes.insert(id, node);
    replica.handle()
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_waits_for_its_peers_releases_before_it_admits_an_idempotency_key() {
    let mut cluster = Cluster::start().await;
    for node in 1..=3 {
        restart_as_service(&mut cluster, node).await;
    }
    // The announcement of release 0.2.4.
    cluster.nodes[&3].announce(&b"PSVC\x01\0\0\0"[..]).unwrap();
    sleep(Duration::from_secs(5)).await;
    let call = |words: Handle<Words>| words.call_with_key(IdempotencyKey::new("key").unwrap(), &"a".into());

    cluster.network.cut_off(3);
    let early = tokio::spawn(call(restart_as_service(&mut cluster, 2).await));
    sleep(Duration::from_millis(700)).await;
    cluster.network.reconnect(3);
    let error = early.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("upgrade node 3"), "{error}");

    cluster.crash(3).await;
    assert_eq!(call(restart_as_service(&mut cluster, 2).await).await.unwrap(), 1);
}

//! A node's announcement reaches its peers and lasts as long as the node's incarnation.

use std::time::Duration;

use paxos::{
    peers::Announcement,
    service::{Error, Handle, IdempotencyKey, Machine, Origin, Replica},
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

async fn call_with_key(words: Handle<Words>) -> Result<usize, Error> {
    words.call_with_key(IdempotencyKey::new("key").unwrap(), &"a".into()).await
}

#[tokio::test(start_paused = true)]
async fn an_idempotency_key_needs_only_a_majority() {
    let mut cluster = Cluster::start().await;
    let words = restart_as_service(&mut cluster, 1).await;
    for node in [2, 3] {
        restart_as_service(&mut cluster, node).await;
    }
    sleep(Duration::from_secs(5)).await;
    cluster.crash(3).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(call_with_key(words).await.unwrap(), 1);
    assert_eq!(call_with_key(restart_as_service(&mut cluster, 2).await).await.unwrap(), 1);
}

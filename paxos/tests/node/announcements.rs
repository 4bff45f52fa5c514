//! What nodes say of themselves reaches their peers, for as long as it is true.

use std::time::Duration;

use paxos::core::peers::Announcement;
use tokio::time::sleep;

use crate::cluster::Cluster;

/// What node 1 knows each peer to have announced.
fn announced(cluster: &Cluster) -> Vec<Option<String>> {
    let peers = cluster.nodes[&1].peers().into_iter();
    let text = |facts: bytes::Bytes| String::from_utf8_lossy(&facts).into_owned();
    peers.map(|peer| peer.announced.map(text)).collect()
}

#[tokio::test(start_paused = true)]
async fn peers_know_what_a_node_says_of_itself_until_it_ends() {
    let mut cluster = Cluster::start().await;
    cluster.nodes[&2].announce("level 2").unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(announced(&cluster), [Some("level 2".into()), Some(String::new())]);
    let peer = &cluster.nodes[&1].peers()[0];
    assert!(peer.wall_clock.unwrap() > Duration::from_hours(24 * 365 * 50), "{:?}", peer.wall_clock);

    cluster.nodes[&2].announce("short of room").unwrap();
    sleep(Duration::from_millis(200)).await;
    assert_eq!(announced(&cluster)[0].as_deref(), Some("short of room"));
    let refused = cluster.nodes[&2].announce(vec![0; Announcement::MAX_FACTS_BYTES + 1]).unwrap_err();
    assert!(refused.to_string().contains("keep it below"), "{refused}");

    cluster.crash(2).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(announced(&cluster)[0], None, "nobody is there to say it");
    cluster.start_node(2).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(announced(&cluster)[0].as_deref(), Some(""), "its next life has said nothing yet");
}

//! Each node has a memory limit of its own.

use kvstore_testkit::{Cluster, eventually, http};

use super::sharded::{self, Follower, all_keys, operate};

const LIMIT: u64 = 2 << 20;

fn used(cluster: &Cluster, node: usize) -> u64 {
    let metrics = http::metrics(cluster.http[node - 1]).unwrap();
    metrics
        .lines()
        .find_map(|line| line.strip_prefix("kvstore_memory_charged_bytes "))
        .unwrap()
        .parse()
        .unwrap()
}

#[test]
fn the_cluster_holds_more_than_one_node_and_evicts_or_rejects_at_each_nodes_limit() {
    let cluster = sharded::start(&["--max-memory", "2mb"]);
    let mut client = Follower::new(&cluster, 1);
    let value = "v".repeat(8_000);
    let mut write = |key: usize| client.say(&format!("SET key-{key} {value}"));
    let stored = (0..600).filter(|key| write(*key) == "+OK").count();
    assert!(stored * value.len() > LIMIT as usize && stored < 600, "{stored} keys were accepted");
    assert_eq!(all_keys(&cluster, &[1]).len(), stored);

    // No node has space for the replicas of another, so nothing moves, and nothing is evicted for it.
    let error = operate(&cluster, 1, "member drain 5 --wait --within 8s").unwrap_err();
    assert!(error.contains("the drain continues"), "{error}");
    operate(&cluster, 1, "member drain 5 --cancel").unwrap();
    assert_eq!(all_keys(&cluster, &[1]).len(), stored);

    assert_eq!(Follower::new(&cluster, 2).say("CONFIG SET maxmemory-policy allkeys-lru"), "+OK");
    for key in 600..1_200 {
        assert_eq!(write(key), "+OK");
    }
    eventually("every node is within its limit", || {
        let used: Vec<_> = (1..=5).map(|node| used(&cluster, node)).collect();
        let fullest = used.iter().copied().max().unwrap();
        if (LIMIT / 2..=LIMIT).contains(&fullest) { Ok(()) } else { Err(used) }
    });
}

//! What an operator does to a sharded cluster, and what it says.

use kvstore::engine::Shards;
use kvstore_testkit::{
    Cluster, eventually, http, throughout,
    wire::{Client, command},
};
use paxos::GroupId;

use super::sharded::{self, Follower, GROUPS, assert_filled, connect, fill, flags, operate, settle, voters};
use crate::divergence::alter;

#[track_caller]
fn expect(cluster: &Cluster, node: usize, line: &str, expected: &str) -> String {
    eventually(expected, || {
        let (Ok(text) | Err(text)) = operate(cluster, node, line);
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if words.contains(expected) { Ok(text) } else { Err(text) }
    })
}

fn leads(cluster: &Cluster, node: usize) -> usize {
    let status = eventually("the status", || cluster.status(node));
    status["groups"].as_array().unwrap().iter().filter(|group| group["is_leader"] == true).count()
}

fn wait_until_leader(cluster: &Cluster, node: usize) {
    eventually("the node leads a group", || if leads(cluster, node) > 0 { Ok(()) } else { Err(node) });
}

fn wait_for_masters(client: &mut Client, count: usize) {
    eventually("the number of masters", || {
        let nodes = String::from_utf8(client.ask(command("CLUSTER NODES")).text).unwrap();
        if nodes.matches("master").count() == count { Ok(()) } else { Err(nodes) }
    });
}

fn three_nodes(more: &[&str]) -> Cluster {
    let cluster = Cluster::start(3, &flags(&[&["--sharded"], more].concat()));
    settle(&cluster, &[1, 2, 3]);
    cluster
}

#[test]
fn the_status_is_short_and_a_drained_node_blames_no_other() {
    let mut cluster = three_nodes(&[]);
    cluster.join_node();
    settle(&cluster, &[1, 2, 3, 4]);
    assert!(!cluster.log(4).contains("member promote") && cluster.log(4).contains("learner 4 at 127."));
    let healthy =
        "4 of 4 nodes are up. The weakest of 7 groups: 3 of 3 voters are up, 1 failure is tolerated NODE";
    assert!(expect(&cluster, 4, "status", healthy).lines().count() <= 10);
    assert!(expect(&cluster, 4, "status --wide", "DIGEST").lines().count() > 25);
    expect(&cluster, 1, "member drain 4 --wat", "(see 'kvstore member drain --help')");

    operate(&cluster, 1, "member drain 4 --wait").unwrap();
    eventually("node 4 misses the heartbeats", || {
        let metrics = http::metrics(cluster.http[3]).unwrap();
        let is_heard = |line: &str| line.starts_with("paxos_peer_alive") && line.ends_with(" 1");
        if metrics.lines().any(is_heard) { Err(()) } else { Ok(()) }
    });
    let status = expect(&cluster, 4, "status", "was removed");
    assert!(!status.contains("are down") && !status.contains("start node"), "{status}");
    assert_eq!(http::get(cluster.http[3], "/trafficz").unwrap().status, 503);
}

#[test]
fn a_pinned_group_moves_and_stays() {
    let cluster = sharded::start(&[]);
    fill(&cluster, 50);
    let before = voters(&cluster, 1).unwrap()[&2].clone();
    let mut wanted: Vec<_> = (1..=5).filter(|node| !before.contains(node)).chain([before[0]]).collect();
    wanted.sort_unstable();
    let list = |mark: &str| wanted.iter().map(|node| format!("{node}{mark}")).collect::<Vec<_>>().join(",");
    operate(&cluster, 1, &format!("placement move 2 --to {}", list(""))).unwrap();
    expect(&cluster, 2, "placement show", &format!(" 2 {} ", list("*")));
    settle(&cluster, &[1, 2, 3, 4, 5]);
    assert_eq!(voters(&cluster, 1).unwrap()[&2], wanted);
    assert_filled(&cluster, 1, 50);
    for (line, error) in [
        ("0", "every node"),
        ("9", "group 9 is not"),
        ("2 --to 9", "node 9 is not"),
        ("2 --to 1,2,3,4", "at most 3"),
    ] {
        assert!(
            operate(&cluster, 1, &format!("placement pin {line}")).unwrap_err().contains(error),
            "{line}"
        );
    }
    assert!(!operate(&cluster, 1, "placement unpin 2").unwrap().contains('*'));
}

#[test]
fn a_node_in_maintenance_leads_nothing_and_is_replaced_only_afterwards() {
    let mut cluster = sharded::start(&["--replace-after", "4s"]);
    let before = voters(&cluster, 1).unwrap();
    wait_until_leader(&cluster, 2);
    expect(&cluster, 1, "member maintenance 9", "node 9 is not a member");
    expect(&cluster, 1, "member maintenance 2 --for 1h", "Node 2 leads no group");
    fill(&cluster, 200);
    assert!(cluster.terminate(2).success());
    cluster.start_node(2);
    expect(&cluster, 2, "status", "node 2 is in maintenance for 3");
    assert!(cluster.terminate(2).success());
    throughout(std::time::Duration::from_secs(8), || {
        assert_eq!(eventually("the voters", || voters(&cluster, 1)), before);
    });
    expect(&cluster, 1, "placement show", "node 2 is in maintenance");

    operate(&cluster, 1, "member maintenance 2 --cancel").unwrap();
    settle(&cluster, &[1, 3, 4, 5]);
    assert_filled(&cluster, 1, 200);
}

#[test]
fn a_tenant_that_fills_its_nodes_is_shown_and_left_alone_there() {
    let mut cluster = three_nodes(&["--max-memory", "4mb"]);
    let group_of = |key: &str| Shards::new(GROUPS as u16).group_of(key.as_bytes());
    let mut client = Follower::new(&cluster, 1);
    let value = "v".repeat(50_000);
    let hot = group_of("tenant7");
    assert!(
        hot > 0
            && (0..200).any(|key| client.say(&format!("SET {{tenant7}}{key} {value}")).starts_with("-OOM"))
    );
    let largest = client.say("KV.SLOTS COUNT 1");
    assert!(largest.contains("{tenant7}") && largest.contains(&format!(":{hot}")), "{largest}");

    (0..3).for_each(|_| _ = cluster.join_node());
    eventually("the other groups have left", || {
        let voters = voters(&cluster, 1)?;
        let has_left = |(group, nodes): (&usize, &Vec<usize>)| *group == hot || *nodes == [4, 5, 6];
        if voters.iter().all(has_left) { Ok(()) } else { Err(format!("{voters:?}")) }
    });
    for key in (0..50).map(|key| format!("k{key}")).filter(|key| ![0, hot].contains(&group_of(key))) {
        eventually("a write", || {
            Some(client.say(&format!("SET {key} 1"))).filter(|it| it == "+OK").ok_or(&key)
        });
    }
}

#[test]
fn a_full_cache_replaces_a_lost_node_by_evicting() {
    let more = ["--max-memory", "2mb", "--max-memory-policy", "allkeys-lru", "--replace-after", "4s"];
    let mut cluster = sharded::start(&more);
    let mut client = Follower::new(&cluster, 1);
    let value = "v".repeat(8_000);
    (0..800).for_each(|key| assert_eq!(client.say(&format!("SET key-{key} {value}")), "+OK"));
    cluster.kill(5);
    settle(&cluster, &[1, 2, 3, 4]);
    assert_eq!(Follower::new(&cluster, 1).say("SET after 1"), "+OK");
}

#[test]
fn a_quarantined_replica_is_rebuilt_and_its_data_is_kept() {
    let mut cluster = sharded::start(&["--storage", "wal"]);
    (0..2).for_each(|_| fill(&cluster, 100));
    let node = voters(&cluster, 1).unwrap()[&3][0];
    assert!(cluster.terminate(node).success());
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(alter(&cluster.data_dir(node), node as u64, GroupId(3), &"0".repeat(100)));
    cluster.start_node(node);
    expect(&cluster, node, "status", "was quarantined and rebuilt");
    settle(&cluster, &[1, 2, 3, 4, 5]);
    assert_filled(&cluster, node, 100);
    assert!(cluster.data_dir(node).join("quarantined/kvstore.json").exists());
}

#[test]
fn a_witness_is_refused() {
    let mut cluster = three_nodes(&[]);
    cluster.witnesses.push(4);
    cluster.flags.clear();
    cluster.join_node();
    assert!(!cluster.ends_well(4) && cluster.log(4).contains("cannot have a witness"), "{}", cluster.log(4));
}

#[test]
fn a_scan_of_the_masters_from_before_a_restart_is_complete_or_fails() {
    let mut cluster = three_nodes(&[]);
    fill(&cluster, 100);
    wait_for_masters(&mut connect(&cluster, 1), 3);
    settle(&cluster, &[1, 2, 3]);
    assert!(cluster.terminate(3).success());
    let mut seed = connect(&cluster, 1);
    wait_for_masters(&mut seed, 2);
    cluster.start_node(3);
    wait_for_masters(&mut connect(&cluster, 1), 3);
    settle(&cluster, &[1, 2, 3]);
    assert!(seed.say("SCAN 0").starts_with("-CLUSTERDOWN"));

    let mut keys = std::collections::BTreeSet::new();
    for mut client in [connect(&cluster, 1), connect(&cluster, 2)] {
        let mut cursor = String::from("0");
        loop {
            let page = client.ask(command(&format!("SCAN {cursor}")));
            keys.extend(page.items[1].items.iter().map(|key| key.text.clone()));
            cursor = String::from_utf8(page.items[0].text.clone()).unwrap();
            if cursor == "0" {
                break;
            }
        }
    }
    assert_eq!(keys.len(), 100);
}

#[test]
fn a_script_without_keys_runs_on_every_node_and_in_any_transaction() {
    let cluster = sharded::start(&[]);
    for node in 1..=5 {
        eventually("the script", || {
            Some(connect(&cluster, node).say("EVAL return(7) 0")).filter(|it| it == ":7").ok_or(node)
        });
    }
    let mut client = Follower::new(&cluster, 1);
    assert_eq!(client.say("SET a 1"), "+OK");
    let replies = ["MULTI", "EVAL return(7) 0", "INCR a", "EXEC"].map(|line| client.say(line));
    assert!(replies[3].contains(":7") && replies[3].contains(":2"), "{replies:?}");
    assert!(client.say("ACL CAT keyspace").contains("clusterscan"));
}

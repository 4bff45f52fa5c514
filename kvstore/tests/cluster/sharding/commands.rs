//! The commands that concern groups on other nodes, or that outlast a move.

use kvstore_testkit::{Cluster, eventually, http, wire};

use super::sharded::{
    self, Follower, GROUPS, all_keys, connect, fill, load_function, operate, settle, voters,
};

const NODES: [usize; 5] = [1, 2, 3, 4, 5];

/// Starting a cluster takes longer than all these checks.
#[test]
fn every_command_works_although_no_node_has_all_groups() {
    let mut cluster = sharded::start(&[]);
    fill(&cluster, 100);
    keys_are_counted_and_scanned_once(&cluster);
    scripts_and_functions_reach_all_groups(&cluster);
    messages_and_notifications_arrive_once(&cluster);
    the_change_stream_covers_all_groups(&cluster);
    assert_eq!(connect(&cluster, 2).say("FLUSHALL"), "+OK");
    assert!(all_keys(&cluster, &NODES).is_empty());
    let drained = blocked_and_tracking_clients_learn_of_a_move(&cluster);
    cluster.kill(drained);
    a_group_without_a_majority_is_reported(&mut cluster, drained);
}

fn keys_are_counted_and_scanned_once(cluster: &Cluster) {
    let mut expected: Vec<_> = (0..100).map(|key| format!("key-{key}")).collect();
    expected.sort();
    assert_eq!(all_keys(cluster, &NODES), expected);
    eventually("the masters' sizes add up", || {
        let masters = NODES.into_iter().filter(|node| connect(cluster, *node).say("ROLE").contains("master"));
        let sizes: Vec<_> =
            masters.map(|node| connect(cluster, node).ask(wire::command("DBSIZE")).number()).collect();
        if sizes.iter().flatten().sum::<i64>() == 100 { Ok(()) } else { Err(sizes) }
    });
    for node in NODES {
        // A handover may still balance the leaders, during which a group has none.
        eventually("every slot has a leader", || {
            let info = connect(cluster, node).ask(wire::command("CLUSTER INFO")).text;
            let is_ok = info.starts_with(b"cluster_state:ok\r\ncluster_slots_assigned:16384");
            is_ok.then_some(()).ok_or_else(|| info.escape_ascii().to_string())
        });
        assert!(http::metrics(cluster.http[node - 1]).unwrap().contains("\nkvstore_sharded 1\n"));
    }
}

fn scripts_and_functions_reach_all_groups(cluster: &Cluster) {
    let mut client = Follower::new(cluster, 3);
    load_function(&mut client);
    let sha = String::from_utf8(client.ask(&wire::command("SCRIPT LOAD return(#KEYS[1])")).text).unwrap();
    assert_eq!(connect(cluster, 4).say(&format!("SCRIPT EXISTS {sha} {:040}", 0)), "*2 (:1) (:0)");
    for key in 10..50 {
        assert_eq!(client.say(&format!("FCALL size 1 key-{key}")), ":700");
        assert_eq!(client.say(&format!("EVALSHA {sha} 1 key-{key}")), ":6");
    }
}

fn messages_and_notifications_arrive_once(cluster: &Cluster) {
    let mut client = Follower::new(cluster, 1);
    assert_eq!(client.say("CONFIG SET notify-keyspace-events E$"), "+OK");
    let mut subscribers = NODES.map(|node| connect(cluster, node));
    for subscriber in &mut subscribers {
        subscriber.say("SUBSCRIBE news");
    }
    // Every node must have heard of the others' subscribers, or of none.
    for key in 0..20 {
        client.say(&format!("EVAL return(redis.call('PUBLISH','news',KEYS[1])) 1 key-{key}"));
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.message(), format!("key-{key}").as_bytes());
        }
    }
    for subscriber in &mut subscribers {
        assert!(subscriber.say("SUBSCRIBE __keyevent@0__:append").contains("subscribe"));
    }
    for key in 0..20 {
        client.say(&format!("APPEND note-{key} x"));
        assert_eq!(subscribers[client.node(cluster) - 1].message(), format!("note-{key}").as_bytes());
    }
    for subscriber in &mut subscribers {
        assert!(subscriber.say("PING").contains("pong"), "a notification arrived twice");
    }
}

fn the_change_stream_covers_all_groups(cluster: &Cluster) {
    let mut client = Follower::new(cluster, 5);
    assert_eq!(client.say("CONFIG SET change-stream-keys *"), "+OK");
    let streams = client.ask(&wire::command("KV.CHANGES")).items;
    fill(cluster, 40);
    let length =
        |stream: &wire::Reply| client.ask(&vec![b"XLEN".to_vec(), stream.items[0].text.clone()]).number();
    assert_eq!((streams.len(), streams.iter().filter_map(length).sum()), (GROUPS, 40));
    assert_eq!(client.say("CONFIG RESET change-stream-keys"), "+OK");
}

/// Returns the node that was drained.
fn blocked_and_tracking_clients_learn_of_a_move(cluster: &Cluster) -> usize {
    let mut client = Follower::new(cluster, 1);
    client.say("SET {queue}cached 1");
    let node = client.node(cluster);
    let mut blocked = connect(cluster, node);
    let mut tracking = connect(cluster, node);
    blocked.send(&[wire::command("BLPOP {queue} 0")]);
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET {queue}cached"] {
        assert!(!tracking.ask(wire::command(line)).is_error());
    }
    operate(cluster, node, &format!("member drain {node}")).unwrap();
    assert!(blocked.reply().to_string().starts_with("-MOVED"));
    operate(cluster, node % 5 + 1, "placement pause").unwrap();
    operate(cluster, node % 5 + 1, "placement resume").unwrap();
    assert!(tracking.reply().to_string().contains("invalidate"));
    operate(cluster, node % 5 + 1, &format!("member drain {node} --wait")).unwrap();
    settle(cluster, &NODES.into_iter().filter(|other| *other != node).collect::<Vec<_>>());
    node
}

fn a_group_without_a_majority_is_reported(cluster: &mut Cluster, drained: usize) {
    let voters = voters(cluster, drained % 5 + 1).unwrap().remove(&1).unwrap();
    let outsider = NODES.into_iter().find(|node| *node != drained && !voters.contains(node)).unwrap();
    voters.iter().for_each(|node| cluster.kill(*node));
    eventually("the alarm", || {
        let status = operate(cluster, outsider, "status").unwrap_err();
        if status.contains("group 1 has no majority") { Ok(()) } else { Err(status) }
    });
    let file = cluster.directory.path().join("partial");
    operate(cluster, outsider, &format!("backup save {} --timeout 2s", file.display())).unwrap_err();
    assert!(!file.exists());
}

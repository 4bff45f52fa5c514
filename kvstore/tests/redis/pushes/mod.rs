//! Push messages: Pub/Sub, keyspace notifications, `MONITOR` and cache invalidations. They reach clients on
//! all nodes, in the same format as in Redis.

mod events;
mod messages;
mod monitor;
mod tracking;

use kvstore_testkit::{
    Cluster, RedisServer, eventually, http,
    wire::{Client, command},
};

/// Starts three nodes with a subscriber to `news` on each, and waits until all nodes are connected to each
/// other.
fn listening(flags: &[&str]) -> (Cluster, Vec<Client>) {
    let cluster = Cluster::start(3, flags);
    let mut listeners: Vec<_> = cluster.resp.iter().map(|port| Client::of_node(*port)).collect();
    for listener in &mut listeners {
        listener.say("SUBSCRIBE news");
    }
    for from in &cluster.resp {
        let mut publisher = Client::of_node(*from);
        // A node drops messages for a peer that it is not connected to yet, and does not count its
        // subscribers.
        eventually("all nodes are connected", || {
            let count = publisher.ask(command("PUBSUB NUMSUB news")).items[1].number();
            if count == Some(3) { Ok(()) } else { Err(count) }
        });
    }
    (cluster, listeners)
}

fn metric(cluster: &Cluster, node: u16, name: &str) -> u64 {
    let at = cluster.resp.iter().position(|port| *port == node).expect("a node");
    let metrics = http::metrics(cluster.http[at]).expect("HTTP is served");
    let line = metrics.lines().find(|line| line.starts_with(&format!("{name} ")));
    let value = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {metrics}"))
}

/// Asserts that both servers reply identically to `lines`, in RESP2 and RESP3.
fn compare(redis: &RedisServer, cluster: &Cluster, lines: &[&str]) {
    for version in ["HELLO 2", "HELLO 3"] {
        let mut theirs = Client::of_redis(redis.connect());
        let mut ours = Client::of_node(cluster.resp[0]);
        for client in [&mut theirs, &mut ours] {
            client.say(version);
            let commands: Vec<_> = lines.iter().map(|line| command(line)).collect();
            client.send(&commands);
            client.send(&[command("RESET")]);
        }
        loop {
            let replies = (theirs.reply(), ours.reply());
            assert_eq!(
                replies.1, replies.0,
                "{version}: we reply {}, Redis replies {}",
                replies.1, replies.0
            );
            if replies.0.line == b"+RESET\r\n" {
                break;
            }
        }
    }
}

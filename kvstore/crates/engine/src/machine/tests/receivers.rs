//! `PUBLISH` in a script counts the subscribers in its log entry.

use crate::{
    ClusterVersion, codec,
    events::{Subscribers, Subscription},
    op,
    testing::{Drive, Replica},
};

fn publish(replica: &mut Replica, subscribers: &Subscribers, command: &str, channel: &str) -> String {
    let script = format!("return redis.call('{command}', '{channel}', 'message')");
    let entry = replica.encode(&op::EVAL, &[script.as_bytes(), b"0"]);
    replica.machine.apply_one(codec::with_subscribers(&entry, 0, subscribers.as_bytes()).unwrap().freeze())
}

#[test]
fn a_script_counts_channels_and_patterns_or_shard_channels() {
    let mut subscribers = Subscribers::default();
    subscribers.add(Subscription::Channel, b"user:7", 1);
    subscribers.add(Subscription::Pattern, b"user:*", 20);
    subscribers.add(Subscription::Pattern, b"*7", 300);
    subscribers.add(Subscription::Shard, b"user:7", 4_000);
    let mut replica = Replica::new();
    for (command, channel, expected) in [
        ("publish", "user:7", ":321\r\n"),
        ("publish", "user:8", ":20\r\n"),
        ("publish", "other", ":0\r\n"),
        ("spublish", "user:7", ":4000\r\n"),
        ("spublish", "user:*", ":0\r\n"),
    ] {
        assert_eq!(publish(&mut replica, &subscribers, command, channel), expected, "{command} {channel}");
    }
}

#[test]
fn without_subscribers_only_the_logs_of_versions_5_to_8_count_one() {
    for (version, expected) in [(4, ":0\r\n"), (5, ":1\r\n"), (8, ":1\r\n"), (9, ":0\r\n")] {
        let mut replica = Replica::at(ClusterVersion(version));
        assert_eq!(publish(&mut replica, &Subscribers::default(), "publish", "news"), expected, "{version}");
    }
}

//! Pub/Sub.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
    time::Duration,
};

use kvstore_testkit::{
    Cluster, HOST, RedisServer, eventually, signal,
    wire::{Client, command},
};

use super::{compare, listening, metric};

#[test]
fn subscribers_at_all_nodes_get_each_message_once_and_in_order() {
    let (cluster, mut listeners) = listening(&["--storage", "memory"]);
    let mut publisher = Client::of_node(cluster.resp[1]);
    let messages: Vec<_> = (0..2_000).map(|number| command(&format!("PUBLISH news {number}"))).collect();
    publisher.send(&messages);
    for _ in &messages {
        assert_eq!(publisher.reply().number(), Some(3));
    }
    for listener in &mut listeners {
        for number in 0..messages.len() {
            assert_eq!(listener.message(), number.to_string().as_bytes());
        }
    }
}

#[test]
fn a_script_counts_the_subscribers_of_all_nodes_and_every_replica_agrees() {
    let (cluster, mut listeners) = listening(&["--storage", "memory"]);
    let mut publisher = Client::of_node(cluster.resp[1]);
    // The channel is in neither the keys nor the arguments.
    let script = "EVAL return(redis.call('INCRBY','receivers',redis.call('PUBLISH','ne'..'ws','hello'))) 0";
    assert_eq!(publisher.say(script), ":3");
    listeners.iter_mut().for_each(|listener| assert_eq!(listener.message(), b"hello"));
    // A transaction counts when it is executed, not when it is queued.
    assert_eq!([publisher.say("MULTI"), publisher.say(script)], ["+OK", "+QUEUED"]);
    listeners[0].say("UNSUBSCRIBE");
    listeners[1].say("UNSUBSCRIBE");
    assert_eq!(publisher.say("EXEC"), "*1 (:4)");
    for port in &cluster.resp {
        assert_eq!(Client::of_node(*port).ask(command("GET receivers")).text, b"4");
    }
}

#[test]
fn among_many_channels_a_script_counts_those_that_it_is_given() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let [mut listener, mut publisher] = [(); 2].map(|()| Client::of_node(cluster.resp[0]));
    let publish = |name: &str, arguments: &str| {
        format!("EVAL return(redis.call('{name}',KEYS[1]or(ARGV[1]),'hello')) {arguments}")
    };
    assert_eq!(publisher.say(&publish("PUBLISH", "0 user:7")), ":0");
    for user in 0..100 {
        listener.say(&format!("SUBSCRIBE user:{user}"));
        listener.say(&format!("SSUBSCRIBE shard:{user}"));
    }
    listener.say("PSUBSCRIBE *:8");
    for (name, arguments, expected) in [
        ("PUBLISH", "0 user:7 user:7", ":1"),
        ("PUBLISH", "1 user:8", ":2"),
        ("PUBLISH", "0 user:100", ":0"),
        ("PUBLISH", "0 shard:7", ":0"),
        ("SPUBLISH", "1 shard:8", ":1"),
        ("SPUBLISH", "0 user:8", ":0"),
    ] {
        assert_eq!(publisher.say(&publish(name, arguments)), expected, "{name} {arguments}");
    }
}

#[test]
#[ignore = "slow"]
fn a_burst_that_exceeds_the_queue_between_nodes_arrives_whole() {
    // The subscribers may read slowly, and a busy node must not count as failed.
    let (cluster, listeners) = listening(&["--storage", "memory", "--election-timeout", "3s"]);
    let mut publisher = Client::of_node(cluster.resp[0]);
    let text = |number: usize| format!("{number}{}", "x".repeat(1 << 20));
    let messages: Vec<_> = (0..30).map(|number| command(&format!("PUBLISH news {}", text(number)))).collect();
    publisher.send(&messages);
    assert!(messages.iter().all(|_| publisher.reply().number().is_some()));
    for mut listener in listeners {
        assert!((0..messages.len()).all(|number| listener.message() == text(number).as_bytes()));
    }
    assert_eq!(metric(&cluster, cluster.resp[0], "kvstore_messages_unsent_total"), 0);
}

#[test]
#[ignore = "slow"]
fn only_the_subscribers_that_missed_a_message_are_disconnected() {
    let (cluster, _listeners) = listening(&["--storage", "memory"]);
    let stopped = cluster.leader() % 3 + 1;
    let near = cluster.resp[stopped % 3];
    let far = cluster.resp[stopped - 1];
    let [mut publisher, mut other] = [near, far].map(Client::of_node);
    let mut missing = TcpStream::connect((HOST.ip(), far)).expect("a connection");
    missing.set_read_timeout(Some(Duration::from_mins(1))).expect("a timeout");
    missing
        .write_all(b"SUBSCRIBE pages\r\n")
        .and_then(|()| missing.read_exact(&mut [0]))
        .expect("a confirmation");
    other.say("SUBSCRIBE weather");
    signal(cluster.pid(stopped), "-STOP");
    let message = command(&format!("PUBLISH pages {}", "x".repeat(1 << 20)));
    while metric(&cluster, near, "kvstore_messages_unsent_total") == 0 {
        publisher.ask(message.clone());
    }
    signal(cluster.pid(stopped), "-CONT");
    io::copy(&mut missing, &mut io::sink()).expect("the node closes the connection");
    assert!(cluster.log(stopped).contains("may have missed messages"), "{}", cluster.log(stopped));
    publisher.say("PUBLISH weather fine");
    assert_eq!(other.message(), b"fine");
}

#[test]
#[ignore = "slow"]
fn a_subscriber_can_read_a_write_that_preceded_the_message() {
    let (cluster, listeners) = listening(&["--storage", "memory"]);
    let mut writer = Client::of_node(cluster.resp[0]);
    for (mut listener, port) in listeners.into_iter().zip(&cluster.resp) {
        let mut reader = Client::of_node(*port);
        for number in 0..50 {
            writer.say(&format!("SET key {number}"));
            writer.say("PUBLISH news changed");
            assert_eq!(listener.message(), b"changed");
            assert_eq!(reader.ask(command("GET key")).text, number.to_string().as_bytes());
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_slow_subscriber_is_disconnected_without_delaying_others() {
    let (cluster, mut listeners) = listening(&["--storage", "memory"]);
    let mut stopped = Client::of_node(cluster.resp[2]);
    stopped.say("SUBSCRIBE news");
    let mut publisher = Client::of_node(cluster.resp[0]);
    let text = "x".repeat(1 << 20);
    let message = command(&format!("PUBLISH news {text}"));
    // Send more than the subscriber's output buffer and the socket buffers can hold.
    for _ in 0..60 {
        publisher.ask(message.clone());
        for listener in &mut listeners {
            assert_eq!(listener.message().len(), text.len());
        }
    }
    let mut operator = Client::of_node(cluster.resp[2]);
    eventually("the slow subscriber is disconnected", || {
        let left = operator.ask(command("CLIENT LIST TYPE PUBSUB"));
        let left = String::from_utf8_lossy(&left.text).lines().count();
        if left == 3 { Ok(()) } else { Err(left) }
    });
    assert_eq!(metric(&cluster, cluster.resp[2], "kvstore_slow_subscribers_total"), 1);
}

#[test]
fn a_blocked_client_still_receives_messages() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut waiting = Client::of_node(cluster.resp[0]);
    let mut other = Client::of_node(cluster.resp[0]);
    waiting.say("HELLO 3");
    waiting.say("SUBSCRIBE news");
    waiting.send(&[command("BLPOP list 0")]);
    for message in ["one", "two"] {
        eventually("the message has a subscriber", || {
            let heard = other.say(&format!("PUBLISH news {message}"));
            if heard == ":1" { Ok(()) } else { Err(heard) }
        });
        assert_eq!(waiting.message(), message.as_bytes());
    }
    other.say("RPUSH list element");
    assert_eq!(waiting.message(), b"element");
}

#[test]
#[ignore = "needs tools"]
fn pubsub_replies_match_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let scripts: &[&[&str]] = &[
        &["SUBSCRIBE", "SUBSCRIBE a b a", "PING", "PING x", "GET k", "CONFIG GET x"],
        &[
            "UNSUBSCRIBE",
            "UNSUBSCRIBE a b",
            "PUNSUBSCRIBE",
            "SUNSUBSCRIBE",
            "SUBSCRIBE a",
            "UNSUBSCRIBE",
            "GET k",
        ],
        &[
            "PSUBSCRIBE a* b?",
            "SUBSCRIBE x",
            "SSUBSCRIBE s",
            "PUNSUBSCRIBE a*",
            "SUNSUBSCRIBE s t",
            "UNSUBSCRIBE x",
        ],
        &["PUBLISH a", "PUBLISH a b c", "PUBLISH nobody x", "SPUBLISH nobody x"],
        &[
            "PUBSUB",
            "PUBSUB NUMPAT",
            "PUBSUB NUMPAT x",
            "PUBSUB CHANNELS",
            "PUBSUB CHANNELS a b",
            "PUBSUB NOPE",
        ],
        &[
            "PUBSUB NUMSUB",
            "PUBSUB NUMSUB a b",
            "PUBSUB SHARDNUMSUB a",
            "PUBSUB SHARDCHANNELS",
            "PUBSUB HELP x",
        ],
        &["MULTI", "SUBSCRIBE a", "PING", "UNSUBSCRIBE a", "PUBLISH a x", "EXEC", "PING"],
        &["MULTI", "SUBSCRIBE a", "EXEC", "EXEC", "MULTI", "RESET", "PING"],
        &["CLIENT REPLY OFF", "SUBSCRIBE a", "PING", "UNSUBSCRIBE a", "CLIENT REPLY ON"],
        &["CONFIG SET notify-keyspace-events KEq", "CONFIG SET notify-keyspace-events g$K"],
        &["CONFIG GET notify-keyspace-events", "CONFIG SET notify-keyspace-events KEA"],
        &["CONFIG GET notify-keyspace-events"],
    ];
    for lines in scripts {
        compare(&redis, &cluster, lines);
    }
}

#[test]
fn channel_permissions_are_enforced() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut root = Client::of_node(cluster.resp[0]);
    for rules in ["app on >pw ~* +@all &app:*", "mute on >pw ~* +@all"] {
        assert_eq!(root.say(&format!("ACL SETUSER {rules}")), "+OK");
    }
    let mut app = Client::of_node(cluster.resp[0]);
    assert_eq!(app.say("AUTH app pw"), "+OK");
    let refused = "-NOPERM No permissions to access a channel";
    for (line, expected) in [
        ("PUBLISH app:1 x", ":0"),
        ("PUBLISH other x", refused),
        ("SPUBLISH other x", refused),
        ("SUBSCRIBE app:1 other", refused),
        ("PSUBSCRIBE *", refused),
        ("PSUBSCRIBE app:1*", refused),
        ("SSUBSCRIBE other", refused),
        ("EVAL return(redis.call('publish','app:2','x')) 0", ":0"),
    ] {
        assert_eq!(app.say(line), expected, "{line}");
    }
    assert!(
        app.say("EVAL return(redis.call('publish','other','x')) 0")
            .contains("No permissions to access a channel")
    );
    assert!(app.say("PSUBSCRIBE app:*").starts_with("*3"), "the exact pattern is allowed");
    let mut mute = Client::of_node(cluster.resp[0]);
    mute.say("AUTH mute pw");
    assert_eq!((mute.say("SET k 1"), mute.say("PUBLISH app:1 x")), ("+OK".into(), refused.into()));
    // Revoking the permission disconnects the subscriber.
    assert_eq!(root.say("ACL SETUSER app resetchannels"), "+OK");
    eventually("the subscriber is gone", || {
        let left = root.ask(command("CLIENT LIST TYPE PUBSUB")).text.len();
        if left == 0 { Ok(()) } else { Err(left) }
    });
}

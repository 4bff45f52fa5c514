//! Client failover when a node loses leadership, is partitioned or is removed.

use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    net::TcpStream,
};

use kvstore_testkit::{
    Cluster, HOST, TIMEOUT, eventually, run, signal,
    wire::{Client, Reply, command},
};

const NAMES: [&str; 2] = ["mymaster", "shop"];

/// Three nodes that know each other's addresses.
fn start(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(3, &[&["--storage", "memory", "--cluster-id", "shop"], flags].concat());
    for port in &cluster.resp {
        eventually("the addresses are known", || expect(ports(*port, "sentinels").len(), &2));
    }
    cluster
}

fn expect<T: PartialEq>(actual: T, expected: &T) -> Result<(), T> {
    if actual == *expected { Ok(()) } else { Err(actual) }
}

fn text(reply: &Reply) -> String {
    let bytes = if reply.text.is_empty() { &reply.line } else { &reply.text };
    String::from_utf8_lossy(bytes).into_owned()
}

fn ask(port: u16, line: &str) -> Reply {
    Client::of_node(port).ask(command(line))
}

/// The ports that `SENTINEL replicas` or `SENTINEL sentinels` lists.
fn ports(port: u16, subcommand: &str) -> BTreeSet<u16> {
    let port_of = |instance: &Reply| {
        let field = instance.items.chunks(2).find(|field| field[0].text == b"port").unwrap();
        text(&field[1]).parse().unwrap()
    };
    ask(port, &format!("SENTINEL {subcommand} mymaster")).items.iter().map(port_of).collect()
}

fn master(port: u16) -> Option<u16> {
    ask(port, "SENTINEL get-master-addr-by-name mymaster")
        .items
        .get(1)
        .map(|port| text(port).parse().unwrap())
}

fn sentinel_port(cluster: &Cluster, node: usize) -> u16 {
    let log = cluster.log(node);
    let (_, address) = log.split_once(&format!("sentinel=\"{HOST}:")).expect("the log has the Sentinel port");
    address.split('"').next().unwrap().parse().unwrap()
}

fn subscribe_to_all(port: u16) -> Client {
    let mut client = Client::of_node(port);
    client.ask(command("PSUBSCRIBE *"));
    client
}

/// Reads events until all of `expected`, each a channel and a message, have arrived.
fn await_events(subscriber: &mut Client, expected: impl IntoIterator<Item = String>) {
    let mut missing: BTreeSet<String> = expected.into_iter().collect();
    while !missing.is_empty() {
        let push = subscriber.reply();
        missing.remove(&format!("{} {}", text(&push.items[2]), text(&push.items[3])));
    }
}

fn send(port: u16, commands: &str) -> TcpStream {
    let mut stream = TcpStream::connect((HOST.ip(), port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(commands.as_bytes()).unwrap();
    stream
}

fn read_until_closed(mut stream: TcpStream) -> String {
    let mut replies = String::new();
    stream.read_to_string(&mut replies).expect("the node closes the connection");
    replies
}

/// An idle client, a blocked client and a subscriber, each with the complete output that it should receive.
fn waiting_clients(port: u16) -> [(TcpStream, &'static str); 3] {
    let clients = [
        (send(port, "PING\r\n"), "+PONG\r\n"),
        (send(port, "XREAD BLOCK 0 STREAMS events $\r\n"), ""),
        (send(port, "SUBSCRIBE news\r\n"), "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n"),
    ];
    eventually("the clients wait", || {
        let info = text(&ask(port, "INFO clients"));
        let are_waiting = info.contains("blocked_clients:1\r") && info.contains("pubsub_clients:1\r");
        if are_waiting { Ok(()) } else { Err(info) }
    });
    clients
}

/// Asserts that the node serves administrative commands, reports no master, and disconnects application
/// clients.
fn assert_unavailable(port: u16, reason: &str) {
    let mut operator = Client::of_node(port);
    let mut ask = |line: &str| operator.ask(command(line));
    assert_eq!(text(&ask("PING")), "+PONG\r\n");
    assert!(!ask("KV.STATUS").is_error());
    assert_eq!(text(&ask("ROLE").items[0]), "slave");
    let info = text(&ask("INFO replication"));
    assert!(info.contains("role:slave\r") && info.contains("master_link_status:down\r"), "{info}");
    assert!(ask("SENTINEL get-master-addr-by-name mymaster").is_null());
    assert_eq!(text(&ask("SENTINEL masters")), "*0\r\n");
    for line in ["SENTINEL master shop", "SENTINEL replicas shop", "CLUSTER SLOTS", "CLUSTER SHARDS"] {
        let reply = ask(line);
        assert!(reply.is_error() && text(&reply).contains(reason), "{line}: {reply}");
    }
    assert!(!text(&ask("CLUSTER NODES")).contains("master"));
    assert!(text(&ask("CLUSTER INFO")).contains("cluster_state:fail"));

    for line in ["GET key\r\n", "SET key 1\r\n", "BLPOP queue 0\r\n", "PUBLISH news 1\r\n"] {
        let reply = read_until_closed(send(port, line));
        assert!(reply.starts_with("-LOADING") && reply.contains(reason), "{line}: {reply}");
    }
    assert!(read_until_closed(send(port, "SUBSCRIBE news\r\n")).ends_with("news\r\n:1\r\n"));
    for library in ["jedis", "node-redis(app)"] {
        assert_eq!(read_until_closed(send(port, &format!("CLIENT SETINFO LIB-NAME {library}\r\n"))), "");
    }
    assert_eq!(text(&ask("CLIENT SETINFO LIB-NAME redis-py")), "+OK\r\n");
    assert_eq!(text(&ask("PING")), "+PONG\r\n", "the operator is still connected");
}

#[test]
fn every_node_publishes_a_failover_under_both_master_names() {
    let mut cluster = start(&["--quorum-loss-timeout", "0"]);
    let leader = cluster.leader();
    let old = cluster.resp[leader - 1];
    let others: Vec<u16> = cluster.resp.iter().copied().filter(|port| *port != old).collect();
    let mut subscribers: Vec<Client> = others.iter().map(|port| subscribe_to_all(*port)).collect();
    cluster.kill(leader);
    let new = cluster.resp[cluster.leader() - 1];
    for (subscriber, port) in subscribers.iter_mut().zip(others) {
        let events = NAMES.map(|name| {
            [
                format!("+switch-master {name} {HOST} {old} {HOST} {new}"),
                format!("+sdown slave {HOST}:{old} {HOST} {old} @ {name} {HOST} {new}"),
            ]
        });
        await_events(subscriber, events.concat());
        assert_eq!(master(port), Some(new));
    }
}

#[test]
fn the_sentinel_port_acts_as_a_sentinel_and_replicas_report_their_role() {
    let cluster = start(&["--sentinel", &format!("{HOST}:0")]);
    let [own, second, third] = [1, 2, 3].map(|node| sentinel_port(&cluster, node));
    eventually("the Sentinels are listed", || expect(ports(own, "sentinels"), &[second, third].into()));
    let info = text(&ask(own, "INFO"));
    for line in ["redis_mode:sentinel\r", "sentinel_masters:2\r", &format!("tcp_port:{own}\r")] {
        assert!(info.contains(line) && !info.contains("role:"), "{line} in {info}");
    }
    assert_eq!(ask(own, "ROLE").to_string(), r#"*2 ($8 "sentinel") (*2 ($8 "mymaster") ($4 "shop"))"#);
    assert!(ask(own, "HELLO 2").to_string().contains(r#"($4 "mode") ($8 "sentinel") ($7 "modules")"#));
    for line in ["GET key", "MULTI", "KV.STATUS", "CLUSTER SLOTS"] {
        assert!(text(&ask(own, line)).starts_with("-ERR unknown command"), "{line}");
    }

    let mut subscriber = subscribe_to_all(own);
    let leader = cluster.leader();
    let next = leader % 3 + 1;
    let old = cluster.resp[leader - 1];
    let new = cluster.resp[next - 1];
    assert!(!ask(old, &format!("KV.LEADER TRANSFER {next}")).is_error());
    await_events(&mut subscriber, [format!("+switch-master shop {HOST} {old} {HOST} {new}")]);
    eventually("the master reports its role", || expect(text(&ask(new, "ROLE").items[0]), &"master".into()));
    let replicas = ports(own, "replicas");
    assert_eq!(replicas.len(), 2);
    for replica in replicas {
        let expected = format!("role:slave\r\nmaster_host:{HOST}\r\nmaster_port:{new}\r\n");
        eventually("the replica names the master", || {
            let info = text(&ask(replica, "INFO replication"));
            if info.contains(&expected) { Ok(()) } else { Err(info) }
        });
        assert_eq!(text(&ask(replica, "SET key 1")), "+OK\r\n", "a replica still forwards writes");
    }
}

#[test]
fn without_a_sentinel_port_a_follower_is_a_replica_only_to_ioredis() {
    let cluster = start(&[]);
    let mut client = Client::of_node(cluster.resp[cluster.leader() % 3]);
    assert!(text(&client.ask(command("INFO replication"))).contains("role:master\r"));
    client.ask(command("CLIENT SETINFO LIB-NAME ioredis"));
    assert!(text(&client.ask(command("INFO replication"))).contains("role:slave\r"));
}

#[test]
fn a_node_without_a_majority_disconnects_clients_until_the_majority_returns() {
    let cluster = start(&[]);
    let leader = cluster.leader();
    let port = cluster.resp[leader - 1];
    let others = || (1..=3).filter(|node| *node != leader);
    let clients = waiting_clients(port);
    others().for_each(|node| signal(cluster.pid(node), "-STOP"));
    for (client, expected) in clients {
        assert_eq!(read_until_closed(client), expected);
    }
    assert_unavailable(port, "no majority");
    assert!(text(&ask(port, "SENTINEL ckquorum shop")).starts_with("-NOQUORUM 1 of 3"));

    others().for_each(|node| signal(cluster.pid(node), "-CONT"));
    cluster.wait_until_it_reads(leader);
    assert!(ask(port, "GET key").is_null(), "the rejected write was not applied");
    assert_eq!(text(&ask(port, "ROLE").items[0]), "master");
    assert!(master(port).is_some());
}

#[test]
fn a_removed_node_disconnects_clients_without_a_redirect() {
    let cluster = start(&[]);
    let removed = cluster.leader();
    let port = cluster.resp[removed - 1];
    let [idle, (blocked, _), subscriber] = waiting_clients(port);
    let output = run(&["member", "remove", &removed.to_string(), "--endpoints", &format!("{HOST}:{port}")]);
    assert!(output.status.success(), "{output:?}");
    for (client, expected) in [idle, subscriber] {
        assert_eq!(read_until_closed(client), expected);
    }
    // The blocked client may be woken before its connection is closed.
    let reply = read_until_closed(blocked);
    assert!(reply.is_empty() || reply.starts_with("-LOADING"), "{reply}");
    assert_unavailable(port, "removed");
}

#[test]
fn a_node_that_has_left_one_group_serves_the_others_and_does_not_redirect() {
    let cluster = start(&["--groups", "2"]);
    let port = cluster.resp[0];
    let output = run(&["member", "remove", "1", "--group", "1", "--endpoints", &format!("{HOST}:{port}")]);
    assert!(output.status.success(), "{output:?}");
    // The hash slots of `bar` and `foo` are 5061 and 12182.
    eventually("the node knows that it has left", || {
        let reply = text(&ask(port, "GET foo"));
        assert!(!reply.starts_with("-MOVED"), "{reply}");
        if reply.starts_with("-LOADING this node was removed from group 1") { Ok(()) } else { Err(reply) }
    });
    assert_eq!(text(&ask(port, "SET bar 1")), "+OK\r\n");
}

#[test]
fn a_master_that_shuts_down_hands_over_before_it_closes_its_port() {
    let cluster = start(&[]);
    let old = cluster.leader();
    let mut events = subscribe_to_all(cluster.resp[old - 1]);
    signal(cluster.pid(old), "-TERM");
    // Reading fails if the node closes the connection first.
    while text(&events.reply().items[2]) != "+switch-master" {}
}

#[test]
fn a_sentinel_failover_moves_the_master_and_ends_a_pause() {
    let cluster = start(&[]);
    let old = cluster.resp[cluster.leader() - 1];
    assert_eq!(text(&ask(old, "CLIENT PAUSE 3600000 WRITE")), "+OK\r\n");
    eventually("the failover", || expect(text(&ask(old, "SENTINEL FAILOVER mymaster")), &"+OK\r\n".into()));
    assert_ne!(master(old), Some(old));
    for port in &cluster.resp {
        assert_eq!(text(&ask(*port, "SET key value")), "+OK\r\n");
    }
    let alone = Cluster::start(1, &["--storage", "memory"]);
    assert!(text(&ask(alone.resp[0], "SENTINEL FAILOVER mymaster")).starts_with("-NOGOODSLAVE"));
}

#[test]
fn right_after_a_bootstrap_only_a_leader_calls_itself_master() {
    let cluster =
        Cluster::start_without_waiting(3, &["--storage", "memory", "--sentinel", &format!("{HOST}:0")]);
    for node in 1..=3 {
        eventually("the node starts", || cluster.status(node));
    }
    let ballot = |node| cluster.status(node).unwrap()["groups"][0]["ballot"].clone();
    eventually("all addresses are known", || {
        for (node, port) in (1..).zip(&cluster.resp) {
            let before = ballot(node);
            let role = text(&ask(*port, "ROLE").items[0]);
            assert!(
                role != "master" || before["node"] == node || ballot(node) != before,
                "node {node} at {before}"
            );
        }
        expect(cluster.resp.iter().all(|port| ask(*port, "ROLE").items[2].line != b":0\r\n"), &true)
    });
}

#[test]
fn a_sentinel_port_without_a_password_reveals_only_the_topology() {
    let cluster = start(&["--sentinel", &format!("{HOST}:0"), "--sentinel-without-password"]);
    let mut admin = Client::of_node(cluster.resp[0]);
    let sentinel = sentinel_port(&cluster, 1);
    for line in ["CONFIG SET requirepass secret", "AUTH secret"] {
        assert_eq!(text(&admin.ask(command(line))), "+OK\r\n");
    }
    assert!(master(sentinel).is_some() && master(cluster.resp[0]).is_none());
    for line in ["HELLO 3", "PING", "ROLE", "INFO", "CLIENT SETNAME app"] {
        assert!(!ask(sentinel, line).is_error(), "{line}");
    }
    for line in [
        "GET key",
        "CLIENT LIST",
        "CLIENT PAUSE 1",
        "PUBLISH a b",
        "PUBSUB CHANNELS",
        "SENTINEL FAILOVER shop",
    ] {
        assert!(text(&ask(sentinel, line)).starts_with("-NOAUTH"), "{line}");
    }
    let mut events = subscribe_to_all(sentinel);
    admin.ask(command("PUBLISH orders secret"));
    eventually("the failover", || {
        expect(text(&admin.ask(command("SENTINEL FAILOVER shop"))), &"+OK\r\n".into())
    });
    assert!(text(&events.reply().items[2]).starts_with(['+', '-']));

    assert_eq!(text(&admin.ask(command("ACL SETUSER default nopass -@all +sentinel"))), "+OK\r\n");
    assert!(!ask(cluster.resp[0], "SENTINEL MASTERS").is_error());
    assert!(text(&ask(cluster.resp[0], "SENTINEL FAILOVER shop")).starts_with("-NOPERM"));
}

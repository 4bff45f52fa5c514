//! `CONFIG`: values mean what they mean in Redis, and apply to the whole cluster.

use std::io::Read;

use kvstore_testkit::{
    Cluster, HOST, RedisServer, eventually,
    wire::{Client, command},
};

fn get(client: &mut Client, name: &str) -> String {
    let reply = client.ask(command(&format!("CONFIG GET {name}")));
    reply.items.last().map_or_default(|value| String::from_utf8_lossy(&value.text).into_owned())
}

fn wait_for_value(cluster: &Cluster, node: usize, name: &str, expected: &str) {
    cluster.wait_until_it_reads(node);
    let mut client = Client::of_node(cluster.resp[node - 1]);
    eventually(name, || Some(get(&mut client, name)).filter(|value| value != expected).map_or(Ok(()), Err));
}

#[test]
#[ignore = "slow"]
fn a_setting_overrides_the_flags_of_all_nodes_until_it_is_reset() {
    let mut cluster = Cluster::start(3, &["--max-memory", "1gb"]);
    let mut client = Client::of_node(cluster.resp[0]);
    assert_eq!(client.say("CONFIG SET maxmemory 2gb hz 50"), "+OK");
    assert_eq!(get(&mut client, "maxmemory"), "2147483648");
    assert!(client.say("CONFIG SET maxmemory 3gb hz fast").starts_with("-ERR"));
    // Node 2 restarts from a snapshot, and node 3 from its log.
    wait_for_value(&cluster, 2, "hz", "50");
    assert!(!Client::of_node(cluster.resp[1]).ask(command("KV.SNAPSHOT SAVE")).is_error());
    for node in [2, 3] {
        cluster.kill(node);
        cluster.start_node(node);
        wait_for_value(&cluster, node, "maxmemory", "2147483648");
    }
    eventually("the warning is logged", || {
        Some(cluster.log(3))
            .filter(|log| !log.contains("--max-memory 1073741824 is ignored"))
            .map_or(Ok(()), Err)
    });

    assert_eq!(client.say("CONFIG RESET maxmemory"), "+OK");
    for node in 1..=3 {
        wait_for_value(&cluster, node, "maxmemory", "1073741824");
        wait_for_value(&cluster, node, "hz", "50");
    }
}

#[test]
fn before_cluster_version_4_a_setting_applies_to_one_node_until_it_restarts() {
    let mut cluster = Cluster::start(1, &["--hold-level"]);
    let mut client = Client::of_node(cluster.resp[0]);
    eventually("the node has found that the version is held", || {
        Some(client.say("CONFIG SET timeout 77")).filter(|reply| reply != "+OK").map_or(Ok(()), Err)
    });
    assert_eq!(get(&mut client, "timeout"), "77");
    assert!(client.say("CONFIG REWRITE").contains("--hold-level"));
    cluster.kill(1);
    cluster.start_node(1);
    wait_for_value(&cluster, 1, "timeout", "0");
}

#[test]
#[ignore = "needs tools"]
fn values_are_parsed_and_reported_as_in_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut theirs = Client::of_redis(redis.connect());
    let mut ours = Client::of_node(cluster.resp[0]);
    let names = "maxmemory maxmemory-clients slowlog-log-slower-than slowlog-max-len acllog-max-len timeout \
                 tcp-keepalive hash-max-ziplist-entries zset-max-listpack-value list-max-listpack-size \
                 lazyfree-lazy-expire repl-diskless-load active-expire-effort";
    for name in names.split(' ') {
        for value in ["0", "-1", "-2", "5gb", "2000000000", "10%", "101%", "YES", "swapdb", "x"] {
            let set = format!("CONFIG SET {name} {value}");
            let expected = theirs.ask(command(&set));
            assert_eq!(ours.ask(command(&set)).is_error(), expected.is_error(), "{set}: {expected}");
            if !expected.is_error() {
                assert_eq!(get(&mut ours, name), get(&mut theirs, name), "{set}");
            }
        }
    }
    for line in ["CONFIG SET hz 1 hz 2", "CONFIG SET hz 1 hz", "CONFIG SET maxclients 0", "CONFIG SET hz x"] {
        assert_eq!(ours.say(line), theirs.say(line));
    }
}

#[test]
fn zero_means_no_limit_and_timeout_closes_only_idle_clients() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let [mut client, mut subscriber, mut blocked] = [(); 3].map(|()| Client::of_node(cluster.resp[0]));
    let mut set = command("CONFIG SET maxmemory-clients 0 client-output-buffer-limit");
    set.push(b"pubsub 0 0 0".to_vec());
    assert_eq!(client.ask(set).to_string(), "+OK");
    subscriber.say("SUBSCRIBE news");
    // More than the default limit of 32 MiB, while the subscriber does not read.
    let publish = command(&format!("PUBLISH news {}", "x".repeat(1 << 20)));
    (0..48).for_each(|_| assert_eq!(client.ask(publish.clone()).number(), Some(1)));
    (0..48).for_each(|_| assert_eq!(subscriber.message().len(), 1 << 20));

    blocked.send(&[command("BLPOP list 0")]);
    assert_eq!(client.say("CONFIG SET timeout 1"), "+OK");
    let mut idle = std::net::TcpStream::connect((HOST.ip(), cluster.resp[0])).unwrap();
    idle.set_read_timeout(Some(kvstore_testkit::TIMEOUT)).unwrap();
    assert_eq!(idle.read(&mut [0]).unwrap(), 0);
    let mut client = Client::of_node(cluster.resp[0]);
    client.send(&[command("RPUSH list a"), command("PUBLISH news b")]);
    assert_eq!((blocked.message(), subscriber.message()), (b"a".to_vec(), b"b".to_vec()));
}

#[test]
fn a_password_that_is_not_utf_8_is_rejected_rather_than_altered() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut set = command("CONFIG SET requirepass");
    set.push(b"secret\xff".to_vec());
    let reply = Client::of_node(cluster.resp[0]).ask(set).to_string();
    assert!(reply.ends_with("the value must be valid UTF-8"), "{reply}");
    assert_eq!(Client::of_node(cluster.resp[0]).say("PING"), "+PONG");
}

#[test]
fn a_limit_of_one_byte_rejects_the_first_key() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = Client::of_node(cluster.resp[0]);
    client.say("CONFIG SET maxmemory 1");
    for line in ["SET a 1", "EVAL redis.call('SET',KEYS[1],1) 1 a"] {
        assert!(client.say(line).starts_with("-OOM "), "{line}");
    }
    client.say("CONFIG SET maxmemory 0");
    assert_eq!(client.say("SET a 1"), "+OK");
}

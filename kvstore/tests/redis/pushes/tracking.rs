//! Client-side caching with `CLIENT TRACKING`.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

use kvstore_testkit::{
    Cluster, RedisServer, eventually,
    wire::{Client, Reply, command},
};

use super::compare;

/// A client that caches values until they are invalidated.
struct CachingClient {
    client: Client,
    values: BTreeMap<String, String>,
}

impl CachingClient {
    fn connect(port: u16, tracking: &str) -> Self {
        let mut client = Client::of_node(port);
        client.say("HELLO 3");
        assert_eq!(client.say(&format!("CLIENT TRACKING ON{tracking}")), "+OK");
        Self { client, values: BTreeMap::new() }
    }

    /// Sends a command and returns its reply, processing any invalidations that arrive first.
    fn say(&mut self, line: &str) -> Reply {
        self.client.send(&[command(line)]);
        loop {
            let reply = self.client.reply();
            if reply.kind() != b'>' {
                return reply;
            }
            self.invalidate(&reply);
        }
    }

    fn invalidate(&mut self, push: &Reply) {
        assert_eq!(push.items[0].text, b"invalidate", "{push}");
        if push.items[1].is_null() {
            self.values.clear();
        }
        for key in &push.items[1].items {
            self.values.remove(&*String::from_utf8_lossy(&key.text));
        }
    }

    /// Waits for the next invalidation. Returns its keys, or `all`.
    fn next_invalidation(&mut self) -> String {
        let push = self.client.reply();
        self.invalidate(&push);
        let keys = push.items[1].items.iter().map(|key| String::from_utf8_lossy(&key.text).into_owned());
        if push.items[1].is_null() { "all".into() } else { keys.collect::<Vec<_>>().join(" ") }
    }

    /// Waits until `key` is evicted from the cache. Invalidations for earlier writes may arrive first.
    fn wait_until_evicted(&mut self, key: &str) {
        eventually("the key is invalidated", || {
            self.say("PING");
            if self.values.contains_key(key) { Err("the key is still cached") } else { Ok(()) }
        });
    }

    /// Returns the value of `key`, from the cache if possible.
    fn get(&mut self, key: &str) -> String {
        if !self.values.contains_key(key) {
            let value = self.say(&format!("GET {key}"));
            self.values.insert(key.to_owned(), String::from_utf8_lossy(&value.text).into_owned());
        }
        self.values[key].clone()
    }
}

#[test]
#[ignore = "needs tools"]
fn tracking_replies_match_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let scripts: &[&[&str]] = &[
        &[
            "CLIENT GETREDIR",
            "CLIENT TRACKINGINFO",
            "CLIENT TRACKING",
            "CLIENT TRACKING maybe",
            "CLIENT CACHING YES",
        ],
        &[
            "CLIENT TRACKING ON",
            "CLIENT TRACKINGINFO",
            "CLIENT GETREDIR",
            "CLIENT CACHING YES",
            "CLIENT CACHING x",
        ],
        &[
            "CLIENT TRACKING ON OPTIN",
            "CLIENT CACHING NO",
            "CLIENT CACHING YES",
            "CLIENT TRACKINGINFO",
            "PING",
        ],
        &[
            "CLIENT TRACKING ON OPTIN",
            "CLIENT CACHING YES",
            "PING",
            "CLIENT TRACKINGINFO",
            "CLIENT TRACKING ON OPTOUT",
        ],
        &["CLIENT TRACKING ON OPTOUT", "CLIENT CACHING YES", "CLIENT CACHING NO", "CLIENT TRACKINGINFO"],
        &["CLIENT TRACKING ON BCAST PREFIX b PREFIX a NOLOOP", "CLIENT TRACKINGINFO", "CLIENT TRACKING ON"],
        &[
            "CLIENT TRACKING ON BCAST PREFIX a",
            "CLIENT TRACKING ON BCAST PREFIX ab",
            "CLIENT TRACKING ON BCAST",
        ],
        &[
            "CLIENT TRACKING ON BCAST PREFIX a PREFIX ab",
            "CLIENT TRACKING ON BCAST OPTIN",
            "CLIENT TRACKING ON PREFIX a",
        ],
        &["CLIENT TRACKING ON OPTIN OPTOUT", "CLIENT TRACKING ON nope", "CLIENT TRACKING ON PREFIX"],
        &[
            "CLIENT TRACKING ON REDIRECT 999999",
            "CLIENT TRACKING ON REDIRECT x",
            "CLIENT TRACKING OFF OPTIN OPTOUT",
        ],
    ];
    for lines in scripts {
        compare(&redis, &cluster, lines);
    }
}

#[test]
fn a_write_on_one_node_invalidates_caches_on_the_others() {
    let cluster = Cluster::start(3, &["--storage", "memory"]);
    let mut writer = Client::of_node(cluster.resp[0]);
    writer.say("MSET {k}a 1 {k}b 1");
    let mut reader = CachingClient::connect(cluster.resp[1], "");
    assert_eq!((reader.get("{k}a"), reader.get("{k}b")), ("1".into(), "1".into()));
    writer.say("SET {k}a 2");
    reader.wait_until_evicted("{k}a");
    assert_eq!(reader.get("{k}a"), "2");
    reader.say("SET {k}a 3");
    // The client's own writes also invalidate.
    reader.wait_until_evicted("{k}a");
    writer.say("PEXPIRE {k}b 10");
    // Setting the TTL invalidates the key, and so does its expiry.
    while !reader.get("{k}b").is_empty() {
        reader.wait_until_evicted("{k}b");
    }
    let mut prefixed = CachingClient::connect(cluster.resp[2], " BCAST PREFIX app:");
    prefixed.get("app:1");
    writer.say("SET app:1 1");
    prefixed.wait_until_evicted("app:1");
    for client in [&mut reader, &mut prefixed] {
        client.get("app:2");
    }
    writer.say("FLUSHALL");
    reader.wait_until_evicted("app:2");
    prefixed.wait_until_evicted("app:2");
}

#[test]
fn noloop_suppresses_invalidations_for_own_writes() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut writer = Client::of_node(cluster.resp[0]);
    // `NOLOOP` needs cluster version 2, because the first release did not record which client sent a command.
    // `HSET` waits for that version.
    writer.say("HSET hash field 1");
    for tracking in [" NOLOOP", " BCAST NOLOOP"] {
        let mut reader = CachingClient::connect(cluster.resp[0], tracking);
        reader.get("own");
        reader.get("other");
        reader.say("SET own 1");
        writer.say("SET other 1");
        assert_eq!(reader.next_invalidation(), "other");
        writer.say("SET own 2");
        assert_eq!(reader.next_invalidation(), "own");
    }
}

#[test]
fn a_write_gives_one_invalidation_per_prefix() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut reader = CachingClient::connect(cluster.resp[0], " BCAST PREFIX a: PREFIX b:");
    Client::of_node(cluster.resp[0]).say("MSET a:1 x b:1 x c:1 x a:2 x");
    assert_eq!([reader.next_invalidation(), reader.next_invalidation()], ["a:1 a:2", "b:1"]);
}

#[test]
fn keys_beyond_the_limit_of_the_table_are_invalidated() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut reader = CachingClient::connect(cluster.resp[0], "");
    reader.say("MGET a b c d");
    Client::of_node(cluster.resp[0]).say("CONFIG SET tracking-table-max-keys 2");
    assert_eq!([reader.next_invalidation(), reader.next_invalidation()], ["a", "b"]);
    reader.say("GET e");
    assert_eq!(reader.next_invalidation(), "c");
    reader.say("CLIENT TRACKING OFF");
    assert!(String::from_utf8_lossy(&reader.say("INFO stats").text).contains("tracking_total_keys:0"));
}

#[test]
fn keys_read_by_a_transaction_or_script_are_tracked() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut writer = Client::of_node(cluster.resp[0]);
    let mut reader = CachingClient::connect(cluster.resp[0], " OPTIN");
    for lines in [
        &["CLIENT CACHING YES", "MULTI", "GET a", "PING", "EXEC"][..],
        &["CLIENT CACHING YES", "EVAL return(redis.call('get',KEYS[1])) 1 a"],
        &["CLIENT CACHING YES", "EVAL_RO return(redis.call('get',KEYS[1])) 1 a"],
        &["CLIENT CACHING YES", "XREAD BLOCK 1 STREAMS b a 0 0"],
    ] {
        lines.iter().for_each(|line| assert!(!reader.say(line).is_error(), "{line}"));
        reader.say("GET unseen");
        writer.say("SET unseen 1");
        writer.say("SET a 1");
        assert_eq!(reader.next_invalidation(), "a", "{lines:?}");
        writer.say("DEL a");
    }
}

#[test]
fn a_resp2_client_gets_invalidations_through_a_redirect() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let connect = || Client::of_node(cluster.resp[0]);
    let mut listener = connect();
    let mut reader = connect();
    let mut writer = connect();
    let id = listener.say("CLIENT ID").replace(':', "");
    listener.say("SUBSCRIBE __redis__:invalidate");
    assert_eq!(reader.say(&format!("CLIENT TRACKING ON REDIRECT {id}")), "+OK");
    reader.say("GET a");
    writer.say("SET a 1");
    let push = listener.reply();
    assert_eq!(push.line, b"*3\r\n");
    assert_eq!(
        (&push.items[1].text[..], &push.items[2].items[0].text[..]),
        (&b"__redis__:invalidate"[..], &b"a"[..])
    );
    writer.say("FLUSHALL");
    assert!(listener.reply().items[2].is_null());
    listener.say("QUIT");
    reader.say("HELLO 3");
    assert!(reader.say("CLIENT TRACKINGINFO").contains("broken_redirect"));
    reader.say("GET a");
    writer.say("SET a 1");
    assert_eq!(reader.reply().items[0].text, b"tracking-redir-broken");
}

#[test]
#[ignore = "slow"]
fn no_cached_value_stays_stale_across_concurrent_writes_and_a_leader_failure() {
    const KEYS: usize = 20;
    let mut cluster = Cluster::start(3, &["--storage", "memory"]);
    let leader = cluster.leader();
    let others: Vec<u16> =
        (1..=3).filter(|node| *node != leader).map(|node| cluster.resp[node - 1]).collect();
    let is_over = AtomicBool::new(false);
    let mut reader = CachingClient::connect(others[0], "");
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut writer = Client::of_node(others[1]);
            for number in 0.. {
                writer.say(&format!("INCR key:{}", number % KEYS));
                if is_over.load(Relaxed) {
                    return;
                }
            }
        });
        let mut last = [0_u64; KEYS];
        for round in 0..2_000 {
            for (key, last) in last.iter_mut().enumerate() {
                let value = reader.get(&format!("key:{key}")).parse().unwrap_or(*last);
                assert!(value >= *last, "the value went backwards");
                *last = value;
            }
            reader.say("PING");
            if round == 1_000 {
                cluster.kill(leader);
            }
        }
        is_over.store(true, Relaxed);
    });
    let mut checker = Client::of_node(others[1]);
    for key in (0..KEYS).map(|key| format!("key:{key}")) {
        let value = checker.ask(command(&format!("GET {key}"))).text;
        eventually("the cached value is current or evicted", || {
            reader.say("PING");
            let copy = reader.get(&key);
            if copy.as_bytes() == value { Ok(()) } else { Err(copy) }
        });
    }
}

#[test]
fn a_node_without_a_majority_invalidates_all_cached_keys() {
    let mut cluster = Cluster::start(3, &["--storage", "memory"]);
    let mut reader = CachingClient::connect(cluster.resp[0], "");
    reader.get("a");
    cluster.kill(2);
    cluster.kill(3);
    assert_eq!(reader.next_invalidation(), "all");
}

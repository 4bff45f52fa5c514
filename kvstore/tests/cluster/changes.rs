//! The change stream, as `paxos/book/kvstore/changes.md` describes it.

use std::{
    collections::BTreeMap,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Instant,
};

use kvstore_testkit::{
    Cluster, HOST, TIMEOUT, eventually, http, missing, run,
    wire::{Client, command},
};
use redis::{Connection, FromRedisValue, RedisResult, cmd};

const STREAM: &str = "__kvstore__:changes";

type Fields = BTreeMap<String, String>;
type Entries = Vec<(String, Fields)>;

fn try_ask<T: FromRedisValue>(client: &mut Connection, line: &str) -> RedisResult<T> {
    redis::Cmd::new().arg(command(line)).query(client)
}

/// For commands that are idempotent.
fn ask<T: FromRedisValue>(client: &mut Connection, line: &str) -> T {
    eventually(line, || try_ask(client, line))
}

fn error(client: &mut Connection, line: &str) -> String {
    try_ask::<()>(client, line).unwrap_err().to_string()
}

fn recording(nodes: usize, flags: &[&str]) -> (Cluster, Connection) {
    let cluster = Cluster::start(nodes, flags);
    let mut client = cluster.connect(1);
    ask::<()>(&mut client, "CONFIG SET change-stream-keys * change-stream-max-value 20");
    (cluster, client)
}

/// The name and the last ID of each stream.
fn positions(client: &mut Connection) -> Vec<(String, String)> {
    let streams: Vec<(String, String, u16, u16)> = ask(client, "KV.CHANGES");
    streams.into_iter().map(|(name, last, ..)| (name, last)).collect()
}

/// Reads what each stream has after its position, and advances that.
fn poll(client: &mut Connection, positions: &mut [(String, String)]) -> Vec<Fields> {
    let mut changes = Vec::new();
    for (name, position) in positions {
        let reply: Option<Vec<(String, Entries)>> = ask(client, &format!("XREAD STREAMS {name} {position}"));
        for (id, fields) in reply.into_iter().flatten().flat_map(|(_, entries)| entries) {
            *position = id;
            changes.push(fields);
        }
    }
    changes
}

fn refresh(client: &mut Connection, copy: &mut Fields, key: &str) {
    match ask(client, &format!("GET {key}")) {
        Some(value) => copy.insert(key.into(), value),
        None => copy.remove(key),
    };
}

fn scan(client: &mut Connection) -> Fields {
    let mut copy = Fields::new();
    let mut cursor = 0_u64;
    loop {
        let keys: Vec<String>;
        (cursor, keys) = ask(client, &format!("SCAN {cursor}"));
        keys.iter().for_each(|key| refresh(client, &mut copy, key));
        if cursor == 0 {
            return copy;
        }
    }
}

fn apply(client: &mut Connection, copy: &mut Fields, change: &Fields) {
    let key = &change["key"];
    match (change["event"].as_str(), change.get("value")) {
        ("del" | "expired" | "evicted" | "rename_from" | "move_from", _) => _ = copy.remove(key),
        (_, Some(value)) => _ = copy.insert(key.clone(), value.clone()),
        (_, None) => refresh(client, copy, key),
    }
}

/// Moves money between the accounts of one hash tag, so the sum of all accounts stays 0. Sometimes changes a
/// key whose value is too long for the stream.
fn transfer(client: &mut Connection) {
    const SCRIPT: &str = "
        redis.call('INCRBY', KEYS[2], (redis.call('GETDEL', KEYS[1]) or 0) + ARGV[1])
        redis.call('DECRBY', KEYS[3], ARGV[1])
        redis.call('RENAMENX', KEYS[3], KEYS[1])
        if ARGV[1] % 8 == 0 then redis.call('SET', KEYS[4], string.rep(ARGV[1], 21)) end";
    let tag = fastrand::u8(..6);
    let keys =
        ["account", "account", "account", "long"].map(|it| format!("{it}:{{{tag}}}{}", fastrand::u8(..20)));
    eventually("a transfer", || {
        cmd("EVAL").arg(SCRIPT).arg(4).arg(&keys).arg(fastrand::u8(1..)).exec(client)
    });
}

#[test]
fn a_copy_that_is_taken_under_load_and_then_follows_is_consistent() {
    let (cluster, mut client) = recording(3, &["--groups", "3"]);
    (0..60).for_each(|_| transfer(&mut client));
    let is_over = &AtomicBool::new(false);
    let started = Instant::now();
    let (mut copy, mut positions) = thread::scope(|scope| {
        for mut writer in [2, 3].map(|node| cluster.connect(node)) {
            scope.spawn(move || {
                while !is_over.load(Relaxed) && started.elapsed() < TIMEOUT {
                    transfer(&mut writer);
                }
            });
        }
        let mut positions = positions(&mut client);
        let mut copy = scan(&mut client);
        let mut applied = 0;
        for node in 1..=3 {
            let client = &mut cluster.connect(node);
            let changes = poll(client, &mut positions);
            changes.iter().for_each(|change| apply(client, &mut copy, change));
            applied += changes.len();
            let accounts = copy.iter().filter(|(key, _)| key.starts_with("account"));
            assert_eq!(accounts.map(|(_, value)| value.parse::<i64>().unwrap()).sum::<i64>(), 0);
        }
        is_over.store(true, Relaxed);
        assert!(applied > 0);
        (copy, positions)
    });
    poll(&mut client, &mut positions).iter().for_each(|change| apply(&mut client, &mut copy, change));
    assert_eq!(copy, scan(&mut client));
    cluster.wait_for_same_digests();
}

#[test]
fn blocked_readers_in_any_database_wake_for_a_change_and_for_the_end_of_the_stream() {
    let (cluster, mut client) = recording(2, &[]);
    ask::<()>(&mut client, &format!("XGROUP CREATE {STREAM} g $"));
    let mut readers = [(); 2].map(|()| Client::of_node(cluster.resp[1]));
    let reads = [
        format!("XREAD BLOCK 0 STREAMS {STREAM} $"),
        format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {STREAM} >"),
    ];
    for (write, expected) in [
        ("SET k v", ["\"set\""; 2]),
        ("FLUSHALL", ["flushall"; 2]),
        ("CONFIG RESET change-stream-keys", ["-GAP", "-NOGROUP"]),
    ] {
        for (reader, read) in readers.iter_mut().zip(&reads) {
            assert_eq!(reader.say("SELECT 3"), "+OK");
            reader.send(&[command(read)]);
        }
        eventually("both are blocked", || {
            let clients: String = ask(&mut client, "CLIENT LIST");
            if clients.matches("flags=b").count() == 2 { Ok(()) } else { Err(clients) }
        });
        ask::<()>(&mut client, write);
        for (reader, expected) in readers.iter_mut().zip(expected) {
            let reply = reader.reply().to_string();
            assert!(reply.contains(expected), "{write}: {reply}");
        }
    }
    assert!(error(&mut client, "KV.CHANGES").contains("is off"));
}

#[test]
fn a_restored_cluster_records_at_once_and_reports_old_positions_as_gaps() {
    let (old, mut client) = recording(1, &[]);
    ask::<()>(&mut client, "SET before 1");
    let (_, position) = positions(&mut client).remove(0);
    let file = old.directory.path().join("backup").display().to_string();
    assert!(
        run(&["backup", "save", &file, "--endpoints", &format!("{HOST}:{}", old.resp[0])]).status.success()
    );
    for groups in [1, 3] {
        let new = Cluster::start(1, &["--restore", &file, "--groups", &groups.to_string()]);
        let client = &mut new.connect(1);
        (0..20).for_each(|key| ask(client, &format!("SET {key} v")));
        assert!(error(client, &format!("XREAD BLOCK 0 STREAMS {STREAM} {position}")).contains("GAP"));
        let mut starts: Vec<_> = positions(client).into_iter().map(|(name, _)| (name, "0".into())).collect();
        assert_eq!((starts.len(), poll(client, &mut starts).len(), ask(client, "DBSIZE")), (groups, 20, 21));
        ask::<()>(client, "CONFIG RESET change-stream-keys");
        assert!(error(client, "KV.CHANGES").contains("is off"));
    }
}

#[test]
fn only_a_user_who_may_read_all_keys_can_use_the_stream() {
    let (cluster, mut admin) = recording(1, &[]);
    ask::<()>(&mut admin, &format!("ACL SETUSER app on >pw +@all ~app:* ~{STREAM}"));
    let client = &mut cluster.connect(1);
    ask::<()>(client, "AUTH app pw");
    let lines = [
        "XGROUP CREATE @ g 0",
        "XREAD STREAMS @ 0",
        "XAUTOCLAIM @ g c 0 0",
        "DUMP @",
        "EVAL redis.call('XINFO','STREAM','@') 0",
    ];
    let lines = lines.map(|line| line.replace('@', STREAM));
    for line in &lines {
        assert!(error(client, line).contains("No permissions to access a key"), "{line}");
    }
    ask::<()>(&mut admin, "ACL SETUSER app %R~*");
    lines.iter().for_each(|line| try_ask(client, line).unwrap());
}

#[test]
fn the_setting_is_rejected_before_cluster_version_5_and_while_a_key_has_the_name() {
    const ENABLE: &str = "CONFIG SET change-stream-keys *";
    let mut cluster = Cluster::start(1, &["--hold-level"]);
    assert!(error(&mut cluster.connect(1), ENABLE).contains("is not available"));
    cluster.restart_with(1, &[]);
    let client = &mut cluster.connect(1);
    ask::<()>(client, "CONFIG SET change-stream-max-value 1");
    ask::<()>(client, &format!("SET {STREAM} mine"));
    assert!(error(client, ENABLE).contains("exists in database 0"));
    assert_eq!(ask::<(String, String)>(client, "CONFIG GET change-stream-keys").1, "");
}

#[test]
fn a_full_cache_keeps_its_stream_and_reports_every_eviction() {
    let (_cluster, mut client) = recording(1, &["--max-memory", "1mb", "--max-memory-policy", "allkeys-lru"]);
    let mut positions = positions(&mut client);
    let mut copy = Fields::new();
    (0..50).for_each(|key| ask(&mut client, &format!("SET {key} {}", "v".repeat(40_000))));
    eventually("the copy has the remaining keys", || {
        for change in poll(&mut client, &mut positions) {
            copy.insert(change["key"].clone(), change["event"].clone());
        }
        copy.retain(|_, event| event != "evicted");
        let keys = scan(&mut client);
        if keys.len() < 27 && keys.keys().eq(copy.keys()) { Ok(()) } else { Err((keys.len(), copy.len())) }
    });
}

#[test]
fn a_consumer_group_at_0_gets_a_gap_and_its_lag_counts_what_was_trimmed() {
    let (cluster, mut client) = recording(1, &[]);
    ask::<()>(&mut client, "CONFIG SET change-stream-max-memory 64kb");
    for line in ["CREATE $ first 0", "CREATE $ second 0-0 MKSTREAM", "CREATE $ third $", "SETID $ third 0"] {
        ask::<()>(&mut client, &format!("XGROUP {}", line.replacen('$', STREAM, 1)));
    }
    let mut writes = redis::pipe();
    (0..3_000).for_each(|key| _ = writes.set(key, 1));
    writes.exec(&mut client).unwrap();
    let metrics = http::metrics(cluster.http[0]).unwrap();
    let groups: Vec<BTreeMap<String, redis::Value>> = ask(&mut client, &format!("XINFO GROUPS {STREAM}"));
    for (name, group) in ["first", "second", "third"].into_iter().zip(groups) {
        assert_eq!(group["lag"], redis::Value::Int(3_000));
        assert!(metrics.contains(&format!("consumer_lag{{group=\"0\",consumer_group=\"{name}\"}} 3000")));
        assert!(metrics.contains(&format!("consumer_gap{{group=\"0\",consumer_group=\"{name}\"}} 1")));
        assert!(error(&mut client, &format!("XREADGROUP GROUP {name} c STREAMS {STREAM} >")).contains("GAP"));
    }
    ask::<()>(&mut client, &format!("XGROUP CREATE {STREAM} late 0"));
    let read: Vec<(String, Entries)> =
        ask(&mut client, &format!("XREADGROUP GROUP late c STREAMS {STREAM} >"));
    assert_eq!(read[0].1.len(), ask::<usize>(&mut client, &format!("XLEN {STREAM}")));
}

#[test]
fn a_consumer_that_starts_while_the_stream_is_off_creates_no_key() {
    let cluster = Cluster::start(1, &[]);
    let client = &mut cluster.connect(1);
    let create = format!("XGROUP CREATE {STREAM} group $ MKSTREAM");
    ask::<()>(client, "CONFIG SET change-stream-max-value 1");
    for line in [&create, &format!("XADD {STREAM} * init 1")] {
        assert!(error(client, line).contains("the change stream is off"), "{line}");
    }
    assert!(
        redis::pipe()
            .atomic()
            .add_command(redis::Cmd::new().arg(command(&create)).clone())
            .exec(client)
            .is_err()
    );
    ask::<()>(client, "CONFIG SET change-stream-keys *");
    ask::<()>(client, &create);
    assert!(error(client, &create).contains("BUSYGROUP"));
}

/// Follows in a thread, and waits until the copy is complete before and after some changes.
const CHECK_COPY: &str = "
import sys, threading
connect = lambda: getattr(redis, sys.argv[1])(host=sys.argv[2], port=int(sys.argv[3]))
writer, copy, expected = connect(), {}, {}
def change(numbers, value):
    for key in (b'user:%d' % number for number in numbers):
        writer.set(key, value) if value else writer.delete(key)
        store(expected, key, value)
def wait():
    while copy != expected:
        assert follower.is_alive(), 'the consumer has ended'
        time.sleep(0.05)
change(range(60), b'first')
follower = threading.Thread(target=follow, args=(connect(), copy), daemon=True)
follower.start()
wait()
change(range(0, 60, 3), None)
change(range(50, 70), b'longer than the values that are included')
wait()
";

#[test]
fn the_manuals_consumer_copies_and_follows_in_every_mode() {
    let has_redis = |python: &&str| {
        Command::new(python).args(["-c", "import redis"]).output().is_ok_and(|it| it.status.success())
    };
    let Some(python) = ["python3", "/usr/bin/python3"].into_iter().find(has_redis) else {
        return missing("redis-py", "install python3-redis");
    };
    let page = include_str!("../../../paxos/book/kvstore/changes.md");
    let consumer = page.split("```python\n").nth(1).unwrap().split("```").next().unwrap();
    for (mode, clients) in [
        (&[][..], &["Redis"][..]),
        (&["--cluster-mode=yes"], &["Redis", "RedisCluster"]),
        (&["--route=redirect", "--sharded"], &["RedisCluster"]),
    ] {
        let (cluster, mut client) = recording(3, &[&["--groups=6"], mode].concat());
        // The leaders are balanced only over nodes that are equally fast, so place two of them explicitly.
        let endpoint = format!("--endpoints={HOST}:{}", cluster.resp[0]);
        for (node, group) in [("1", "--group=0"), ("2", "--group=1")] {
            eventually("leaders on several nodes", || {
                let output = run(&["leader", "transfer", node, group, &endpoint]);
                output.status.success().then_some(()).ok_or(output)
            });
        }
        for class in clients {
            ask::<()>(&mut client, "FLUSHALL");
            let script = [consumer, CHECK_COPY].concat();
            let arguments = ["-c", &script, class, &HOST.to_string(), &cluster.resp[0].to_string()];
            let output = kvstore_testkit::with_timeout(python).args(arguments).output().unwrap();
            assert!(
                output.status.success(),
                "{mode:?}, {class}: {}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
    }
}

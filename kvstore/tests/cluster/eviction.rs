//! The memory limit and eviction, as clients see it.

use std::{
    fs,
    ops::Range,
    path::PathBuf,
    process::{Command, Stdio},
    thread,
};

use kvstore_testkit::{
    Cluster, HOST, eventually, program, skip,
    wire::{Client, command},
};

const LIMIT: u64 = 1 << 20;

/// About 900 keys of this size fit the limit.
const VALUE_BYTES: usize = 1_000;

fn start(nodes: usize, policy: &str, flags: &[&str]) -> Cluster {
    let flags =
        [&["--storage", "memory", "--max-memory", "1mb", "--max-memory-policy", policy], flags].concat();
    Cluster::start(nodes, &flags)
}

fn connect(cluster: &Cluster, node: usize) -> Client {
    Client::of_node(cluster.resp[node - 1])
}

/// Writes keys in one pipeline, and returns the errors.
fn write(client: &mut Client, prefix: &str, keys: Range<usize>, options: &str) -> Vec<String> {
    let value = "x".repeat(VALUE_BYTES);
    let mut commands: Vec<_> =
        keys.map(|key| command(&format!("SET {prefix}{key} {value}{options}"))).collect();
    // Each change of group costs a commit.
    commands.sort_by_key(|command| kvstore::engine::hash_slot(&command[1]));
    client.send(&commands);
    commands.iter().map(|_| client.reply().to_string()).filter(|reply| reply != "+OK").collect()
}

fn fill(client: &mut Client, prefix: &str, keys: usize, options: &str) {
    for first in (0..keys).step_by(50) {
        assert_eq!(write(client, prefix, first..first + 50, options), [""; 0]);
    }
}

/// Sends `name` for each key, and returns how many of them exist.
fn count(client: &mut Client, name: &str, prefix: &str, keys: usize) -> usize {
    client.send(&(0..keys).map(|key| command(&format!("{name} {prefix}{key}"))).collect::<Vec<_>>());
    (0..keys).filter(|_| client.reply().number().expect("a number") > 0).count()
}

fn info(client: &mut Client, field: &str) -> String {
    let text = String::from_utf8(client.ask(command("INFO")).text).expect("INFO is text");
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.expect("the field exists").to_owned()
}

fn number(client: &mut Client, field: &str) -> u64 {
    info(client, field).parse().expect("a number")
}

fn wait_for_reply(client: &mut Client, line: &str, is_expected: impl Fn(i64) -> bool) {
    eventually(line, || {
        let reply = client.ask(command(line));
        if reply.number().is_some_and(&is_expected) { Ok(()) } else { Err(reply.to_string()) }
    });
}

#[test]
fn every_policy_makes_room_for_writers_on_all_nodes_and_groups() {
    let cluster = start(3, "allkeys-lru", &["--groups", "3"]);
    let mut admin = connect(&cluster, 2);
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random"].into_iter().chain([
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
    ]) {
        assert_eq!(admin.say(&format!("CONFIG SET maxmemory-policy {policy}")), "+OK");
        let before = number(&mut admin, "evicted_keys");
        thread::scope(|scope| {
            for &port in &cluster.resp {
                scope.spawn(move || {
                    fill(&mut Client::of_node(port), &format!("{policy}:{port}:"), 500, " EX 3600");
                });
            }
        });
        eventually("the limit holds", || match number(&mut admin, "used_memory") {
            used if used > LIMIT || number(&mut admin, "evicted_keys") < before + 500 => Err(used),
            _ => Ok(()),
        });
        assert!(number(&mut admin, "used_memory") > LIMIT * 8 / 10, "{policy} has evicted too much");
        assert_eq!(info(&mut admin, "maxmemory_policy"), policy);
    }
    cluster.wait_for_same_digests();
}

/// Pipelines 200 copies of a string of 1 MB, and returns the number that succeed.
fn copy_burst(client: &mut Client) -> usize {
    assert_eq!(client.say("SETRANGE {t}0 999999 x"), ":1000000");
    client.send(&(1..=200).map(|key| command(&format!("COPY {{t}}0 {{t}}{key}"))).collect::<Vec<_>>());
    (0..200).filter(|_| !client.reply().is_error()).count()
}

#[test]
fn a_pipeline_stops_at_the_limit_and_a_restart_without_a_limit_replays_it_alike() {
    let mut cluster = Cluster::start(3, &["--max-memory", "10mb"]);
    assert_eq!(copy_burst(&mut connect(&cluster, 2)), 10);
    cluster.kill(3);
    cluster.flags = ["--max-memory", "0"].map(str::to_owned).to_vec();
    cluster.start_node(3);
    cluster.wait_until_it_reads(3);
    cluster.wait_for_same_digests();
    let mut client = connect(&cluster, 3);
    assert_eq!(client.say("DBSIZE"), ":11");
    assert_eq!(client.say("CONFIG SET maxmemory 0"), "+OK");
    assert_eq!(copy_burst(&mut client), 200);
}

#[test]
fn with_several_groups_a_burst_stays_within_the_limit_and_one_group_can_use_all_of_it() {
    let cluster = Cluster::start(1, &["--storage", "memory", "--groups", "4", "--max-memory", "20mb"]);
    let mut client = connect(&cluster, 1);
    assert!((5..=20).contains(&copy_burst(&mut client)));
    let rejected = (0..30).find(|key| client.ask(command(&format!("COPY {{t}}0 {{t}}more{key}"))).is_error());
    assert_eq!((rejected.is_some(), client.say("DBSIZE")), (true, ":21".to_owned()));
    assert_eq!(client.say("FLUSHALL"), "+OK");
    fill(&mut client, "key", 1_000, "");
}

#[test]
fn a_cache_accepts_a_whole_burst() {
    let cluster = start(3, "allkeys-lru", &["--groups", "2"]);
    let mut client = connect(&cluster, 1);
    client.send(&(0..200).map(|key| command(&format!("SETRANGE {{t}}{key} 999999 x"))).collect::<Vec<_>>());
    (0..200).for_each(|_| assert_eq!(client.reply().to_string(), ":1000000"));
    assert!(number(&mut client, "used_memory") < 20 << 20);
    cluster.wait_for_same_digests();
}

#[test]
fn large_writes_of_many_clients_wait_instead_of_failing() {
    // The wait is limited to the request timeout, which must suffice on a busy machine.
    let cluster = Cluster::start(1, &["--storage", "memory", "--election-timeout", "10s"]);
    let value = vec![b'x'; 1 << 20];
    thread::scope(|scope| {
        for _ in 0..60 {
            scope.spawn(|| {
                let mset = vec![b"MSET".to_vec(), b"a".to_vec(), value.clone(), b"b".to_vec(), value.clone()];
                assert_eq!(Client::of_node(cluster.resp[0]).ask(mset).to_string(), "+OK");
            });
        }
    });
}

#[test]
fn a_volatile_policy_spares_keys_without_a_ttl_and_rejects_writes_when_only_those_are_left() {
    let cluster = start(1, "volatile-lru", &[]);
    let mut client = connect(&cluster, 1);
    fill(&mut client, "permanent", 500, "");
    fill(&mut client, "cached", 1_500, " EX 3600");
    let errors = (500..2_000).find_map(|key| write(&mut client, "permanent", key..key + 1, "").pop());
    let error = errors.expect("memory fills up");
    assert!(error.starts_with("-OOM command not allowed") && error.contains("none is left"), "{error}");
    assert_eq!(
        [count(&mut client, "EXISTS", "permanent", 500), count(&mut client, "EXISTS", "cached", 1_500)],
        [500, 0]
    );
    assert!(client.say("EVAL return(redis.call('set','k',1)) 0").starts_with("-OOM"));
    assert_eq!(client.say("CONFIG SET maxmemory-policy allkeys-random"), "+OK");
    fill(&mut client, "more", 100, "");
}

#[test]
fn keys_that_are_read_on_a_follower_survive_eviction_by_the_next_leader() {
    let mut cluster = start(3, "allkeys-lfu", &[]);
    let leader = cluster.leader();
    let [reader, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    assert_eq!(connect(&cluster, reader).say("CONFIG SET lfu-log-factor 0 lfu-decay-time 0"), "+OK");
    fill(&mut connect(&cluster, leader), "hot", 100, "");
    // A write counts twice on a node that fetches a peer's history at startup, just before it applies the
    // write.
    wait_for_reply(&mut connect(&cluster, other), "OBJECT FREQ hot99", |count| (5..8).contains(&count));
    for name in ["STRLEN", "TOUCH", "STRLEN"] {
        assert_eq!(count(&mut connect(&cluster, reader), name, "hot", 100), 100);
    }
    wait_for_reply(&mut connect(&cluster, other), "OBJECT FREQ hot99", |count| count >= 8);
    cluster.kill(leader);
    cluster.wait_until_it_reads(other);
    let mut client = connect(&cluster, other);
    fill(&mut client, "cold", 3_000, "");
    assert_eq!(count(&mut client, "EXISTS", "hot", 100), 100);
}

#[test]
fn the_access_history_survives_a_rolling_restart_and_ignores_clients_with_no_touch() {
    let mut cluster = Cluster::start(3, &["--max-memory-policy", "allkeys-lfu"]);
    let mut client = connect(&cluster, 1);
    assert_eq!(
        ["CONFIG SET lfu-log-factor 0 lfu-decay-time 0", "SET k 1"].map(|line| client.say(line)),
        ["+OK"; 2]
    );
    (1..=3)
        .for_each(|node| wait_for_reply(&mut connect(&cluster, node), "OBJECT FREQ k", |count| count >= 5));
    let expected = client.ask(command("OBJECT FREQ k")).number().unwrap() + 3;
    for line in ["GET k", "GET k", "CLIENT NO-TOUCH ON", "GET k", "TOUCH k"] {
        assert!(!client.say(line).starts_with('-'), "{line}");
    }
    assert_eq!(client.say("OBJECT FREQ k"), format!(":{expected}"));
    for node in 1..=3 {
        wait_for_reply(&mut connect(&cluster, node), "OBJECT FREQ k", |count| count == expected);
    }
    for node in 1..=3 {
        cluster.terminate(node);
        cluster.start_node(node);
        cluster.wait_until_it_reads(node);
        wait_for_reply(&mut connect(&cluster, node), "OBJECT FREQ k", |count| count == expected);
    }
}

#[test]
fn an_eviction_is_published_invalidates_caches_and_aborts_a_watching_transaction() {
    let cluster = start(3, "volatile-ttl", &["--notify-keyspace-events", "Ee"]);
    let [mut watcher, mut subscriber, mut tracker] = [1, 2, 3].map(|node| connect(&cluster, node));
    assert_eq!(watcher.say("SET victim 1 EX 1000"), "+OK");
    assert_eq!(watcher.say("WATCH victim"), "+OK");
    subscriber.say("SUBSCRIBE __keyevent@0__:evicted");
    ["HELLO 3", "CLIENT TRACKING ON", "GET victim"].iter().for_each(|line| _ = tracker.say(line));
    fill(&mut connect(&cluster, 1), "filler", 1_200, " EX 9000");
    while subscriber.message() != b"victim" {}
    assert!(tracker.reply().to_string().contains("victim"));
    assert_eq!(["MULTI", "SET a 1", "EXEC"].map(|line| watcher.say(line)), ["+OK", "+QUEUED", "*-1"]);
}

#[test]
fn the_lowest_limit_of_any_voter_applies_until_config_set_replaces_them_all() {
    let mut cluster = Cluster::start(3, &["--max-memory", "100mb"]);
    cluster.terminate(3);
    cluster.flags = ["--max-memory", "100kb"].map(str::to_owned).to_vec();
    cluster.start_node(3);
    cluster.wait_until_it_reads(3);
    let mut client = connect(&cluster, 1);
    let mut key = 0;
    eventually("node 1 rejects writes", || {
        key += 20;
        let errors = write(&mut client, "key", key..key + 20, "");
        if errors.iter().any(|error| error.contains("another node is 100.0 kB")) {
            Ok(())
        } else {
            Err(errors)
        }
    });
    assert_eq!(client.say("CONFIG SET maxmemory 50mb"), "+OK");
    fill(&mut client, "more", 50, "");
}

/// A child of this process's cgroup, with a memory limit.
struct Cgroup(PathBuf, &'static str);

impl Cgroup {
    fn create(limit: u64) -> std::io::Result<Self> {
        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        let path = |marker| memberships.lines().find_map(|line| Some(line.split_once(marker)?.1));
        let (parent, file) = match path(":memory:") {
            Some(path) => (format!("/sys/fs/cgroup/memory{path}"), "memory.limit_in_bytes"),
            None => (format!("/sys/fs/cgroup{}", path("::").unwrap_or_default()), "memory.max"),
        };
        let cgroup = Self(format!("{parent}/kvstore-test-{}", std::process::id()).into(), file);
        fs::create_dir(&cgroup.0)?;
        cgroup.resize(limit).map(|()| cgroup)
    }

    fn resize(&self, limit: u64) -> std::io::Result<()> {
        fs::write(self.0.join(self.1), limit.to_string())
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
fn a_node_derives_its_limit_from_its_cgroup_and_survives_more_data_than_that_holds() {
    let cgroup = match Cgroup::create(176 << 20) {
        Ok(cgroup) => cgroup,
        Err(error) => return skip(format_args!("cannot create a cgroup, which needs root: {error}")),
    };
    let mut cluster = Cluster::start(1, &["--max-memory-policy", "allkeys-lru"]);
    cluster.terminate(1);
    let mut node = Command::new("sh")
        .args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@" --exit-with-stdin"#])
        .arg(&cgroup.0)
        .arg(program())
        .args(cluster.arguments(1))
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the node starts");
    cluster.wait_until_it_reads(1);
    let mut client = connect(&cluster, 1);
    assert_eq!(number(&mut client, "maxmemory"), 32 << 20);
    for key in 0..200 {
        let set = vec![b"SET".to_vec(), key.to_string().into_bytes(), vec![b'x'; 1 << 20]];
        assert_eq!(client.ask(set).to_string(), "+OK");
    }
    cgroup.resize(224 << 20).expect("the cgroup grows");
    eventually("the limit follows the cgroup", || match number(&mut client, "maxmemory") {
        limit if limit == 64 << 20 => Ok(()),
        limit => Err(limit),
    });
    drop(node.stdin.take());
    let output = node.wait_with_output().expect("the node stops");
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && log.contains("--max-memory is 32.0 MB, derived from"), "{log}");
}

#[test]
fn the_cache_benchmark_reports_the_hit_rate() {
    let cluster = start(1, "allkeys-lfu", &[]);
    let load = "--keys 3000 --value-size 1000 --warm-up-lookups 6000 --lookups 6000 --clients 4";
    let line = format!("bench cache {load} -o json --endpoints {HOST}:{}", cluster.resp[0]);
    let output = kvstore_testkit::run(&line.split(' ').collect::<Vec<_>>());
    let outcome: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    // The 900 most popular keys get 85% of the lookups.
    assert!((0.7..0.87).contains(&outcome["hit_rate"].as_f64().expect("a number")), "{outcome}");
    assert_eq!(outcome["errors"], 0);
}

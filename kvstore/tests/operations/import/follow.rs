//! `kvstore import --follow` against a real server under write load. `REDIS_SERVER` selects the server.

use std::{
    collections::BTreeSet,
    env, fs,
    io::{BufRead, BufReader, Write},
    net::{Shutdown, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use kvstore_testkit::{Cluster, HOST, eventually, has_tool, program, signal, wait_for_end};

use super::{
    Contents, cluster, cluster_with, contents, contents_of, flush,
    from_redis::{EVERY_TYPE, Redis, has_redis, redis_cluster},
    libraries, output_text, run_commands,
};

/// A running `kvstore import --follow`. Dropping it kills the process.
pub(super) struct Import {
    process: Child,
    log: PathBuf,
}

impl Import {
    fn start(cluster: &Cluster, url: &str) -> Self {
        Self::start_with(cluster, url, &[])
    }

    fn start_with(cluster: &Cluster, url: &str, flags: &[&str]) -> Self {
        let log = cluster.directory.path().join("import.log");
        let file = fs::File::create(&log).expect("a file");
        let args = ["import", "--follow", url, "--endpoints", &endpoints(cluster)];
        let mut command = kvstore_testkit::kvstore(&args);
        command.args(flags).stdout(file.try_clone().expect("a handle")).stderr(file);
        Self { process: command.spawn().expect("the import starts"), log }
    }

    pub(super) fn in_sync(cluster: &Cluster, url: &str) -> Self {
        let import = Self::start(cluster, url);
        import.wait_for("in sync");
        import
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("a log")
    }

    #[track_caller]
    fn wait_for(&self, text: &str) {
        eventually(text, || Some(self.log()).filter(|log| !log.contains(text)).map_or(Ok(()), Err));
    }

    pub(super) fn signal(&self, name: &str) {
        signal(self.process.id(), name);
    }

    #[track_caller]
    pub(super) fn assert_exit(mut self, code: i32, message: &str) {
        self.wait_for(message);
        let status = wait_for_end(&mut self.process);
        let log = self.log();
        assert!(status.code() == Some(code), "{status}: {log}");
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn endpoints(cluster: &Cluster) -> String {
    cluster.resp.iter().map(|port| format!("{HOST}:{port}")).collect::<Vec<_>>().join(",")
}

/// `#` stands for a random number, which is the same within a line. Most of these commands are not
/// idempotent, and Redis rewrites many before it replicates them.
const WORKLOAD: &[&str] = &[
    "INCR counter#; INCRBYFLOAT float# 0.25; APPEND text# x; SETBIT bits# # 1; MSET {#}a 1 {#}b 2",
    "SET short# v PX 50; SET long# v EX 10000; SET rescued# v PX 50; PERSIST rescued#",
    "SET renewed# 0 NX PX 200; INCR renewed#; PEXPIRE renewed# 200",
    "RPUSH {#}list a b c; LPOP {#}list; BLMOVE {#}list {#}moved LEFT RIGHT 1; LTRIM {#}moved -20 -1",
    "SADD {#}set a b c d #; SPOP {#}set; SUNIONSTORE {#}union {#}set {#}union; COPY {#}set {#}copy DB 7 REPLACE",
    "ZINCRBY zset# 1.5 a; ZADD zset# # b; ZPOPMIN zset#; GEOADD geo# 13.5 # place",
    "HINCRBY hash# n 1; HINCRBYFLOAT hash# f 0.5; SET {#}old v; RENAME {#}old {#}new; DEL {#}a long#",
    "XGROUP CREATE stream# g 0 MKSTREAM; XADD stream# * f #; XREADGROUP GROUP g ann COUNT 1 STREAMS stream# >",
    "XGROUP CREATE capped# g 0 MKSTREAM; XADD capped# MAXLEN ~ 2 LIMIT 500 * f v; PUBLISH news #",
    "MULTI; INCR {#}debit; SELECT 3; DECR {#}credit; SELECT 0; EXEC",
    "EVAL return(redis.call('RPUSH',KEYS[1],redis.call('TIME')[2])) 1 scripted#",
    // Older servers reject these.
    "HSET fields# a 1 b 2 c 3; HPEXPIRE fields# 50 FIELDS 2 a b; HPERSIST fields# FIELDS 1 a",
    "HSETEX newer# EX 10000 FIELDS 2 a 1 b 2; HINCRBYFLOAT newer# a 0.5; HGETDEL newer# FIELDS 1 b",
    "MSETEX 2 m# 1 n# 2 EX 10000; SET m# 2 IFEQ 1 KEEPTTL; DELEX n# IFEQ 2; DELIFEQ n# 2",
];

/// A client that runs `WORKLOAD` until it is dropped.
struct Load {
    rounds: Arc<AtomicU64>,
    socket: TcpStream,
}

impl Load {
    fn start(redis: &Redis) -> Self {
        let socket = TcpStream::connect(("127.0.0.1", redis.port)).expect("a connection");
        let mut client = BufReader::new(socket.try_clone().expect("a handle"));
        let rounds = Arc::new(AtomicU64::new(0));
        let counter = rounds.clone();
        thread::spawn(move || {
            while Self::run_round(&mut client).is_some() {
                counter.fetch_add(1, Relaxed);
                thread::sleep(Duration::from_millis(10));
            }
        });
        Self { rounds, socket }
    }

    fn run_round(client: &mut BufReader<TcpStream>) -> Option<()> {
        let lines = WORKLOAD.iter().map(|line| line.replace('#', &fastrand::u8(..8).to_string()));
        let commands = lines.chain(["PING".into()]).collect::<Vec<_>>().join("; ");
        let encode = |command: &str| {
            redis::Cmd::new().arg(command.split(' ').collect::<Vec<_>>()).get_packed_command()
        };
        client.get_mut().write_all(&commands.split("; ").flat_map(encode).collect::<Vec<_>>()).ok()?;
        client.lines().map_while(Result::ok).find(|reply| reply == "+PONG").map(drop)
    }

    fn wait_for_writes(&self) {
        let goal = self.rounds.load(Relaxed) + 20;
        eventually("the client writes", || (self.rounds.load(Relaxed) >= goal).then_some(()).ok_or(()));
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // Unlike a flag, this also ends a thread that waits for a paused server.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

/// Compares the type, value and TTL of every key. Redis 7.0 does not replicate `entries-read`, so that and
/// the `lag` that derives from it are left out.
#[track_caller]
fn assert_same(copy: Contents, original: Contents) {
    let comparable = |contents: Contents| {
        let keys = contents.into_iter().map(|((database, key), (kind, value, expiry))| {
            let value = value.escape_ascii().to_string();
            let value = match value.split_once(" entries-read ") {
                Some((before, after)) => {
                    format!("{before} {}", after.split_once("\\n").expect("a summary").1)
                }
                None => value,
            };
            format!("{database} {} {kind} {expiry} {value}", key.escape_ascii())
        });
        keys.collect::<BTreeSet<_>>()
    };
    let copy = comparable(copy);
    let original = comparable(original);
    assert!(original.len() > 10, "{original:?}");
    let extra: Vec<_> = copy.difference(&original).collect();
    let missing: Vec<_> = original.difference(&copy).collect();
    assert!(copy == original, "only in the copy: {extra:#?}\nonly in the original: {missing:#?}");
}

fn wait_for_expiry(mut client: redis::Connection, key: &str) {
    eventually("the key expires", || match redis::cmd("EXISTS").arg(key).query(&mut client) {
        Ok(false) => Ok(()),
        other => Err(other),
    });
}

const PAGE: &str = include_str!("../../../../paxos/book/kvstore/migrating.md");

/// The `sh` code blocks of a part of the page.
fn commands(text: &str) -> String {
    text.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap_or_default()).collect()
}

#[test]
fn the_migration_guide_works_as_written_under_write_load() {
    if !has_redis() || !has_tool("redis-cli") {
        return;
    }
    let password = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&password, "new-secret").expect("a password");
    let cluster = Cluster::start_without_waiting(3, &["--password-file", &password.path().to_string_lossy()]);
    let administrator = || {
        let mut client = cluster.connect(1);
        eventually("a login", || redis::cmd("AUTH").arg("new-secret").exec(&mut client));
        eventually("a read", || redis::cmd("GET").arg("key").exec(&mut client));
        client
    };
    administrator();
    let redis = Redis::start("user shop on >secret ~shop:* +@all");
    redis.run(EVERY_TYPE);
    let run = |commands: String| {
        let commands = commands
            .replace("10.0.0.9 -p 6379", &format!("127.0.0.1 -p {}", redis.port))
            .replace("10.0.0.9:6379", &format!("127.0.0.1:{}", redis.port))
            .replace("10.0.0.1 -p 7001", &format!("{HOST} -p {}", cluster.resp[0]))
            .replace("10.0.0.1:7001", &endpoints(&cluster))
            .replace("/etc/redis", &redis.directory.path().to_string_lossy());
        assert!(!commands.contains("10.0.0."), "{commands}");
        let programs = Path::new(program()).parent().expect("the program is in a directory");
        let output = Command::new("bash")
            .args([
                "-c",
                &format!("set -euo pipefail; trap 'kill -9 $(jobs -p) 2>&- || true' EXIT\n{commands}"),
            ])
            .env("PATH", format!("{}:{}", programs.display(), env::var("PATH").unwrap_or_default()))
            .current_dir(cluster.directory.path())
            .stdin(Stdio::null())
            .output()
            .expect("bash runs");
        let log = fs::read_to_string(cluster.directory.path().join("import.log")).unwrap_or_default();
        assert!(output.status.success(), "{}\n{log}", output_text(&output));
        log
    };
    let (migration, rollback) = PAGE.split_once("\n## Roll back").expect("a section");
    let (variables, _) = PAGE.split_once("\n## ").expect("a section");

    let load = Load::start(&redis);
    load.wait_for_writes();
    let log = run(commands(migration));
    drop(load);
    assert!(log.contains("the import is complete") && !log.contains("applied 0 changes"), "{log}");
    assert_same(contents_of(administrator(), 16), redis.contents());

    run_commands(&mut cluster.connect(1), "AUTH shop secret; SET shop:open yes");
    run_commands(&mut administrator(), "DEL list; INCR counter");
    run(commands(variables) + &commands(rollback));
    assert_same(redis.contents(), contents_of(administrator(), 16));
}

#[test]
fn no_write_is_lost_or_repeated_when_the_link_drops_and_the_leader_dies() {
    if !has_redis() {
        return;
    }
    let mut cluster = Cluster::start(3, &["--groups", "2"]);
    let redis = Redis::start("repl-diskless-sync no");
    redis.run("SET flushed v; SELECT 4; SET flushed v");
    let import = Import::in_sync(&cluster, &redis.url());
    redis.run("FLUSHALL; SELECT 8; SET swapped v; SWAPDB 8 9");
    let load = Load::start(&redis);
    for _ in 0..2 {
        load.wait_for_writes();
        redis.run("CLIENT KILL TYPE replica");
        let leader = cluster.leader();
        cluster.kill(leader);
        load.wait_for_writes();
        cluster.start_node(leader);
        cluster.wait_until_it_reads(leader);
    }
    import.wait_for("reconnecting");

    import.signal("-INT");
    import.wait_for("waiting for the writes on the source to stop");
    load.wait_for_writes();
    drop(load);
    import.assert_exit(0, "reached offset");
    assert_same(contents(&cluster), redis.contents());
}

#[test]
fn a_ttl_that_runs_out_before_its_extension_arrives_does_not_lose_the_key() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    redis.run(EVERY_TYPE);
    let import = Import::in_sync(&cluster, &redis.url());
    import.signal("-STOP");
    redis.run(
        "MULTI; SET kept 1 PX 100; INCR kept; PERSIST kept; RPUSH extended a; PEXPIRE extended 100;
        PEXPIRE extended 10000000 GT; SET expired 1 PX 100; INCR expired; EXEC",
    );
    wait_for_expiry(redis.connect(), "expired");
    import.signal("-CONT");
    import.signal("-TERM");
    import.assert_exit(0, "the import is complete");
    assert_same(contents(&cluster), redis.contents());

    run_commands(&mut cluster.connect(1), "SET later v PX 1");
    wait_for_expiry(cluster.connect(1), "later");
}

#[test]
fn the_cutover_fails_if_another_import_has_taken_over_the_target() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    redis.run("SET a 1");
    let import = Import::start_with(&cluster, &redis.url(), &["--no-verify"]);
    import.wait_for("in sync");
    flush(&cluster);
    run_commands(&mut cluster.connect(1), "KV.IMPORT BEGIN 7");
    import.signal("-TERM");
    import.assert_exit(1, "this import has ended");
}

#[test]
fn other_writers_are_rejected_and_a_difference_fails_the_cutover() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    // A replica's own writes are in its snapshots, but not in the stream that it passes on.
    redis.run("SET counter 2");
    let replica = redis.replica();
    let import = Import::in_sync(&cluster, &replica.url());
    let refused = redis::cmd("INCRBY").arg("counter").arg(100).exec(&mut cluster.connect(1));
    assert!(refused.as_ref().is_err_and(|error| error.code() == Some("READONLY")), "{refused:?}");
    replica.run("CONFIG SET replica-read-only no; INCR counter");
    import.signal("-TERM");
    import.assert_exit(1, "1 x key with another value, in database 0 (counter)");
    run_commands(&mut cluster.connect(1), "INCR counter");
}

#[test]
fn a_result_that_depends_on_the_server_is_compared_even_with_no_verify() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    let import = Import::start_with(&cluster, &redis.url(), &["--no-verify"]);
    import.wait_for("in sync");
    redis.run("GEOADD {a}1 1 1 a; GEOSEARCHSTORE {a}2 {a}1 FROMLONLAT 1 1 BYRADIUS 9 km COUNT 1 ANY");
    import.signal("-TERM");
    import.assert_exit(0, "compared 2 keys: no differences");
}

#[test]
fn a_replica_is_followed_until_it_has_all_writes_of_its_primary() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    redis.run(EVERY_TYPE);
    let replica = redis.replica();
    let import = Import::in_sync(&cluster, &replica.url());
    redis.run("ACL SETUSER default -psync -sync; CLIENT KILL TYPE replica");
    redis.run("INCR counter; RPUSH late a; SET more v; SET most v");
    import.signal("-TERM");
    import.wait_for("catching up");
    redis.run("ACL SETUSER default +psync");
    import.assert_exit(0, "no differences");
    assert_same(contents(&cluster), redis.contents());
}

#[test]
fn the_cutover_fails_after_a_replica_was_promoted() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    let replica = redis.replica();
    let import = Import::in_sync(&cluster, &redis.url());
    replica.run("REPLICAOF NO ONE; SET order paid");
    import.signal("-TERM");
    import.assert_exit(1, "the source has failed over");
}

#[test]
fn the_cutover_succeeds_only_after_sentinel_has_stopped_monitoring() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    let sentinel = Redis::start(&format!("sentinel monitor app 127.0.0.1 {} 1", redis.port));
    let start = || {
        let import = Import::start(&cluster, &redis.url());
        import.wait_for("warning: Sentinel monitors the source");
        import
    };
    let import = start();
    import.signal("-TERM");
    import.assert_exit(1, "Sentinel still monitors the source");

    let import = start();
    sentinel.run("SENTINEL REMOVE app");
    import.signal("-TERM");
    import.assert_exit(0, "the import is complete");
}

#[test]
fn the_import_does_not_satisfy_wait_and_warns_of_min_replicas() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("min-replicas-to-write 1");
    let import = Import::in_sync(&cluster, &redis.url());
    import.wait_for("min-replicas-to-write");
    let mut client = redis.connect();
    eventually("the import counts", || redis::cmd("SET").arg("a").arg(1).exec(&mut client));
    import.wait_for("1 changes applied");
    assert_eq!(redis::cmd("WAIT").arg(1).arg(500).query(&mut client), Ok(0));
}

#[test]
fn a_cache_that_is_larger_than_the_target_is_followed_without_partial_values() {
    if !has_redis() {
        return;
    }
    let cluster = cluster_with(&["--max-memory", "1mb", "--max-memory-policy", "allkeys-lru"]);
    let redis = Redis::start("");
    let append = |keys| {
        let mut pipeline = redis::pipe();
        (0..keys).for_each(|key: u32| _ = pipeline.append(key, "x".repeat(4_000)));
        pipeline.exec(&mut redis.connect()).expect("the writes succeed");
    };
    append(300);
    let import = Import::in_sync(&cluster, &redis.url());
    append(400);
    import.signal("-TERM");
    import.assert_exit(0, "warning: evicted");
    let copy = contents(&cluster);
    let original = redis.contents();
    assert!(copy.len() > 50 && copy.len() < 300, "{} keys", copy.len());
    assert!(copy.iter().all(|(key, value)| original.get(key) == Some(value)));
}

#[test]
fn function_libraries_are_followed() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    ["kept", "deleted"].iter().for_each(|name| redis.load_library(name));
    let import = Import::in_sync(&cluster, &redis.url());
    redis.load_library("added");
    redis.run("FUNCTION DELETE deleted");
    import.signal("-TERM");
    import.assert_exit(0, "applied 2 changes");
    assert_eq!(libraries(cluster.connect(1)), libraries(redis.connect()));
}

#[test]
fn an_import_that_cannot_be_complete_fails_and_says_why() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("databases 32\nrepl-backlog-size 16kb");
    for (config, message) in
        [("rename-command PSYNC \"\"", "forbids replication"), ("requirepass secret", "requires a password")]
    {
        Import::start(&cluster, &Redis::start(config).url()).assert_exit(1, message);
    }
    let overflow = format!("CLIENT KILL TYPE replica; SET a {0}; SET a {0}; SET a {0}", "x".repeat(100_000));
    for (commands, message) in [
        ("PFADD p a; PFDEBUG TODENSE p", "'PFDEBUG TODENSE' is not a supported command"),
        ("SET a v; RENAME a b", "the keys of 'RENAME a' belong to different groups"),
        ("SELECT 16; SET a v", "'SET a' is for database 16"),
        (&format!("MULTI; {overflow}; EXEC; SET b v"), "'repl-backlog-size' is too small"),
    ] {
        redis.run("FLUSHALL");
        flush(&cluster);
        let import = Import::start(&cluster, &redis.url());
        import.wait_for("the snapshot of");
        redis.run(commands);
        import.assert_exit(1, message);
    }

    flush(&cluster);
    let _load = Load::start(&redis);
    let import = Import::in_sync(&cluster, &redis.url());
    import.signal("-TERM");
    import.wait_for("cutting over");
    import.signal("-TERM");
    import.assert_exit(1, "it was aborted");
    Import::start(&cluster, &redis.url()).assert_exit(1, "the cluster must be empty");
}

#[test]
fn all_shards_of_a_redis_cluster_are_followed_unless_one_is_flushed() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let shards = redis_cluster();
    let import = Import::in_sync(&cluster, &shards[0].url());
    for (shard, key) in shards.iter().zip(["b", "c", "a"]) {
        shard.run(&format!("INCR {key}; INCR {key}; EXPIRE {key} 10000"));
    }
    import.signal("-TERM");
    import.assert_exit(0, "applied 9 changes");
    assert_same(
        contents(&cluster),
        shards.iter().flat_map(|shard| contents_of(shard.connect(), 1)).collect(),
    );

    flush(&cluster);
    let import = Import::in_sync(&cluster, &shards[0].url());
    shards[1].run("FLUSHALL");
    import.assert_exit(1, "this shard was flushed");
}

#[test]
fn the_target_rejects_malformed_batches_and_restricted_users() {
    let cluster = cluster();
    let mut client = cluster.connect(1);
    run_commands(&mut client, "KV.IMPORT BEGIN 7; ACL SETUSER shop on >secret ~shop:* +@all");
    let mut rejects = |command: &str, message: &str| {
        let words: Vec<_> = command.split(' ').collect();
        let reply = format!("{:?}", redis::cmd(words[0]).arg(&words[1..]).exec(&mut client));
        assert!(reply.contains(message), "{command}: {reply}");
    };
    rejects("KV.IMPORT APPLY 7 0 0 4 SET k v", "syntax error");
    rejects("KV.IMPORT APPLY 7 0 0 0", "syntax error");
    rejects("KV.IMPORT APPLY 7 0 0 3 SET k v 0 2 SET k", "is not a supported command");
    rejects("KV.IMPORT APPLY 7 0 0 3 EVAL return 0", "is not a supported command");
    rejects("KV.IMPORT APPLY 8 0 0 3 SET k v", "this import has ended");

    run_commands(&mut client, "AUTH shop secret");
    let denied =
        redis::cmd("KV.IMPORT").arg(&["APPLY", "7", "0", "0", "3", "SET", "k", "v"]).exec(&mut client);
    assert!(denied.is_err_and(|error| error.code() == Some("NOPERM")));
    assert_eq!(contents(&cluster), Contents::new());
}

#[test]
fn the_newest_commands_of_redis_and_valkey_are_followed() {
    let of_redis = "XADD x 1 a 1; XADD x IDMP p one * a 2; XADD x IDMP p one * a 2; XADD x IDMPAUTO p * a 3; \
        XADD x IDMPAUTO p * a 3; XCFGSET x IDMP-MAXSIZE 5; XIDMPRECORD x p two 1; XGROUP CREATE x g 0; \
        XREADGROUP GROUP g c STREAMS x >; XREADGROUP GROUP g d CLAIM 0 STREAMS x >; XNACK x g FATAL IDS 1 1; \
        INCREX a BYFLOAT 1.5 EX 9999; INCREX b UBOUND 5; BITOP DIFF c a b; BITOP ONE d a b; ZADD z 5 m; \
        ZUNIONSTORE u 2 z z AGGREGATE COUNT; DELEX b IFEQ 1; HSETEX h EX 9999 FIELDS 2 a 1 b 2; HGETDEL h FIELDS 1 a";
    let of_valkey = "GEOADD g 1 1 in 9 9 out; GEOSEARCHSTORE s g BYPOLYGON 3 0 0 4 0 0 3; SET a 1; DELIFEQ a 1; \
        HSETEX h NX EX 9999 FIELDS 2 a 1 b 2; HGETEX h PERSIST FIELDS 1 a; HINCRBYFLOAT h b 0.5; MSETEX 1 m 1 EX 9999";
    for (program, commands) in [("redis-server-8", of_redis), ("valkey-server-9", of_valkey)] {
        if !has_tool(program) {
            continue;
        }
        let cluster = Cluster::start(1, &[]);
        let source = Redis::of(program, "");
        let import = Import::in_sync(&cluster, &source.url());
        commands.split("; ").for_each(|command| source.run(command));
        import.signal("-TERM");
        import.assert_exit(0, "no differences");
    }
}

//! Imports from real Redis servers and their files, and compares every key with the source.

use std::{
    env, fs,
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use kvstore_testkit::{Cluster, eventually, free_ports, has_tool};

use super::{
    Contents, assert_exit, cluster, contents, contents_of, flush, kvstore, libraries, output_text,
    run_commands,
};

fn redis_server() -> String {
    env::var("REDIS_SERVER").unwrap_or_else(|_| "redis-server".into())
}

pub(super) fn has_redis() -> bool {
    has_tool(&redis_server())
}

/// A `redis-server` on a TCP port. Dropping it kills the process.
pub(super) struct Redis {
    process: Child,
    pub(super) port: u16,
    pub(super) directory: tempfile::TempDir,
}

impl Redis {
    pub(super) fn start(config: &str) -> Self {
        Self::of(&redis_server(), config)
    }

    pub(super) fn of(program: &str, config: &str) -> Self {
        let port = free_ports(1)[0];
        let directory = tempfile::tempdir().expect("a directory");
        let defaults = format!("bind 127.0.0.1\nport {port}\nsave \"\"\nrepl-diskless-sync-delay 0");
        fs::write(directory.path().join("redis.conf"), format!("{defaults}\n{config}")).expect("a file");
        let mut command = Command::new(program);
        let mode = config.starts_with("sentinel").then_some("--sentinel");
        command.arg("redis.conf").args(mode).current_dir(&directory).stdout(Stdio::null());
        let redis = Self { process: command.spawn().expect("redis-server starts"), port, directory };
        eventually("Redis listens", || TcpStream::connect(("127.0.0.1", port)));
        redis
    }

    /// Starts a replica of this server, and waits until it has loaded the snapshot.
    pub(super) fn replica(&self) -> Self {
        let replica = Self::start(&format!("replicaof 127.0.0.1 {}", self.port));
        replica.wait_for(&["INFO", "replication"], "master_link_status:up");
        replica
    }

    pub(super) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    pub(super) fn connect(&self) -> redis::Connection {
        redis::Client::open(self.url()).and_then(|client| client.get_connection()).expect("a connection")
    }

    pub(super) fn run(&self, commands: &str) {
        run_commands(&mut self.connect(), commands);
    }

    pub(super) fn load_library(&self, name: &str) {
        let source = format!("#!lua name={name}\nredis.register_function('{name}', function() return 1 end)");
        redis::cmd("FUNCTION").arg(&["LOAD", &source]).exec(&mut self.connect()).expect("a library");
    }

    fn wait_for(&self, command: &[&str], wanted: &str) {
        eventually(wanted, || {
            let reply: String = redis::cmd(command[0]).arg(&command[1..]).query(&mut self.connect()).unwrap();
            if reply.contains(wanted) { Ok(()) } else { Err(reply) }
        });
    }

    pub(super) fn contents(&self) -> Contents {
        contents_of(self.connect(), 16)
    }

    /// A copy of the AOF directory, and its base and incremental files.
    fn copy_aof(&self) -> (tempfile::TempDir, PathBuf, PathBuf) {
        let copy = tempfile::tempdir().expect("a directory");
        let mut files = Vec::new();
        for file in fs::read_dir(self.directory.path().join("appendonlydir")).expect("an AOF") {
            let file = file.expect("a file");
            let path = copy.path().join(file.file_name());
            fs::copy(file.path(), &path).expect("a copy");
            files.push(path);
        }
        let find =
            |part| files.iter().find(|file| file.to_string_lossy().contains(part)).expect(part).clone();
        let base = find(".base.");
        let incremental = find(".incr.");
        (copy, base, incremental)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(super) const EVERY_TYPE: &str = "SET string v; SET expiring v EX 10000; SET counter 1; RPUSH list a b c;
    SADD set a b c; ZADD zset 1 a 2.5 b; HSET hash f v n 1; XADD stream 1-1 f v; XADD stream 2-1 f w;
    XGROUP CREATE stream g 0; XREADGROUP GROUP g ann COUNT 1 STREAMS stream >; SELECT 5; SET string other";

/// Changes that depend on `EVERY_TYPE`, including some that Redis rewrites before it logs them.
const CHANGES: &str = "INCR counter; INCRBYFLOAT counter 0.5; APPEND string w; RENAME string renamed;
    PERSIST expiring; EXPIRE list 10000; BLMOVE list moved LEFT RIGHT 0; SPOP set; ZINCRBY zset 2 a;
    HINCRBYFLOAT hash n 0.5; XREADGROUP GROUP g bob STREAMS stream >; XACK stream g 1-1;
    MULTI; SETBIT bits 9 1; COPY zset copy DB 2; EXEC; EVAL return(redis.call('INCR',KEYS[1])) 1 scripted;
    SELECT 9; SET flushed v; FLUSHDB; SWAPDB 5 6";

/// Imports into the emptied cluster, and checks the exit code, the output and every key.
#[track_caller]
fn check(cluster: &Cluster, source: impl AsRef<Path>, code: i32, message: &str, expected: &Contents) {
    flush(cluster);
    let output = kvstore(cluster, &["import", &source.as_ref().to_string_lossy()]);
    let text = output_text(&output);
    assert!(output.status.code() == Some(code) && text.contains(message), "{}: {text}", output.status);
    assert_eq!(&contents(cluster), expected, "{text}");
}

#[test]
fn a_server_is_imported_whether_or_not_it_allows_sync() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    for (config, message) in [
        ("repl-diskless-sync yes", "imported 9 keys"),
        ("repl-diskless-sync no", "imported 9 keys"),
        ("rename-command SYNC \"\"", "read with SCAN and DUMP"),
        ("user default on nopass ~* &* +@all -@dangerous +keys +sort_ro", "read with SCAN and DUMP"),
    ] {
        let redis = Redis::start(config);
        redis.run(EVERY_TYPE);
        redis.load_library("l");
        check(&cluster, redis.url(), 0, message, &redis.contents());
        assert_eq!(libraries(cluster.connect(1)), libraries(redis.connect()));
    }
}

#[test]
fn an_import_fails_if_the_source_has_libraries_but_denies_function_dump() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("user default on nopass ~* &* +@all -sync -psync -function|dump");
    redis.load_library("l");
    check(&cluster, redis.url(), 1, "missing: the function libraries", &Contents::new());
    redis.run("FUNCTION FLUSH");
    check(&cluster, redis.url(), 0, "imported 0 keys", &Contents::new());
}

#[test]
fn an_aof_yields_the_libraries_that_remain_at_its_end() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("appendonly yes\nappendfsync always");
    ["kept", "deleted"].iter().for_each(|name| redis.load_library(name));
    redis.run("BGREWRITEAOF");
    redis.wait_for(&["INFO", "persistence"], "aof_rewrite_in_progress:0\r\naof_rewrite_scheduled:0");
    redis.load_library("added");
    redis.run("FUNCTION DELETE deleted");
    check(&cluster, redis.copy_aof().0.path(), 0, "imported 2 function libraries", &Contents::new());
    assert_eq!(libraries(cluster.connect(1)), libraries(redis.connect()));
}

#[test]
fn a_dry_run_counts_keys_without_writing_them() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    redis.run(EVERY_TYPE);
    let output = kvstore(&cluster, &["import", "--dry-run", &redis.url()]);
    assert!(
        output.status.success() && output_text(&output).contains("would import 9 keys"),
        "{}",
        output_text(&output)
    );
    assert_eq!(contents(&cluster), Contents::new());
}

#[test]
fn a_dry_run_finds_what_the_cluster_cannot_store() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    redis.run("SETRANGE large 3000000 x; SET small v");
    let check = |flags: &[&str], code, message| {
        assert_exit(
            &kvstore(&cluster, &[&["import", "--dry-run", &redis.url()], flags].concat()),
            code,
            message,
        );
    };
    let configure = |settings| run_commands(&mut cluster.connect(1), &format!("CONFIG SET {settings}"));
    configure("maxmemory 2mb");
    check(&[], 1, "raise maxmemory");
    configure("maxmemory-policy allkeys-lru");
    check(&["--follow"], 0, "the cluster would evict");
    configure("maxmemory 5mb maxmemory-policy noeviction");
    assert_exit(&kvstore(&cluster, &["import", &redis.url(), "--value-cache", "1mb"]), 0, "has no effect");
    // The keys fit, because they replace themselves.
    check(&[], 0, "would import 2 keys");
    check(&["--follow"], 1, "the cluster must be empty");
}

#[test]
fn a_comparison_names_every_kind_of_difference() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let redis = Redis::start("");
    redis.run(&format!("{EVERY_TYPE}; SELECT 0; PFADD visitors a b c; SETRANGE long 1500000 x"));
    redis.load_library("shop");
    let run = |flags: &[&str]| kvstore(&cluster, &[&["import", &redis.url()], flags].concat());
    assert_exit(&run(&[]), 0, "imported 11 keys");
    // This changes only the cached count.
    redis.run("PFCOUNT visitors");
    assert_exit(&run(&["--verify"]), 0, "compared 11 keys: no differences");
    let backup = cluster.directory.path().join("backup").display().to_string();
    assert!(kvstore(&cluster, &["backup", "save", &backup]).status.success());
    assert_exit(&kvstore(&cluster, &["import", "--verify", &backup]), 0, "compared 11 keys: no differences");

    run_commands(
        &mut cluster.connect(1),
        "LMOVE list list LEFT RIGHT; SADD set d; ZINCRBY zset 1 a; HSET hash f w; XACK stream g 1-1;
        PFADD visitors d; SETRANGE long 1400000 x; PERSIST expiring; DEL counter; FUNCTION FLUSH;
        SELECT 9; SET extra v",
    );
    let output = run(&["--verify"]);
    for difference in [
        "7 x key with another value, in database 0",
        "1 x key with another TTL, in database 0 (expiring)",
        "1 x key that the cluster lacks, in database 0 (counter)",
        "1 x key that only the cluster has, in database 9 (extra)",
        "1 x function library that the cluster lacks (#!lua name=shop)",
    ] {
        assert_exit(&output, 1, difference);
    }
}

#[test]
fn an_aof_with_a_result_that_depends_on_the_server_is_rejected() {
    let cluster = cluster();
    let mut aof = redis::pipe();
    for command in ["GEOADD {a}1 1 1 a", "GEOSEARCHSTORE {a}2 {a}1 FROMLONLAT 1 1 BYRADIUS 9 km COUNT 1 ANY"]
    {
        aof.add_command(redis::Cmd::new().arg(command.split(' ').collect::<Vec<_>>()).clone());
    }
    let file = cluster.directory.path().join("aof");
    fs::write(&file, aof.get_packed_pipeline()).expect("a file");
    check(&cluster, file, 1, "cannot replay GEOSEARCHSTORE", &Contents::new());
}

/// Three shards with 300 keys in all.
pub(super) fn redis_cluster() -> Vec<Redis> {
    let buses = free_ports(3);
    let start = |bus| {
        Redis::start(&format!("cluster-enabled yes\ncluster-require-full-coverage no\ncluster-port {bus}"))
    };
    let shards: Vec<_> = buses.iter().map(start).collect();
    for (at, slots) in ["0 4999", "5000 9999", "10000 16383"].into_iter().enumerate() {
        shards[at].run(&format!("CLUSTER SET-CONFIG-EPOCH {}; CLUSTER ADDSLOTSRANGE {slots}", at + 1));
    }
    for (from, to) in [(0, 1), (0, 2), (1, 2)] {
        shards[from].run(&format!("CLUSTER MEET 127.0.0.1 {} {}", shards[to].port, buses[to]));
    }
    for shard in &shards {
        // Without required full coverage, the state is `ok` before a shard has heard of the others' slots.
        shard.wait_for(&["CLUSTER", "INFO"], "cluster_slots_assigned:16384");
        shard.wait_for(&["CLUSTER", "INFO"], "cluster_state:ok");
        let mut client = shard.connect();
        for key in 0..300 {
            if let Err(error) = redis::cmd("RPUSH").arg(key).arg(&[shard.port, key]).exec(&mut client) {
                assert_eq!(error.code(), Some("MOVED"), "{error}");
            }
        }
    }
    shards
}

#[test]
fn all_shards_of_a_cluster_are_imported_and_missing_slots_are_named() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let mut shards = redis_cluster();
    let union = |shards: &[Redis]| shards.iter().flat_map(|shard| contents_of(shard.connect(), 1)).collect();
    let seed = shards[0].url();
    let all = union(&shards);
    check(&cluster, &seed, 0, "imported 300 keys", &all);

    let id: String = redis::cmd("CLUSTER").arg("MYID").query(&mut shards[0].connect()).expect("an id");
    shards[1].run(&format!("CLUSTER SETSLOT 5001 MIGRATING {id}"));
    check(&cluster, &seed, 1, "slots 5001, which were migrating", &all);
    shards[1].run("CLUSTER SETSLOT 5001 STABLE");

    let stopped = shards.pop().expect("a shard").url();
    let remaining = union(&shards);
    check(&cluster, &seed, 1, &format!("missing: shard {stopped} with slots 10000-16383"), &remaining);
    shards[0].run("CLUSTER DELSLOTSRANGE 10000 16383");
    check(&cluster, &seed, 1, "missing: slots 10000-16383, which no node", &remaining);
}

/// Returns a server and the contents of its AOF base file. The base file has `EVERY_TYPE`, and the
/// incremental file has `CHANGES`.
fn redis_with_aof(config: &str) -> (Redis, Contents) {
    let redis =
        Redis::start(&format!("appendonly yes\nappendfsync always\nenable-debug-command local\n{config}"));
    redis.run(EVERY_TYPE);
    redis.run("BGREWRITEAOF");
    redis.wait_for(&["INFO", "persistence"], "aof_rewrite_in_progress:0");
    let base = redis.contents();
    redis.run(CHANGES);
    // Compare with Redis' own replay of the AOF, because Redis 7.0 does not log a consumer group's
    // `entries-read`.
    redis.run("DEBUG LOADAOF");
    (redis, base)
}

#[test]
fn an_aof_is_imported_whole_as_a_directory_or_a_single_file() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    for config in ["aof-use-rdb-preamble yes", "aof-use-rdb-preamble no\naof-timestamp-enabled yes"] {
        let (redis, _) = redis_with_aof(config);
        let (directory, base, incremental) = redis.copy_aof();
        let expected = redis.contents();
        check(&cluster, &directory, 0, "imported 13 keys", &expected);
        check(&cluster, &base, 0, "all parts", &expected);

        // The layout before Redis 7.
        let single = redis.directory.path().join("appendonly.aof");
        fs::write(&single, [base, incremental].map(|file| fs::read(file).unwrap()).concat()).unwrap();
        check(&cluster, &single, 0, "imported 13 keys", &expected);
    }
}

#[test]
fn an_incomplete_aof_fails_and_says_what_is_missing() {
    if !has_redis() {
        return;
    }
    let cluster = cluster();
    let (redis, in_base) = redis_with_aof("");
    let before_transaction = redis.contents();
    redis.run("MULTI; SET first v; SET second v; EXEC");
    let (directory, base, incremental) = redis.copy_aof();
    let log = fs::read(&incremental).unwrap();

    fs::write(&incremental, &log[..log.len() - 3]).unwrap();
    check(&cluster, &directory, 1, "missing: the EXEC for the MULTI", &before_transaction);
    fs::write(&incremental, [&log[..], b"*3\r\n$3\r\nSET\r\n$5\r\nfi"].concat()).unwrap();
    let message = format!("missing: the rest of the command at byte {}", log.len());
    check(&cluster, &directory, 1, &message, &redis.contents());
    fs::write(&incremental, [&log[..], b"garbage\r\n", &log].concat()).unwrap();
    check(&cluster, &directory, 1, &format!("byte {} is corrupt", log.len()), &Contents::new());
    fs::write(&incremental, [&log[..], b"*2\r\n$8\r\nJSON.DEL\r\n$1\r\nk\r\n"].concat()).unwrap();
    check(&cluster, &directory, 1, "cannot replay JSON.DEL", &Contents::new());
    fs::remove_file(&incremental).unwrap();
    check(&cluster, &directory, 1, "incr.aof, which the manifest lists", &Contents::new());

    let renamed = redis.directory.path().join("renamed.rdb");
    fs::copy(base, &renamed).unwrap();
    check(&cluster, &renamed, 1, "only the base file", &in_base);
}

#[test]
fn nothing_expires_during_replay_and_newer_commands_are_translated() {
    let commands = "SET extended 1 PXAT 1000; PEXPIREAT extended 2000; INCR extended;
        PEXPIREAT extended 4000000000000;
        SET expired 1 PXAT 1000; INCR expired; SET guarded a; SET guarded b IFEQ a;
        MSETEX 2 m 1 n 2 NX PXAT 4000000000000; HSETEX h PXAT 1000 FIELDS 2 old 1 kept 1;
        HSETEX h KEEPTTL FIELDS 1 old 2; HSETEX h FIELDS 2 kept 2 taken 2; HGETDEL h FIELDS 1 taken;
        HPEXPIREAT h 1000 FIELDS 1 kept; HPERSIST h FIELDS 1 kept";
    let encode = |command: &str| {
        redis::Cmd::new().arg(command.split_whitespace().collect::<Vec<_>>()).get_packed_command()
    };
    let cluster = cluster();
    let file = cluster.directory.path().join("appendonly.aof");
    fs::write(&file, commands.split(';').flat_map(encode).collect::<Vec<_>>()).unwrap();
    let expected = [
        ("extended", "string", "2", 4_000_000_000_000),
        ("guarded", "string", "b", -1),
        ("m", "string", "1", 4_000_000_000_000),
        ("n", "string", "2", 4_000_000_000_000),
        ("h", "hash", "kept 2", -1),
    ];
    let expected =
        expected.map(|(key, kind, value, time)| ((0, key.into()), (kind.into(), value.into(), time)));
    check(&cluster, &file, 0, "imported 5 keys; 1 had expired", &expected.into());
}

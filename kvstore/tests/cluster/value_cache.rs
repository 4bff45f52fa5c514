//! Nodes that keep values on disk: more data than the cache, changes of the setting, backups, and corruption.

use std::{
    fs,
    os::unix::{fs::FileExt as _, net::UnixDatagram},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use kvstore_testkit::{Cluster, HOST, eventually, http, run};
use redis::{Connection, RedisResult, cmd};

const CACHE: [&str; 2] = ["--value-cache", "1mb"];
const CACHE_BYTES: u64 = 1 << 20;
const VALUE_BYTES: usize = 16_000;
/// Four times the cache.
const KEYS: u64 = 256;
/// More than fjall's memtable holds, so that the first keys are read from its files.
const MANY_KEYS: u64 = 1_100;
const ELEMENTS: u64 = 64;

fn value(key: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(key).fill(&mut value);
    value
}

/// Writes `keys` strings and a long list.
fn fill(cluster: &Cluster, keys: u64) {
    let mut client = cluster.connect(1);
    for first in (0..keys).step_by(32) {
        let mut pipeline = redis::pipe();
        (first..keys.min(first + 32)).for_each(|key| _ = pipeline.set(key, value(key)));
        eventually("strings are written", || pipeline.exec(&mut client));
    }
    let mut list = redis::pipe();
    list.del("list").rpush("list", (0..ELEMENTS).map(value).collect::<Vec<_>>());
    eventually("a list is written", || list.exec(&mut client));
}

/// Fails on an error, and panics on a wrong reply.
fn read_all(client: &mut Connection, keys: u64) -> RedisResult<()> {
    for key in 0..keys {
        let found: Option<Vec<u8>> = cmd("GET").arg(key).query(client)?;
        assert!(found == Some(value(key)), "key {key} has {:?} bytes", found.map(|found| found.len()));
    }
    let list: Vec<Vec<u8>> = cmd("LRANGE").arg(&["list", "0", "-1"]).query(client)?;
    assert!(list.into_iter().eq((0..ELEMENTS).map(value)));
    Ok(())
}

fn assert_has_all(cluster: &Cluster, node: usize, keys: u64) {
    eventually("all values are read", || {
        cluster
            .client(node)
            .and_then(|mut client| read_all(&mut client, keys))
            .map_err(|error| (error, cluster.log(node)))
    });
}

fn statistic(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let status = eventually("a status", || cluster.status(node));
    status["value_cache"][name].as_u64().unwrap_or_else(|| panic!("no {name} in {status}"))
}

fn wait_for(cluster: &Cluster, node: usize, name: &str, is_wanted: impl Fn(u64) -> bool) {
    eventually(name, || {
        let found = statistic(cluster, node, name);
        if is_wanted(found) { Ok(()) } else { Err(found) }
    });
}

fn checkpoint(cluster: &Cluster, node: usize) {
    let endpoint = format!("{HOST}:{}", cluster.resp[node - 1]);
    eventually("a checkpoint", || {
        let saved = run(&["snapshot", "save", "--endpoints", &endpoint]);
        if saved.status.success() { Ok(()) } else { Err(saved) }
    });
}

/// With its whole log, node 1 would rebuild its store by itself.
fn trim(cluster: &Cluster) {
    let group = |name: &str| cluster.status(1).unwrap()["groups"][0][name].as_u64();
    let written = group("applied");
    eventually("the log is trimmed", || {
        cmd("INCR").arg("trimmed").exec(&mut cluster.connect(1)).unwrap();
        checkpoint(cluster, 1);
        if group("first_slot") > written { Ok(()) } else { Err(group("first_slot")) }
    });
    // The trim becomes durable with the next write.
    cmd("INCR").arg("trimmed").exec(&mut cluster.connect(1)).unwrap();
}

fn wait_for_log(cluster: &Cluster, node: usize, text: &str) {
    eventually(text, || Some(cluster.log(node)).filter(|log| !log.contains(text)).map_or(Ok(()), Err));
}

fn store(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.data_dir(node).join("values-fjall")
}

/// Overwrites part of every block of the store's large files, in place.
fn corrupt(path: &Path) {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().for_each(|entry| corrupt(&entry.unwrap().path()));
    }
    let Ok(file) = fs::File::options().write(true).open(path) else { return };
    for at in (CACHE_BYTES..file.metadata().unwrap().len().min(16 << 20)).step_by(8_192) {
        file.write_all_at(b"corrupt", at).unwrap();
    }
}

/// Repeats, because no read touches the files until the memtable is flushed.
fn corrupt_until_a_read_fails(cluster: &Cluster) {
    eventually("the corruption is found", || {
        corrupt(&store(cluster, 1));
        read_all(&mut cluster.connect(1), MANY_KEYS).err().ok_or("all reads succeed")
    });
}

/// Starts a cluster whose logs are trimmed at every snapshot, so that only a snapshot can repair a node.
fn start(size: usize, flags: &[&str]) -> Cluster {
    Cluster::start(size, &[flags, &["--snapshot-tail", "0"]].concat())
}

#[test]
fn a_node_holds_more_than_its_cache_and_works_with_nodes_that_have_none() {
    let mut cluster = start(2, &["--groups", "2"]);
    cluster.restart_with(1, &[&CACHE[..], &["--snapshot-tail", "0"]].concat());
    fill(&cluster, KEYS);
    assert_has_all(&cluster, 1, KEYS);
    wait_for(&cluster, 1, "resident_bytes", |bytes| bytes <= CACHE_BYTES);
    wait_for(&cluster, 1, "file_bytes", |bytes| bytes > 0);
    assert!(statistic(&cluster, 1, "disk_bytes") > 3 * CACHE_BYTES && statistic(&cluster, 1, "misses") > 0);
    assert!(cluster.status(2).unwrap().get("value_cache").is_none());
    let info: String = cmd("INFO").arg("tiering").query(&mut cluster.connect(1)).unwrap();
    assert!(info.contains("value_cache_capacity_bytes:1048576\r\n"), "{info}");
    assert!(
        http::metrics(cluster.http[0]).unwrap().contains("\nkvstore_value_cache_capacity_bytes 1048576\n")
    );
    assert!(http::get(cluster.http[0], "/cluster").unwrap().body.contains(r#""capacity_bytes":1048576"#));

    [1, 2].into_iter().for_each(|node| checkpoint(&cluster, node));
    cluster.kill(1);
    cluster.start_node(1);
    assert_has_all(&cluster, 1, KEYS);
    let joined = cluster.join_node();
    assert_has_all(&cluster, joined, KEYS);
    assert!(statistic(&cluster, joined, "disk_bytes") > 3 * CACHE_BYTES);
    cluster.wait_for_same_digests();
}

#[test]
fn a_restart_turns_the_cache_on_and_off() {
    let mut cluster = start(1, &[]);
    fill(&cluster, KEYS);
    let redb = [&CACHE[..], &["--value-storage", "redb"]].concat();
    let settings: [&[&str]; 4] = [&CACHE, if cfg!(feature = "redb") { &redb } else { &CACHE }, &[], &CACHE];
    for (restarts, flags) in settings.into_iter().enumerate() {
        checkpoint(&cluster, 1);
        let count: usize = cmd("INCR").arg("only in the log").query(&mut cluster.connect(1)).unwrap();
        assert_eq!(count, restarts + 1);
        cluster.restart_with(1, &[flags, &["--snapshot-tail", "0"]].concat());
        assert_has_all(&cluster, 1, KEYS);
        assert_eq!(store(&cluster, 1).exists(), flags == CACHE, "{flags:?}");
    }
}

#[test]
fn backups_of_a_running_and_of_a_stopped_node_are_restored_through_the_cache() {
    let mut cluster = start(1, &CACHE);
    fill(&cluster, KEYS / 2);
    checkpoint(&cluster, 1);
    fill(&cluster, KEYS);
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    let data_dir = cluster.data_dir(1).display().to_string();
    for source in [["--endpoints", &endpoint], ["--data-dir", &data_dir]] {
        let file = cluster.directory.path().join("backup").display().to_string();
        let saved = run(&[&["backup", "save", &file], &source[..]].concat());
        assert!(saved.status.success(), "{}", String::from_utf8_lossy(&saved.stderr));
        cluster.kill(1);
        let restored = start(1, &[&CACHE[..], &["--restore", &file]].concat());
        assert_has_all(&restored, 1, KEYS);
        assert!(statistic(&restored, 1, "disk_bytes") > 3 * CACHE_BYTES);
    }
}

#[test]
fn an_idle_node_frees_deleted_values() {
    let cluster = start(1, &CACHE);
    fill(&cluster, MANY_KEYS);
    checkpoint(&cluster, 1);
    let files = || {
        let blobs = fs::read_dir(store(&cluster, 1).join("keyspaces/1/blobs")).unwrap();
        blobs.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum::<u64>()
    };
    eventually("the values are in files", || if files() > 8 << 20 { Ok(()) } else { Err(files()) });
    cmd("FLUSHALL").exec(&mut cluster.connect(1)).unwrap();
    // The last, partial memtable may share its file with the new checkpoint, and one stale file is not rewritten.
    eventually("the files are deleted", || if files() < 4 << 20 { Ok(()) } else { Err(files()) });
}

#[test]
fn a_corrupt_store_is_repaired_from_another_node_while_running_and_at_startup() {
    let mut cluster = start(2, &[]);
    cluster.restart_with(1, &[&CACHE[..], &["--snapshot-tail", "0"]].concat());
    fill(&cluster, MANY_KEYS);
    let assert_repaired = |cluster: &Cluster, times| {
        assert_has_all(cluster, 1, MANY_KEYS);
        eventually("the repair ends", || {
            let log = cluster.log(1);
            if log.matches("the value store is repaired").count() == times { Ok(()) } else { Err(log) }
        });
        assert!(!cluster.data_dir(1).join("values.damaged").exists());
        cluster.wait_for_same_digests();
    };
    checkpoint(&cluster, 1);
    checkpoint(&cluster, 2);
    corrupt_until_a_read_fails(&cluster);
    assert_repaired(&cluster, 1);

    checkpoint(&cluster, 1);
    cluster.kill(1);
    fs::remove_dir_all(store(&cluster, 1).join("keyspaces/1/tables")).unwrap();
    cluster.start_node(1);
    assert_repaired(&cluster, 2);
}

#[test]
fn a_node_whose_program_was_replaced_restarts_for_a_repair_and_feeds_the_watchdog_meanwhile() {
    if !cfg!(target_os = "linux") {
        return kvstore_testkit::skip("only Linux can start a deleted program");
    }
    let mut cluster = start(2, &[]);
    cluster.kill(1);
    cluster.flags.extend(CACHE.map(String::from));
    let [program, socket] = ["kvstore", "notify"].map(|name| cluster.directory.path().join(name));
    let original = kvstore_testkit::program();
    fs::hard_link(original, &program).or_else(|_| fs::copy(original, &program).map(drop)).unwrap();
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(kvstore_testkit::TIMEOUT)).unwrap();
    let mut command = Command::new(&program);
    command.args(cluster.arguments(1)).arg("--exit-with-stdin").stdin(Stdio::piped()).stderr(Stdio::null());
    // Only the first ping of each phase is sent within this test.
    command.env("NOTIFY_SOCKET", &socket).env("WATCHDOG_USEC", "3600000000");
    let mut node = eventually("the copy is closed", || command.spawn());
    cluster.wait_until_it_reads(1);
    fill(&cluster, MANY_KEYS);
    fs::remove_file(&program).unwrap();
    corrupt_until_a_read_fails(&cluster);
    let notifications = std::iter::repeat_with(|| {
        let mut buffer = [0; 256];
        let length = systemd.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).trim().to_owned()
    });
    let pings = notifications.skip(1).take_while(|it| it != "READY=1").filter(|it| it == "WATCHDOG=1");
    assert_eq!(pings.count(), 3, "while it serves, while it stops, and while it starts again");
    drop(node.stdin.take());
    kvstore_testkit::wait_for_end(&mut node);
}

#[test]
fn the_only_member_exits_when_it_reads_a_damaged_value() {
    let mut cluster = start(1, &CACHE);
    fill(&cluster, MANY_KEYS);
    corrupt_until_a_read_fails(&cluster);
    assert!(!cluster.ends_well(1));
    assert!(cluster.log(1).contains("has no other member"), "{}", cluster.log(1));
    assert!(!cluster.data_dir(1).join("values.repair").exists());
}

#[test]
fn the_only_copy_is_not_set_aside_for_a_node_that_is_joining() {
    let mut cluster = start(1, &CACHE);
    let version = || fs::read(store(&cluster, 1).join("keyspaces/1/current")).unwrap();
    let unflushed = version();
    fill(&cluster, MANY_KEYS);
    trim(&cluster);
    eventually("a memtable is flushed", || if version() == unflushed { Err(()) } else { Ok(()) });
    corrupt(&store(&cluster, 1).join("keyspaces/1/blobs"));
    // The snapshot for this node is the first to read the corrupt values.
    cluster.join_node();
    wait_for_log(&cluster, 1, "no reachable node has a copy");
    eventually("the node halts", || match http::get(cluster.http[0], "/livez").unwrap().status {
        503 => Ok(()),
        other => Err(other),
    });
    let members = cluster.status(1).unwrap()["groups"][0]["members"].clone();
    assert_eq!(members.as_array().unwrap().len(), 2, "{members}");
    assert!(["values.damaged", "values.repair"].iter().all(|name| !cluster.data_dir(1).join(name).exists()));
    eventually("a joining node can be monitored", || {
        match http::get(cluster.http[1], "/metrics").unwrap().status {
            200 => Ok(()),
            other => Err(other),
        }
    });
}

#[test]
fn the_only_node_does_not_start_without_the_values_that_its_journal_has_lost() {
    let mut cluster = start(1, &CACHE);
    fill(&cluster, 16);
    trim(&cluster);
    cluster.kill(1);
    let journal = store(&cluster, 1).join("0.jnl");
    let damaged = cluster.data_dir(1).join("values.damaged");
    let mut bytes = fs::read(&journal).unwrap();
    let value = value(8);
    let at = bytes.windows(32).position(|window| window == &value[..32]).unwrap();
    bytes[at] ^= 1;
    // The rest of the file is preallocated, and only slows down the recovery.
    bytes.truncate(2 << 20);
    fs::write(&journal, &bytes).unwrap();
    cluster.start_node(1);
    assert!(!cluster.ends_well(1));
    let log = cluster.log(1);
    assert!(log.contains("truncating") && log.contains("older than the last checkpoint"), "{log}");
    let rejected = fs::read(store(&cluster, 1).join("rejected-journal")).unwrap();
    assert!(rejected == bytes);

    // A store that cannot be opened is set aside, and can be moved back.
    bytes[at] ^= 1;
    fs::write(&journal, &bytes).unwrap();
    let version = fs::read(store(&cluster, 1).join("version")).unwrap();
    fs::write(store(&cluster, 1).join("version"), "corrupt").unwrap();
    cluster.start_node(1);
    assert!(!cluster.ends_well(1));
    assert!(cluster.log(1).contains("is the only member, restore a backup"), "{}", cluster.log(1));
    fs::write(damaged.join("version"), version).unwrap();
    let data_dir = cluster.data_dir(1).display().to_string();
    let put_back = || run(&["values", "put-back", "--data-dir", &data_dir]);
    assert!(put_back().status.success());
    cluster.start_node(1);
    assert_has_all(&cluster, 1, 16);
    assert!(String::from_utf8_lossy(&put_back().stderr).contains("stop the node first"));

    // A newer format is not damage, even if a repair was requested before the rollback.
    cluster.kill(1);
    fs::write(store(&cluster, 1).join("version"), b"FJL\x09").unwrap();
    fs::write(cluster.data_dir(1).join("values.repair"), "").unwrap();
    cluster.start_node(1);
    assert!(!cluster.ends_well(1) && !damaged.exists());
    assert!(cluster.log(1).contains("found fjall format 9"), "{}", cluster.log(1));
}

#[test]
fn a_node_that_has_lost_its_users_does_not_serve_clients_without_a_password() {
    let mut cluster = start(2, &CACHE);
    let mut admin = cluster.connect(1);
    eventually("a password", || cmd("ACL").arg(&["SETUSER", "default", ">word"]).exec(&mut admin));
    eventually("the log is trimmed", || {
        cmd("INCR").arg("key").exec(&mut admin).unwrap();
        cmd("KV.SNAPSHOT").arg("SAVE").exec(&mut admin).unwrap();
        let status: String = cmd("KV.STATUS").query(&mut admin).unwrap();
        if status.contains(r#""first_slot":1,"#) { Err(status) } else { Ok(()) }
    });
    cmd("INCR").arg("key").exec(&mut admin).unwrap();
    (1..=2).for_each(|node| cluster.kill(node));
    fs::remove_dir_all(store(&cluster, 1)).unwrap();
    cluster.start_node(1);
    let get = |path| eventually("HTTP is served", || http::get(cluster.http[0], path)).status;
    assert_eq!(["/livez", "/readyz", "/status", "/metrics", "/slowlog"].map(get), [200, 503, 503, 503, 503]);
    let error = cmd("CLIENT").arg("LIST").exec(&mut cluster.connect(1)).unwrap_err();
    assert!(error.to_string().contains("not loaded its users"), "{error}");
}

#[test]
fn settings_that_cannot_work_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let error = |setting: &str| {
        let file = directory.path().join("kvstore.toml");
        let data_dir = directory.path().join("data");
        let node = format!("id = 1\ncluster = '1=127.0.0.1:1'\ndata-dir = '{}'", data_dir.display());
        fs::write(&file, format!("{node}\nvalue-cache = '1gb'\n{setting}")).unwrap();
        String::from_utf8_lossy(&run(&["config", "check", &file.display().to_string()]).stderr).into_owned()
    };
    assert_eq!(error(""), "");
    assert!(error("value-storage = 'rocksdb'").contains("expected fjall or redb"));
    assert_eq!(error("value-storage = 'redb'").contains("--features redb"), !cfg!(feature = "redb"));
    if cfg!(feature = "memory") {
        assert!(error("storage = 'memory'").contains("needs a --storage other than memory"));
    }
}

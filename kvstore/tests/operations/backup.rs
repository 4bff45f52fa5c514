//! Online and offline backups, and bootstrapping new clusters from them.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
};

use kvstore::{backup::Reader, engine::Kind};
use kvstore_testkit::{Cluster, HOST, eventually, run};

/// The value and expiry time of each string, by database and key.
type Contents = BTreeMap<(u8, Vec<u8>), (Vec<u8>, Option<u64>)>;

fn contents(file: &Path) -> Contents {
    let mut backup = Reader::open(fs::File::open(file).expect("a file")).expect("a backup");
    let mut contents = Contents::new();
    while let Some(record) = backup.record().expect("a complete backup") {
        if record.kind == Kind::String {
            contents.insert((record.database, record.key.to_vec()), (record.value.to_vec(), record.deadline));
        }
    }
    contents
}

/// Runs `kvstore`, which must succeed, and returns its stdout.
fn kvstore(words: &[&str]) -> String {
    let output = run(words);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{words:?}: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs `kvstore`, which must fail, and returns its stderr.
fn refused(words: &[&str]) -> String {
    let output = run(words);
    assert!(!output.status.success(), "{words:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn save(cluster: &Cluster, node: usize, file: &Path) {
    let endpoint = format!("{HOST}:{}", cluster.resp[node - 1]);
    kvstore(&["backup", "save", &file.display().to_string(), "--endpoints", &endpoint]);
}

/// An expiry time in the distant future.
const EXPIRES_AT: u64 = 4_000_000_000_000;

/// The elements of a list that is too large for one backup record.
fn jobs() -> Vec<String> {
    (0..2_000).map(|number| format!("{number:0100}")).collect()
}

fn write_collections(client: &mut redis::Connection) {
    redis::cmd("RPUSH").arg("jobs").arg(jobs()).exec(client).expect("a list");
    redis::cmd("HSET").arg("fields").arg(&["f", "1", "g", "2"]).exec(client).expect("a hash");
    let until =
        redis::cmd("HPEXPIREAT").arg("fields").arg(EXPIRES_AT).arg(&["FIELDS", "1", "g"]).exec(client);
    until.expect("a field with a TTL");
    redis::cmd("PEXPIREAT").arg("jobs").arg(EXPIRES_AT).exec(client).expect("a list with a TTL");
}

fn assert_has_collections(client: &mut redis::Connection) {
    let found: Vec<String> = redis::cmd("LRANGE").arg(&["jobs", "0", "-1"]).query(client).expect("a list");
    assert!(found == jobs());
    let fields: BTreeMap<String, u64> = redis::cmd("HGETALL").arg("fields").query(client).expect("a hash");
    assert_eq!(fields, [("f".to_owned(), 1), ("g".to_owned(), 2)].into());
    let deadlines: Vec<i64> = redis::cmd("HPEXPIRETIME")
        .arg(&["fields", "FIELDS", "2", "f", "g"])
        .query(client)
        .expect("expiry times");
    assert_eq!(deadlines, [-1, EXPIRES_AT.cast_signed()]);
    let deadline: u64 = redis::cmd("PEXPIRETIME").arg("jobs").query(client).expect("an expiry time");
    assert_eq!(deadline, EXPIRES_AT);
}

/// Writes strings and collections, and returns the strings.
fn fill(cluster: &Cluster) -> Contents {
    let mut client = cluster.connect(1);
    let mut contents = Contents::new();
    for number in (0..300_u64).step_by(5) {
        let key = format!("key {number}").into_bytes();
        let value = vec![number as u8; number as usize];
        redis::cmd("SET").arg(&key).arg(&value).exec(&mut client).expect("a write");
        contents.insert((0, key), (value, None));
    }
    // TTLs and databases become available once each group has raised its cluster version.
    for key in ["a", "b", "c", "d"] {
        let set = || redis::cmd("SET").arg(key).arg("").arg("PXAT").arg(EXPIRES_AT).exec(&mut client);
        eventually("a key with a TTL", set);
        contents.insert((0, key.into()), (Vec::new(), Some(EXPIRES_AT)));
    }
    write_collections(&mut client);
    redis::cmd("SELECT").arg(7).exec(&mut client).expect("a database");
    redis::cmd("SET").arg("key 5").arg("other").exec(&mut client).expect("a write");
    contents.insert((7, b"key 5".to_vec()), (b"other".to_vec(), None));
    redis::cmd("SELECT").arg(0).exec(&mut client).expect("a database");
    redis::cmd("SET").arg("short").arg("x").arg("PX").arg(1).exec(&mut client).expect("a write");
    wait_until_short_is_gone(&mut client);
    contents
}

fn wait_until_short_is_gone(client: &mut redis::Connection) {
    eventually("the key expires", || {
        let short: Option<String> = redis::cmd("GET").arg("short").query(client).expect("a read");
        short.map_or(Ok(()), Err)
    });
}

fn assert_serves(cluster: &Cluster, node: usize, expected: &Contents) {
    let mut client = cluster.connect(node);
    assert_has_collections(&mut client);
    let mut reads = redis::pipe();
    let mut selected = 0;
    for (database, key) in expected.keys() {
        if selected != *database {
            selected = *database;
            reads.cmd("SELECT").arg(selected).ignore();
        }
        reads.cmd("GET").arg(key).cmd("PEXPIRETIME").arg(key);
    }
    let found: Vec<(Option<Vec<u8>>, i64)> = reads.query(&mut client).expect("the reads");
    assert_eq!(found.len(), expected.len());
    for (((database, key), (value, deadline)), (found, expires_at)) in expected.iter().zip(found) {
        assert_eq!(found.as_ref(), Some(value), "{database} {}", key.escape_ascii());
        assert_eq!(u64::try_from(expires_at).ok(), *deadline);
    }
    wait_until_short_is_gone(&mut client);
}

#[test]
fn a_backup_under_load_has_all_acknowledged_writes_and_restores_to_any_cluster_size() {
    let engines = [
        ("wal", cfg!(feature = "wal")),
        ("leveldb", cfg!(feature = "leveldb")),
        ("sqlite", cfg!(feature = "sqlite")),
    ];
    engines
        .into_iter()
        .filter(|(_, is_built)| *is_built)
        .for_each(|(storage, _)| backed_up_under_load(storage));
}

fn backed_up_under_load(storage: &str) {
    let cluster = Cluster::start(3, &["--storage", storage, "--groups", "2"]);
    let expected = fill(&cluster);
    let file = cluster.directory.path().join("backup");
    let acknowledged = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let (before, after) = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = cluster.connect(2);
            for count in 1.. {
                redis::cmd("MSET")
                    .arg("{c}one")
                    .arg(count)
                    .arg("{c}two")
                    .arg(count)
                    .exec(&mut client)
                    .expect("a write");
                acknowledged.store(count, SeqCst);
                if is_over.load(SeqCst) {
                    return;
                }
            }
        });
        while acknowledged.load(SeqCst) < 10 {
            std::thread::yield_now();
        }
        let before = acknowledged.load(SeqCst);
        save(&cluster, 3, &file);
        let after = acknowledged.load(SeqCst) + 1;
        is_over.store(true, SeqCst);
        (before, after)
    });
    let mut found = contents(&file);
    let mut counted = |key: &[u8]| {
        let (value, _) = found.remove(&(0, key.to_vec())).expect("the key was written before the backup");
        String::from_utf8_lossy(&value).parse::<u64>().expect("a number")
    };
    let one = counted(b"{c}one");
    let two = counted(b"{c}two");
    assert_eq!(one, two, "the keys were written atomically");
    assert!((before..=after).contains(&one), "{before} <= {one} <= {after}");
    assert_eq!(found, expected);
    let file = preserve_file(&file);
    drop(cluster);

    let flags = ["--storage", storage, "--restore", &file.path().join("backup").display().to_string()];
    let alone = Cluster::start(1, &[&flags[..], &["--groups", "5"]].concat());
    assert_serves(&alone, 1, &expected);
    let mut three = Cluster::start(3, &flags);
    (1..=3).for_each(|node| assert_serves(&three, node, &expected));
    let votes = || {
        let status = three.status(1).expect("a status");
        let groups = status["groups"].as_array().expect("groups");
        let has_three = |group: &serde_json::Value| {
            let members = group["members"].as_array().expect("members");
            members.iter().filter(|member| member["role"] == "voter").count() == 3
        };
        if groups.len() == 2 && groups.iter().all(has_three) { Ok(()) } else { Err(status) }
    };
    eventually("all nodes are voters in both groups", votes);
    // The restored cluster tolerates a node failure, and a node can restart with `--restore` still set.
    three.kill(1);
    assert_serves(&three, 2, &expected);
    three.start_node(1);
    three.wait_until_it_reads(1);
    assert_serves(&three, 1, &expected);
    // An initial member that lost its disk must not bootstrap a second cluster, even from a newer backup.
    three.kill(1);
    let initial_members = [1, 2, 3].map(|node| format!("{node}={}", three.peer(node))).join(",");
    let resp = format!("{HOST}:{}", three.resp[0]);
    let http = format!("{HOST}:{}", three.http[0]);
    let empty = three.directory.path().join("empty").display().to_string();
    let mut words = vec!["serve", "--id", "1", "--cluster", &initial_members, "--data-dir", &empty];
    words.extend(["--resp", &resp, "--http", &http]);
    words.extend(flags.iter().copied());
    save(&three, 2, &file.path().join("backup"));
    let error = refused(&words);
    assert!(error.contains("already running in a cluster"), "{error}");
}

#[test]
fn a_restored_cluster_accepts_no_reads_writes_or_new_nodes_before_a_majority_has_the_data() {
    let source = Cluster::start(1, &[]);
    let file = source.directory.path().join("backup");
    save(&source, 1, &file);
    let mut cluster = Cluster::new(5, &["--restore", file.to_str().unwrap()]);
    let write =
        |cluster: &Cluster, node| redis::cmd("INCR").arg("writes").query::<u64>(&mut cluster.connect(node));
    for node in 1..=2 {
        cluster.start_node(node);
        eventually("the node votes", || {
            let status = cluster.status(node).unwrap_or_default();
            if status["groups"][0]["standing"] == "voter" { Ok(()) } else { Err(status) }
        });
        let error = write(&cluster, node).unwrap_err().to_string();
        assert!(error.contains("is being restored"), "{error}");
        let error = redis::cmd("GET").arg("writes").exec(&mut cluster.connect(node)).unwrap_err().to_string();
        assert!(error.contains("is being restored"), "{error}");
    }
    let flags = std::mem::take(&mut cluster.flags);
    let new = cluster.join_node();
    eventually("the new node has to wait", || {
        let log = cluster.log(new);
        if log.contains("is being restored") { Ok(()) } else { Err(log) }
    });
    cluster.flags = flags;
    cluster.start_node(3);
    assert_eq!([1, new].map(|node| eventually("a write", || write(&cluster, node))), [1, 2]);
}

/// Copies a file out of a cluster's directory, which is deleted with the cluster.
fn preserve_file(file: &Path) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    fs::copy(file, directory.path().join("backup")).expect("a copy");
    directory
}

/// The contents of every file under `directory`.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(&path).expect("a file"));
        }
    }
    found
}

/// Waits until all nodes have applied the same slots: an acknowledged write may be on only two of them.
fn wait_until_all_applied(cluster: &Cluster) {
    let applied = |node| -> Vec<u64> {
        let status = cluster.status(node).expect("a status");
        let groups = status["groups"].as_array().expect("groups");
        groups.iter().filter_map(|group| group["applied"].as_u64()).collect()
    };
    eventually("all nodes have applied the same slots", || {
        let all = [1, 2, 3].map(applied);
        if all.iter().all(|one| *one == all[0]) { Ok(()) } else { Err(all) }
    });
}

fn a_lost_majority(storage: &str) {
    let mut cluster = Cluster::start(3, &["--storage", storage, "--groups", "2"]);
    let expected = fill(&cluster);
    wait_until_all_applied(&cluster);
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    kvstore(&["snapshot", "save", "--endpoints", &endpoint]);
    redis::cmd("SET").arg("behind").arg("the snapshot").exec(&mut cluster.connect(1)).expect("a write");
    wait_until_all_applied(&cluster);
    let directory = cluster.data_dir(1);
    let file = cluster.directory.path().join("backup");
    let name = file.display().to_string();
    let data_dir = directory.display().to_string();
    let words = ["backup", "save", &name, "--data-dir", &data_dir];
    assert!(refused(&words).contains("a node is running on it"));
    (1..=3).for_each(|node| cluster.kill(node));
    let before = files(&directory);
    kvstore(&words);
    assert!(files(&directory) == before, "the directory is unchanged");
    let mut found = contents(&file);
    assert_eq!(found.remove(&(0, b"behind".to_vec())), Some((b"the snapshot".to_vec(), None)));
    assert_eq!(found, expected);
    let copies = fs::read_dir(cluster.directory.path()).expect("a directory");
    assert!(!copies.flatten().any(|entry| entry.file_name().to_string_lossy().contains("copy")));

    let file = preserve_file(&file);
    let flags = ["--storage", storage, "--restore", &file.path().join("backup").display().to_string()];
    assert_serves(&Cluster::start(1, &flags), 1, &expected);
}

#[test]
fn a_new_cluster_is_restored_from_one_surviving_wal_directory() {
    a_lost_majority("wal");
}

#[cfg(feature = "leveldb")]
#[test]
fn a_new_cluster_is_restored_from_one_surviving_leveldb_directory() {
    a_lost_majority("leveldb");
}

#[cfg(feature = "sqlite")]
#[test]
fn a_new_cluster_is_restored_from_one_surviving_sqlite_directory() {
    a_lost_majority("sqlite");
}

#[cfg(feature = "leveldb")]
#[test]
fn a_data_directory_of_the_first_release_can_be_backed_up() {
    for storage in ["wal", "leveldb"] {
        let directory = tempfile::tempdir().expect("a directory");
        let archive =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/bf358fe-{storage}.tar.xz"));
        let unpacked = Command::new("tar").arg("-C").arg(directory.path()).arg("-xJf").arg(&archive).status();
        assert!(unpacked.is_ok_and(|status| status.success()), "tar and xz are needed");
        let data = fs::read_dir(&directory).expect("a directory").flatten().map(|entry| entry.path());
        let data = data.chain([directory.path().to_owned()]).find(|path| path.join("kvstore.json").exists());
        let data = data.expect("a data directory").display().to_string();
        let file = directory.path().join("backup");
        kvstore(&["backup", "save", &file.display().to_string(), "--data-dir", &data]);
        let found = contents(&file);
        assert_eq!(found[&(0, b"key:1999".to_vec())].0, b"later 1999");
        assert_eq!(found[&(0, b"counter".to_vec())].0, b"180");
        // 1,800 numbered keys, `up`, `counter`, `log`, `big`, `empty`, and one with a binary name.
        assert_eq!(found.len(), 1_806, "{storage}");
    }
}

#[test]
fn an_invalid_restore_names_the_file_and_changes_nothing() {
    let mut cluster = Cluster::start(1, &[]);
    fill(&cluster);
    let directory = cluster.directory.path().to_owned();
    let at = |name: &str| directory.join(name);
    save(&cluster, 1, &at("good"));
    save(&cluster, 1, &at("other"));
    let good = fs::read(at("good")).expect("a backup");
    fs::write(at("cut"), &good[..good.len() - 5]).expect("a file");
    let mut damaged = good.clone();
    damaged[good.len() / 2] ^= 1;
    fs::write(at("damaged"), damaged).expect("a file");
    fs::write(at("foreign"), b"REDIS0011").expect("a file");
    let ports = kvstore_testkit::free_ports(3);
    let serve = |file: &str, data_dir: &str| {
        let [peer, resp, http] = [0, 1, 2].map(|index| format!("{HOST}:{}", ports[index]));
        let file = at(file).display().to_string();
        let data_dir = at(data_dir).display().to_string();
        let found = format!("1={peer}");
        let place = ["--resp", &resp, "--http", &http, "--data-dir", &data_dir];
        let words = ["serve", "--id", "1", "--cluster", &found, "--restore", &file];
        refused(&[&words[..], &place].concat())
    };
    for (file, why) in [
        ("cut", "it is truncated after"),
        ("damaged", "it is corrupt after byte"),
        ("foreign", "it is not a kvstore backup"),
        ("missing", "No such file"),
    ] {
        let error = serve(file, "new");
        assert!(error.contains(why) && error.contains(&at(file).display().to_string()), "{error}");
        let error = refused(&["backup", "verify", &at(file).display().to_string()]);
        assert!(error.contains(why), "{error}");
    }
    let shown = kvstore(&["backup", "show", &at("good").display().to_string()]);
    assert!(shown.contains("GROUP  SLOT") && shown.contains("taken at node 1"), "{shown}");
    assert!(kvstore(&["backup", "verify", &at("good").display().to_string()]).contains("is valid: 67 keys"));

    // A restore never overwrites existing data.
    let mut restored = Cluster::start(1, &["--restore", &at("good").display().to_string()]);
    restored.kill(1);
    let error = serve("other", &restored.data_dir(1).display().to_string());
    assert!(error.contains("was restored from another backup"), "{error}");
    cluster.kill(1);
    assert!(serve("good", "node-1").contains("was not restored from a backup"));
}

#[test]
fn the_size_of_a_backup_includes_collections_with_and_without_a_ttl() {
    let cluster = Cluster::start(1, &[]);
    let directory = tempfile::tempdir().expect("a directory");
    let size = |name: &str| {
        let file = directory.path().join(name);
        save(&cluster, 1, &file);
        Reader::open(fs::File::open(file).expect("a file")).expect("a backup").header().bytes()
    };
    let mut client = cluster.connect(1);
    redis::cmd("RPUSH").arg("jobs").arg(jobs()).exec(&mut client).expect("a list");
    let before = size("before");
    assert!(before >= 200_000, "{before}");
    redis::cmd("SET").arg(&["a", "b", "EX", "9999"]).exec(&mut client).expect("a string");
    assert_eq!(size("after"), before + 2);
}

#[test]
fn concurrent_backups_are_limited() {
    let cluster = Cluster::start(1, &[]);
    // Store more data than a backup can buffer, so that it stays in progress while its client does not read.
    for key in 0..5 {
        redis::cmd("SET").arg(key).arg(vec![0_u8; 1 << 20]).exec(&mut cluster.connect(1)).expect("a write");
    }
    let begin = |client: &mut redis::Connection| redis::cmd("KV.BACKUP").arg("BEGIN").query::<String>(client);
    let mut clients: Vec<_> = (0..4).map(|_| cluster.connect(1)).collect();
    clients.iter_mut().for_each(|client| assert!(begin(client).expect("a backup").contains("taken_at")));
    let mut next = cluster.connect(1);
    let refused = begin(&mut next).expect_err("the limit is exceeded").to_string();
    assert!(refused.contains("4 backups are already running"), "{refused}");
    clients.pop();
    eventually("disconnecting the client ends its backup", || begin(&mut next));
}

#[test]
#[ignore = "slow"]
fn a_node_abandons_a_backup_whose_client_is_silent_unless_that_waits() {
    let cluster = Cluster::start(1, &[]);
    let ask = |client: &mut redis::Connection, how: &str| redis::cmd("KV.BACKUP").arg(how).exec(client);
    let [mut waiting, mut silent] = [(); 2].map(|()| cluster.connect(1));
    ask(&mut waiting, "BEGIN").expect("a backup");
    ask(&mut silent, "BEGIN").expect("a backup");
    for _ in 0..10 {
        std::thread::sleep(std::time::Duration::from_secs(6));
        ask(&mut waiting, "WAIT").expect("the connection is open");
    }
    eventually("the node gives up", || cluster.log(1).find("abandoning a backup").ok_or(()));
    eventually("the connection is closed", || {
        redis::cmd("PING")
            .exec(&mut silent)
            .err()
            .ok_or_else(|| std::thread::sleep(std::time::Duration::from_secs(1)))
    });
    ask(&mut waiting, "NEXT").expect("the backup continues");
}

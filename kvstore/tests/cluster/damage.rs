//! A node with a damaged log repairs it from its peers automatically, while writes continue.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread::JoinHandle,
};

use kvstore_testkit::{Cluster, eventually};
use redis::cmd;
use serde_json::Value;

/// The number of keys written before the damage.
const KEYS: usize = 120;

/// The keys whose log entries are damaged. They were chosen long ago and lie in the middle of the log.
const HIT: [usize; 3] = [30, 31, 70];

fn value(key: usize) -> String {
    format!("the value of key {key}, and of no other one")
}

fn set(connection: &mut redis::Connection, key: &str, value: &str) -> redis::RedisResult<()> {
    cmd("SET").arg(key).arg(value).query(connection)
}

fn write_keys(cluster: &Cluster) {
    let mut connection = cluster.connect(1);
    for key in 0..KEYS {
        eventually("a write", || set(&mut connection, &format!("key-{key}"), &value(key)));
    }
}

/// A thread that writes new keys to one node until it is stopped.
struct Writer {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<usize>,
}

impl Writer {
    fn start(cluster: &Cluster, node: usize) -> Self {
        let mut connection = cluster.connect(node);
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut written = 0;
            while !stopped.load(SeqCst) {
                let key = format!("later-{written}");
                eventually("writes continue", || set(&mut connection, &key, "there"));
                written += 1;
            }
            written
        });
        Self { stop, thread }
    }

    /// Stops the writer and returns the number of keys written.
    fn finish(self) -> usize {
        self.stop.store(true, SeqCst);
        self.thread.join().expect("all writes succeeded")
    }
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push(path);
        }
    }
    found
}

/// The offsets at which `wanted` occurs in `contents`.
fn places(contents: &[u8], wanted: &[u8]) -> Vec<usize> {
    let windows = contents.windows(wanted.len()).enumerate();
    windows.filter(|(_, window)| *window == wanted).map(|(at, _)| at).collect()
}

/// Flips one bit in every copy of the `HIT` entries. `byte` maps the file contents and an entry's offset to
/// the byte to corrupt, which may be the same for several entries.
fn flip_bits(directory: &Path, byte: impl Fn(&[u8], usize) -> usize) {
    let mut found = BTreeSet::new();
    for file in files(directory) {
        let contents = fs::read(&file).expect("a file");
        let mut bytes = BTreeSet::new();
        for key in HIT {
            for at in places(&contents, value(key).as_bytes()) {
                bytes.insert(byte(&contents, at));
                found.insert(key);
            }
        }
        // Write in place, because a running node may be writing to the same file.
        for byte in bytes {
            let file = fs::File::options().write(true).open(&file).expect("a file");
            file.write_all_at(&[contents[byte] ^ 4], byte as u64).expect("a write");
        }
    }
    assert_eq!(found, BTreeSet::from(HIT), "every value to damage is in the log");
}

fn group(status: &Value) -> &Value {
    &status["groups"][0]
}

/// Waits until all replicas report the same applied slot and digest.
fn until_the_replicas_agree(cluster: &Cluster) {
    eventually("the replicas agree", || {
        let states: Vec<_> = (1..=cluster.size())
            .map(|node| {
                let status = cluster.status(node).map_err(|error| error.to_string())?;
                let group = group(&status);
                Ok((group["applied"].clone(), group["digest"].clone()))
            })
            .collect::<Result<_, String>>()?;
        let same = states.windows(2).all(|pair| pair[0] == pair[1]);
        if same { Ok(()) } else { Err(format!("{states:?}")) }
    });
}

/// Waits until the node is ready and has no damaged entries. Returns the number of entries repaired since it
/// started.
fn wait_until_intact(cluster: &Cluster, node: usize) -> u64 {
    let status = eventually("the log is intact", || {
        let status = cluster.status(node).map_err(|error| error.to_string())?;
        let is_intact = status["ready"] == true && group(&status)["damaged"] == 0;
        if is_intact { Ok(status) } else { Err(status.to_string()) }
    });
    group(&status)["repaired"].as_u64().expect("a count")
}

fn a_damaged_log_is_repaired(storage: &str, byte: impl Fn(&[u8], usize) -> usize) {
    let mut cluster = Cluster::start(3, &["--storage", storage]);
    write_keys(&cluster);
    until_the_replicas_agree(&cluster);
    let leader = cluster.leader();
    let victim = leader % 3 + 1;
    let other = (leader + 1) % 3 + 1;
    // LevelDB cannot read its own log file past a corruption, so restart the node first: reopening converts
    // that file to a table.
    cluster.kill(victim);
    cluster.start_node(victim);
    cluster.wait_until_it_reads(victim);
    write_keys_again(&cluster, other);
    // The damaged frames must not also contain the node's latest vote.
    until_the_replicas_agree(&cluster);

    let writer = Writer::start(&cluster, other);
    cluster.kill(victim);
    flip_bits(&cluster.data_dir(victim), byte);
    cluster.start_node(victim);
    cluster.wait_until_it_reads(victim);
    let repaired = wait_until_intact(&cluster, victim);
    assert!(repaired >= HIT.len() as u64, "{repaired} entries were repaired\n{}", cluster.log(victim));
    let written = writer.finish();

    let mut connection = cluster.connect(victim);
    let mut get =
        |key: String| eventually("a read", || cmd("GET").arg(&key).query::<Option<String>>(&mut connection));
    for key in 0..KEYS {
        assert_eq!(get(format!("key-{key}")), Some(value(key)), "key {key} is lost");
    }
    for key in 0..written {
        assert!(get(format!("later-{key}")).is_some(), "key later-{key} is lost");
    }
    until_the_replicas_agree(&cluster);

    // The repairs are durable.
    cluster.kill(victim);
    cluster.start_node(victim);
    cluster.wait_until_it_reads(victim);
    assert_eq!(wait_until_intact(&cluster, victim), 0, "{}", cluster.log(victim));
    until_the_replicas_agree(&cluster);
}

/// Writes more keys after the ones that will be damaged.
fn write_keys_again(cluster: &Cluster, node: usize) {
    let mut connection = cluster.connect(node);
    for key in 0..KEYS / 4 {
        eventually("a write", || set(&mut connection, &format!("more-{key}"), "more"));
    }
}

#[cfg(feature = "wal")]
#[test]
fn damaged_wal_entries_are_repaired() {
    a_damaged_log_is_repaired("wal", |_, at| at + 5);
}

/// Damaging the header of a frame makes all its entries unreadable.
#[cfg(feature = "wal")]
#[test]
fn damaged_wal_frame_headers_are_repaired() {
    const BLOCK_BYTES: usize = 4_096;
    a_damaged_log_is_repaired("wal", |contents, at| {
        let blocks = (0..=at / BLOCK_BYTES).rev().map(|block| block * BLOCK_BYTES);
        let mut heads = blocks.filter(|block| contents[*block..].starts_with(b"PXWL"));
        heads.next().expect("an entry is in a frame") + 20
    });
}

#[cfg(feature = "leveldb")]
#[test]
fn damaged_leveldb_entries_are_repaired() {
    a_damaged_log_is_repaired("leveldb", |_, at| at + 5);
}

/// Nothing reads the damaged entries, so only the scrubber can find them.
#[cfg(feature = "wal")]
#[test]
fn a_running_node_finds_and_repairs_damaged_wal_entries() {
    let flags = ["--storage", "wal", "--scrub-interval", "200ms"];
    let cluster = Cluster::start(3, &flags);
    write_keys(&cluster);
    until_the_replicas_agree(&cluster);
    let victim = cluster.leader() % 3 + 1;
    flip_bits(&cluster.data_dir(victim), |_, at| at + 5);
    eventually("the damage is found and repaired", || {
        let status = cluster.status(victim).map_err(|error| error.to_string())?;
        let repaired = group(&status)["repaired"].as_u64().unwrap_or_default();
        if repaired >= HIT.len() as u64 { Ok(()) } else { Err(status.to_string()) }
    });
    wait_until_intact(&cluster, victim);
    until_the_replicas_agree(&cluster);
}

/// Damages every snapshot of a node whose log has been trimmed.
#[cfg(feature = "wal")]
#[test]
fn a_node_with_only_damaged_snapshots_recovers_from_its_peers() {
    let snapshots = "--snapshot-entries 40 --snapshot-tail 5 --snapshot-keep 2 --storage wal";
    let mut cluster = Cluster::start(3, &snapshots.split(' ').collect::<Vec<_>>());
    write_keys(&cluster);
    until_the_replicas_agree(&cluster);
    let leader = cluster.leader();
    let victim = leader % 3 + 1;
    let other = (leader + 1) % 3 + 1;
    eventually("the log is trimmed", || {
        let status = cluster.status(victim).map_err(|error| error.to_string())?;
        let first = group(&status)["first_slot"].as_u64().unwrap_or_default();
        if first > 40 { Ok(()) } else { Err(status.to_string()) }
    });
    let writer = Writer::start(&cluster, other);
    cluster.kill(victim);
    let files = files(&cluster.data_dir(victim).join("snapshots"));
    let files = files.iter().filter(|file| file.extension().is_some_and(|kind| kind == "snapshot"));
    let damaged = files.map(|file| {
        let mut contents = fs::read(file).expect("a file");
        let middle = contents.len() / 2;
        contents[middle] ^= 4;
        fs::write(file, contents).expect("a file");
    });
    assert!(damaged.count() > 0, "there are snapshots");
    cluster.start_node(victim);
    cluster.wait_until_it_reads(victim);
    wait_until_intact(&cluster, victim);
    assert!(cluster.log(victim).contains("the state is lost"), "{}", cluster.log(victim));
    let written = writer.finish();
    let mut connection = cluster.connect(victim);
    for key in 0..KEYS {
        let found: Option<String> =
            eventually("a read", || cmd("GET").arg(format!("key-{key}")).query(&mut connection));
        assert_eq!(found, Some(value(key)), "key {key} is lost");
    }
    assert!(written > 0);
    until_the_replicas_agree(&cluster);
}

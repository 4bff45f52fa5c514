//! Tests with killed processes, power failures, failing disks and full disks. No acknowledged write may be
//! lost, and no batch may be partially applied.
//!
//! The writer is a separate process that runs this test binary.

use std::{fs, path::Path, process::Command};

use bytes::Bytes;
use paxos::{
    GroupId, StorageError,
    testing::storage::crashes::{act_as_writer, whole_batches, writer},
};
use paxos_backends::{
    Backend, LevelDb, Sqlite, Wal,
    internal::{WalOptions, open_wal},
};
use paxos_testkit::search;

use crate::{
    small_disk::SmallDisk,
    support::{DURABLE, accept, block_on, hard_state, missing, recover, write},
};

paxos::storage_crash_conformance!(wal, |directory, owner| Wal::open(directory, owner));
paxos::storage_crash_conformance!(leveldb, |directory, owner| LevelDb::open(directory, owner));
paxos::storage_crash_conformance!(sqlite, |directory, owner| Sqlite::open(directory, owner));
// Small segments make the log change segments constantly.
paxos::storage_crash_conformance!(wal_of_small_segments, |directory, owner| {
    open_wal(directory, owner, WalOptions::default().segment_bytes(16 << 10))
});

const BACKEND: &str = "PAXOS_TEST_BACKEND";

/// Not a test: the entry point of the writer process for the tests below.
#[test]
fn writer_process() {
    if let Ok(backend) = std::env::var(BACKEND) {
        let backend: Backend = backend.parse().expect("a known backend");
        act_as_writer(|directory, owner| paxos_backends::open(backend, directory, owner));
    }
}

/// The number of the writer's batches that are stored complete and intact.
fn left(backend: Backend, directory: &Path) -> u64 {
    let found = whole_batches(directory, |directory, owner| paxos_backends::open(backend, directory, owner));
    found.unwrap_or_else(|failure| panic!("{backend}: {failure}"))
}

fn has_strace() -> bool {
    let works = Command::new("strace")
        .args(["-o", "/dev/null", "true"])
        .status()
        .is_ok_and(|status| status.success());
    if !works {
        missing("strace");
    }
    works
}

/// Runs a writer of `batches` batches under strace. Returns the number of the last acknowledged batch, the
/// error that stopped the writer, if any, and strace's log.
fn traced(
    backend: Backend,
    directory: &Path,
    options: &[&str],
    batches: usize,
) -> (u64, Option<String>, String) {
    let log = tempfile::NamedTempFile::new().expect("a temporary file");
    let mut command = Command::new("strace");
    let this = std::env::current_exe().expect("the path of the test binary");
    command.arg("-f").args(options).arg("-o").arg(log.path()).arg(this).env(BACKEND, backend.name());
    let arguments = ["crash::writer_process", "--exact", "--nocapture", "--test-threads=1"];
    let output = writer(command, &arguments, directory, Some(batches as u64)).output().expect("strace runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{backend}: the writer failed: {stdout}");
    let acknowledged = stdout.lines().filter_map(|line| line.strip_prefix("batch ")?.parse().ok()).max();
    let error = stdout.lines().find_map(|line| line.strip_prefix("error ")).map(str::to_owned);
    (acknowledged.unwrap_or(0), error, fs::read_to_string(log.path()).expect("strace's log"))
}

#[test]
#[ignore = "needs tools"]
fn every_acknowledged_batch_has_its_own_sync() {
    const SYNCS: [&str; 2] = ["-e", "trace=fdatasync,fsync"];
    if !has_strace() {
        return;
    }
    for backend in DURABLE {
        let count = |batches| {
            let directory = tempfile::tempdir().expect("a temporary directory");
            let (acknowledged, error, log) = traced(backend, directory.path(), &SYNCS, batches);
            assert_eq!((acknowledged, error), (batches as u64, None));
            log.lines().filter(|line| line.contains("sync(") && !line.contains("= -1")).count()
        };
        let batches = search::length(100) as usize;
        let idle = count(0);
        let syncs = count(batches) - idle;
        assert!(syncs >= batches, "{backend}: {syncs} syncs for {batches} batches");
        assert!(
            syncs <= batches + batches / 10 + 2,
            "{backend}: {syncs} syncs for {batches} batches, expected one per batch"
        );
    }
}

#[test]
#[ignore = "needs tools"]
fn the_log_costs_one_write_and_one_sync_per_batch() {
    // `-y` prints the path of each file descriptor.
    const CALLS: [&str; 3] = ["-y", "-e", "trace=fdatasync,pwrite64,rename,ftruncate,openat"];
    if !has_strace() {
        return;
    }
    // Few enough batches to fit in the first segment. The next segment is prepared concurrently, so its
    // system calls would make the counts unpredictable.
    let batches = 25;
    let count = |batches: usize| {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (acknowledged, error, log) = traced(Backend::Wal, directory.path(), &CALLS, batches);
        assert_eq!((acknowledged, error), (batches as u64, None));
        let is_of_log = |line: &&str| {
            !line.contains("/wal/spare") && (!line.contains("openat(") || line.contains("/wal/segment"))
        };
        let names = ["fdatasync(", "pwrite64(", "rename(", "ftruncate(", "openat("];
        names.map(|name| {
            let lines = log.lines().filter(is_of_log);
            lines.filter(|line| line.contains(name)).count()
        })
    };
    let idle = count(0);
    let busy = count(batches);
    let cost: Vec<_> = idle.iter().zip(busy).map(|(idle, busy)| busy - idle).collect();
    // Each batch costs one sync and two writes. The second write updates `last-commit`, without a sync.
    assert_eq!(cost, [batches, 2 * batches, 0, 0, 0]);
}

#[test]
#[ignore = "needs tools"]
fn a_failed_sync_is_fatal_and_loses_nothing_acknowledged() {
    if !has_strace() {
        return;
    }
    for backend in DURABLE {
        for at in [30, 31, 47] {
            let directory = tempfile::tempdir().expect("a temporary directory");
            let inject = format!("inject=fdatasync,fsync:error=EIO:when={at}");
            let options = ["-e", "trace=fdatasync,fsync", "-e", &inject];
            let (acknowledged, error, log) = traced(backend, directory.path(), &options, 200);
            assert!(log.contains("(INJECTED)"), "{backend}: no sync failure was injected");
            assert!(error.is_some(), "{backend}: a failed sync went unnoticed");
            assert!(acknowledged > 0, "{backend}: the sync failed before any batch was acknowledged");
            let found = left(backend, directory.path());
            assert!(
                found >= acknowledged && found <= acknowledged + 1,
                "{backend}: {acknowledged} acknowledged, {found} found"
            );
        }
    }
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-r").arg(from).arg(to).status();
    assert!(copied.is_ok_and(|status| status.success()), "a directory can be copied");
}

#[test]
#[ignore = "needs tools"]
fn a_full_disk_is_reported_and_loses_nothing_acknowledged() {
    for backend in DURABLE {
        // The larger disk fills up during a compaction or checkpoint.
        for mebibytes in [3, 28] {
            let Some(disk) = SmallDisk::mount(mebibytes) else {
                return;
            };
            let store = disk.store();
            let acknowledged = block_on(fill(backend, &store));
            let elsewhere = tempfile::tempdir().expect("a temporary directory");
            copy(&store, elsewhere.path());
            let (_, recovered) =
                block_on(recover(backend, &elsewhere.path().join("store"))).expect("the store opens");
            assert_eq!(recovered.findings, []);
            let found = recovered.groups.get(&GroupId(0)).map_or(0, |group| group.index.len() as u64);
            assert!(
                found >= acknowledged && found <= acknowledged + 1,
                "{backend}: {acknowledged} acknowledged, {found} found"
            );
        }
    }
}

/// Writes until the disk is full; returns how many batches were acknowledged.
async fn fill(backend: Backend, store: &Path) -> u64 {
    let (mut storage, _) = recover(backend, store).await.expect("the store opens");
    let payload = Bytes::from(vec![7; 50_000]);
    for number in 1.. {
        let ops = vec![accept(0, number, 1, payload.clone()), hard_state(0, 1, number)];
        let Err(error) = write(&mut *storage, ops).await else {
            assert!(number < 10_000, "{backend}: the disk never fills up");
            continue;
        };
        if !matches!(error, StorageError::NoRoom { .. }) {
            assert!(matches!(error, StorageError::Full { .. }), "{backend}: a full disk gave {error:?}");
            let again = write(&mut *storage, vec![hard_state(1, 1, 1)]).await;
            assert!(
                matches!(again, Err(StorageError::Poisoned(_))),
                "{backend}: after a full disk: {again:?}"
            );
        }
        // Closing stops background work in the directory. It may fail for lack of space, which is irrelevant
        // here.
        drop(storage.close().await);
        return number - 1;
    }
    unreachable!("the range is unbounded")
}

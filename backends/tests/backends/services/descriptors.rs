//! Each store waits while the process has no free file descriptor, and then continues.

use std::{
    env,
    fs::File,
    io::{self, Read as _},
    iter,
    process::Command,
    sync::Mutex,
};

use paxos::{
    FileSnapshots, GroupId, Slot, SnapshotStore as _, StateMachine as _, WriteOp, snapshot::SnapshotHeader,
};
use paxos_backends::kv;

use super::sql::{Replica, TABLE, insert};
use crate::support::{self, DURABLE, accept, block_on, hard_state};

const IS_LIMITED: &str = "PAXOS_TEST_FEW_DESCRIPTORS";

/// Holds all free descriptors, except while a store logs that it waits for one.
struct Hog {
    files: Vec<File>,
    is_active: bool,
    waiting: usize,
    waits: usize,
}

static HOG: Mutex<Hog> = Mutex::new(Hog { files: Vec::new(), is_active: false, waiting: 0, waits: 0 });

/// Returns the number of waits so far.
fn update(change: impl FnOnce(&mut Hog)) -> usize {
    let mut hog = HOG.lock().unwrap();
    change(&mut hog);
    if hog.is_active && hog.waiting == 0 {
        hog.files.extend(iter::from_fn(|| File::open("/dev/null").ok()));
    } else {
        hog.files.clear();
    }
    hog.waits
}

struct Log;

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        if text.contains("no file descriptor is free") {
            update(|hog| {
                hog.waiting += 1;
                hog.waits += 1;
            });
        } else if text.contains("descriptor is free again") {
            update(|hog| hog.waiting -= 1);
        } else {
            assert!(!text.contains("damaged"), "{text}");
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `work` without a free descriptor.
fn starved<T>(work: impl FnOnce() -> T) -> T {
    update(|hog| hog.is_active = true);
    let result = work();
    update(|hog| hog.is_active = false);
    result
}

/// Runs `test` in a process of its own with a low limit. At least one operation must wait.
fn with_few_descriptors(name: &str, test: fn()) {
    if env::var_os(IS_LIMITED).is_some() {
        tracing_subscriber::fmt().with_writer(|| Log).init();
        test();
        return assert!(update(|_| {}) > 0);
    }
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -n 128 && exec \"$0\" \"$@\""]).arg(env::current_exe().unwrap());
    shell.arg(format!("services::descriptors::{name}")).args(["--exact", "--include-ignored"]);
    let output = shell.env(IS_LIMITED, "1").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
}

#[test]
#[ignore = "slow"]
fn logs_wait() {
    with_few_descriptors("logs_wait", || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for backend in DURABLE {
            let directory = tempfile::tempdir().unwrap();
            let (mut log, _) = runtime.block_on(support::recover(backend, directory.path())).unwrap();
            let group = GroupId(1);
            for slot in 1..=10 {
                let ops = vec![hard_state(1, 1, 0), accept(1, slot, 1, vec![7; 1 << 20].into())];
                starved(|| runtime.block_on(support::write(&mut *log, ops))).unwrap();
            }
            let read = starved(|| runtime.block_on(log.read(group, Slot(1)..Slot(11), usize::MAX)));
            assert_eq!(read.unwrap().len(), 10, "{backend}");
            starved(|| runtime.block_on(log.check_files())).unwrap();
            let trim = vec![WriteOp::Trim { group, upto: Slot(9) }];
            starved(|| runtime.block_on(support::write(&mut *log, trim))).unwrap();
            while starved(|| runtime.block_on(log.reclaim())).unwrap() {}
            starved(|| runtime.block_on(log.close())).unwrap();
            drop(log);
            let (_, recovered) = block_on(support::recover(backend, directory.path())).unwrap();
            assert!(recovered.findings.is_empty() && recovered.groups[&group].index.len() == 1, "{backend}");
        }
    });
}

#[test]
#[ignore = "slow"]
fn key_value_engines_wait() {
    with_few_descriptors("key_value_engines_wait", || {
        for plugin in [&kv::REDB, &kv::LEVELDB] {
            let directory = tempfile::tempdir().unwrap();
            let engine = starved(|| (plugin.open)(directory.path())).unwrap();
            for key in 0..3 {
                starved(|| engine.commit(&[(&[key], Some(b"value"))])).unwrap();
                assert_eq!(starved(|| engine.view()?.get(&[key])).unwrap().unwrap(), b"value");
            }
            starved(|| engine.check_files()).unwrap();
            starved(|| engine.scrub(&mut Vec::new())).unwrap();
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_database_and_its_snapshots_wait() {
    with_few_descriptors("a_database_and_its_snapshots_wait", || {
        let mut replica = Replica::new(TABLE);
        let directory = tempfile::tempdir().unwrap();
        let store = FileSnapshots::open(directory.path()).unwrap();
        starved(|| replica.call([insert(1)])).unwrap();
        assert_eq!(starved(|| replica.ask("SELECT k FROM t")), "1");
        let upto = replica.machine.applied();
        let header = SnapshotHeader { upto, ..SnapshotHeader::default() };
        let source = starved(|| replica.machine.snapshot()).unwrap();
        starved(|| store.save(&header, source)).unwrap();
        assert_eq!(starved(|| store.newest(header.group)).unwrap().newest.unwrap().upto, upto);
        let mut bytes = Vec::new();
        starved(|| store.open(header.group, upto)).unwrap().read_to_end(&mut bytes).unwrap();
        starved(|| replica.machine.restore(upto, &mut &bytes[..])).unwrap();
        starved(|| replica.call([insert(2)])).unwrap();
        assert_eq!(starved(|| replica.ask("SELECT k FROM t")), "1 2");
    });
}

//! Other file systems, and other programs that open the files.

use std::{fs, path::Path, process::Command};

use bytes::Bytes;
use paxos::{GroupId, Slot, testing::storage::crashes::writer};
use paxos_backends::Backend;

use crate::support::{accept, block_on, missing, recover, write};

/// Opens, compacts and closes a database with the original library, and prints its error.
const LEVELDB: &str = "
import sys
from ctypes import *
from ctypes.util import find_library
library, error = CDLL(find_library('leveldb')), c_char_p()
library.leveldb_options_create.restype = library.leveldb_open.restype = c_void_p
database = c_void_p(library.leveldb_open(c_void_p(library.leveldb_options_create()), sys.argv[1].encode(), byref(error)))
if database:
    if sys.argv[2] == 'true': library.leveldb_compact_range(database, None, c_size_t(0), None, c_size_t(0))
    library.leveldb_close(database)
print(error.value)";

fn open_with_leveldb(store: &Path, compacts: bool) -> Option<String> {
    let output = Command::new("python3")
        .args(["-c", LEVELDB])
        .arg(store.join("leveldb"))
        .arg(compacts.to_string())
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().into())
}

#[test]
#[ignore = "needs tools"]
fn leveldb_itself_is_locked_out_of_a_running_store_and_may_rewrite_a_closed_one() {
    let store = tempfile::tempdir().unwrap();
    let payload = Bytes::from(vec![7; 1_000]);
    block_on(async {
        for round in 0..4 {
            let (mut storage, recovered) = recover(Backend::LevelDb, store.path()).await.unwrap();
            let read = storage.read(GroupId(1), Slot(1)..Slot::MAX, usize::MAX).await.unwrap();
            assert!(recovered.findings.is_empty() && read.iter().all(|(_, it)| it.entry.payload == payload));
            assert_eq!(read.len() as u64, 100 * round);
            let ops = (1..=100).map(|slot| accept(1, 100 * round + slot, 1, payload.clone()));
            write(&mut *storage, ops.collect()).await.unwrap();
            let Some(error) = open_with_leveldb(store.path(), false) else { return missing("libleveldb1d") };
            assert!(error.contains("LOCK"), "{error}");
            storage.close().await.unwrap();
            assert_eq!(open_with_leveldb(store.path(), round == 1).unwrap(), "None");
        }
    });
}

#[test]
#[ignore = "needs tools"]
fn without_preallocation_a_commit_does_not_wait_for_its_segment_to_be_filled() {
    let store = tempfile::tempdir().unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut strace = Command::new("strace");
    strace.args([
        "-f",
        "-y",
        "-e",
        "trace=fallocate,pwrite64",
        "-e",
        "inject=fallocate:error=EOPNOTSUPP",
        "-o",
    ]);
    strace.arg(log.path()).arg(std::env::current_exe().unwrap()).env("PAXOS_TEST_BACKEND", "wal");
    let arguments = ["crash::writer_process", "--exact", "--nocapture", "--test-threads=1"];
    let Ok(output) = writer(strace, &arguments, store.path(), Some(200)).output() else {
        return missing("strace");
    };
    assert!(String::from_utf8_lossy(&output.stdout).contains("batch 200"));
    let trace = fs::read_to_string(log).unwrap();
    assert!(!trace.lines().any(|call| call.contains("pwrite64(") && call.contains("spare-0000000000000001")));
    assert!(trace.contains("(INJECTED)") && store.path().join("headroom").exists());
}

//! Tests of which directories can be opened, by which owner, and of the errors for those that cannot.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
};

use paxos::{ClusterId, NodeId, StorageError, record, storage::Owner};
use paxos_backends::Backend;

use crate::support::{DURABLE, OWNER, block_on, hard_state, open, recover, write};

const DIRECTORY: &str = "PAXOS_TEST_HOLD";

fn used(backend: Backend) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    block_on(async {
        let (mut storage, _) = recover(backend, directory.path()).await.expect("a new store");
        write(&mut *storage, vec![hard_state(0, 1, 0)]).await.expect("the write succeeds");
        storage.close().await.expect("the store closes");
    });
    directory
}

fn refusal(backend: Backend, directory: &Path, owner: Owner) -> StorageError {
    let opened = paxos_backends::open(backend, directory, owner);
    opened.map(drop).expect_err("opening fails")
}

#[test]
fn directories_are_created_with_their_parents() {
    for backend in DURABLE {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let nested = directory.path().join("a/b/c");
        let (_, recovered) = block_on(recover(backend, &nested)).expect("a new store");
        assert_eq!(recovered.groups.len(), 0);
    }
}

#[test]
fn opening_with_the_wrong_cluster_or_node_names_the_owner() {
    for backend in DURABLE {
        let directory = used(backend);
        let other_owner = Owner { cluster: ClusterId(0xBAD), ..OWNER };
        let error = refusal(backend, directory.path(), other_owner).to_string();
        assert!(error.contains("cluster 000000000000beef") && error.contains("0000000000000bad"), "{error}");
        let other = Owner { node: NodeId(3), ..OWNER };
        let error = refusal(backend, directory.path(), other).to_string();
        assert!(error.contains("belongs to node 2, not to 3"), "{error}");
        assert!(error.contains(&directory.path().display().to_string()), "{error}");
    }
}

#[test]
fn memory_refuses_the_directory_of_a_durable_backend() {
    for backend in DURABLE {
        let directory = used(backend);
        let error = refusal(Backend::Memory, directory.path(), OWNER).to_string();
        assert!(error.contains(backend.name()) && error.contains("memory"), "{error}");
    }
}

#[test]
fn a_newer_format_is_rejected() {
    for backend in DURABLE {
        let directory = used(backend);
        let file = directory.path().join("identity");
        let text = fs::read_to_string(&file).expect("the identity file");
        let (fields, _) = text.rsplit_once("checksum ").expect("a checksum");
        let current = record::VERSION;
        let next = record::VERSION + 1;
        let newer = fields.replace(&format!("format {current}"), &format!("format {next}"));
        assert_ne!(newer, fields);
        let checksum = crc32c::crc32c(newer.as_bytes());
        fs::write(&file, format!("{newer}checksum {checksum:08x}\n")).expect("a writable file");
        let error = refusal(backend, directory.path(), OWNER);
        assert!(matches!(error, StorageError::WrongFormat { .. }), "{error:?}");
        let expected = format!("format {next}, but this version supports format {current}");
        assert!(error.to_string().contains(&expected), "{error}");
    }
}

#[test]
fn data_without_an_identity_is_not_overwritten() {
    for backend in DURABLE {
        let directory = used(backend);
        fs::remove_file(directory.path().join("identity")).expect("a file");
        let error = refusal(backend, directory.path(), OWNER);
        assert!(matches!(error, StorageError::Corrupt(_)), "{error:?}");
    }
}

#[test]
fn a_missing_database_is_not_treated_as_empty() {
    for (backend, data) in
        [(Backend::Wal, "wal"), (Backend::LevelDb, "leveldb"), (Backend::Sqlite, "sqlite.db")]
    {
        let directory = used(backend);
        let data = directory.path().join(data);
        if data.is_dir() {
            fs::remove_dir_all(data).expect("a directory");
        } else {
            fs::remove_file(data).expect("a file");
        }
        let opened = block_on(recover(backend, directory.path())).map(drop);
        assert!(matches!(opened, Err(StorageError::Corrupt(_))), "{backend}: {opened:?}");
    }
}

#[test]
fn a_store_cannot_be_open_twice() {
    for backend in DURABLE {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = open(backend, directory.path()).expect("a new store");
        let error = refusal(backend, directory.path(), OWNER);
        assert!(matches!(error, StorageError::Locked { .. }), "{error:?}");
        drop(first);
        open(backend, directory.path()).map(drop).expect("the lock has been released");
    }
}

/// Not a test: the entry point of a process that holds the store open until it is killed.
#[test]
fn holder_process() {
    let Ok(directory) = std::env::var(DIRECTORY) else {
        return;
    };
    let held = open(Backend::LevelDb, directory.as_ref()).expect("a new store");
    println!("\nholding");
    std::thread::sleep(std::time::Duration::from_mins(1));
    drop(held);
}

#[test]
fn a_second_process_is_locked_out_until_the_first_exits() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut holder = Command::new(std::env::current_exe().expect("the path of the test binary"))
        .args(["opening::holder_process", "--exact", "--nocapture"])
        .env(DIRECTORY, directory.path())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a second process");
    let lines = BufReader::new(holder.stdout.take().expect("piped")).lines();
    let is_holding = lines.map_while(Result::ok).any(|line| line == "holding");
    let error = is_holding.then(|| refusal(Backend::LevelDb, directory.path(), OWNER));
    holder.kill().expect("the process is killed");
    holder.wait().expect("the process exits");
    let error = error.expect("the second process opened the store");
    assert!(matches!(error, StorageError::Locked { .. }), "{error:?}");
    assert!(error.to_string().contains("in use by another process"), "{error}");
    open(Backend::LevelDb, directory.path()).map(drop).expect("a dead process holds no lock");
}

#[test]
fn a_path_that_cannot_be_a_directory_gives_a_clear_error() {
    for backend in DURABLE {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        for path in [file.path().to_owned(), file.path().join("below")] {
            let error = refusal(backend, &path, OWNER);
            assert!(matches!(error, StorageError::Io { .. }), "{error:?}");
            let text = error.to_string();
            assert!(text.contains("creating the data directory"), "{text}");
            assert!(text.contains(&path.display().to_string()), "{text}");
        }
    }
}

#[test]
fn backend_names_round_trip() {
    for backend in Backend::ALL {
        assert_eq!(backend.to_string().parse(), Ok(backend));
        assert!(backend.is_built_in(), "the tests are built with all backends");
    }
    let unknown = "rocksdb".parse::<Backend>().expect_err("there is no such backend");
    assert_eq!(
        unknown.to_string(),
        "unknown storage backend \"rocksdb\"; expected one of: memory, wal, leveldb, sqlite"
    );
}

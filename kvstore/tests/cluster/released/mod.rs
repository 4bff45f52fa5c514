//! Data stored by earlier releases opens with every key, value and revision, and with the same digest.
//!
//! The archives in `tests/fixtures/` are data directories of nodes that ran those releases and were stopped
//! with `kill -9`.

#[cfg(all(feature = "wal", feature = "archive"))]
mod clusters;
mod directories;
mod types;

use std::{collections::BTreeMap, path::Path, process::Command, time::Duration};

use bytes::BytesMut;
use kvstore::{
    engine::{Machine, Operation, codec, op, session_limits},
    resp::Value,
};
use paxos::{
    ClusterId, FileSnapshots, Group, GroupId, Member, Membership, Node, NodeId, Read, sessions::Sessions,
    storage::Owner,
};
use paxos_backends::Backend;
use paxos_transports::tcp::{Tcp, TcpConfig};

/// A key's value and revision.
type Contents = BTreeMap<Vec<u8>, (Vec<u8>, i64)>;

/// Replays the commands that were sent to the node that wrote the archives `bf358fe-{leveldb,sqlite,wal}`.
fn expected() -> Contents {
    let mut contents = Contents::new();
    let mut revision = 0;
    let mut set = |key: String, value: Vec<u8>| {
        revision += 1;
        contents.insert(key.into_bytes(), (value, revision));
    };
    set("up".into(), b"1".into());
    // The node's announcement of its addresses used one revision.
    set("gone".into(), Vec::new());
    (0..1_500).for_each(|key| set(format!("key:{key}"), format!("value {key} ").repeat(key % 7).into()));
    (1..=250).for_each(|count: i32| set("counter".into(), count.to_string().into()));
    set("bin".into(), (0..=u8::MAX).collect());
    set("big".into(), b"0123456789".repeat(8_000));
    set("empty".into(), Vec::new());
    // A snapshot was taken here.
    (1_400..2_000).for_each(|key| set(format!("key:{key}"), format!("later {key}").into()));
    (0..200).for_each(|_| set("gone".into(), Vec::new()));
    (1..=10).for_each(|turn| set("counter".into(), (250 - 7 * turn).to_string().into()));
    let mut log = Vec::new();
    for line in 0..100 {
        log.extend_from_slice(format!("line {line}\n").as_bytes());
        set("log".into(), log.clone());
    }
    (0..200).for_each(|key| drop(contents.remove(format!("key:{key}").as_bytes())));
    contents.remove(&b"gone"[..]);
    let binary = contents.remove(&b"bin"[..]).expect("it was set");
    contents.insert(b"bin\x00\xff\r\n".into(), binary);
    contents
}

async fn ask(group: &Group, operation: Operation, args: &[&[u8]]) -> Value {
    let query = codec::encoded(0, operation.code, args.iter().copied()).freeze();
    let reply = group.query(Read::Linearizable, query).await.expect("an answer");
    Value::take(&mut BytesMut::from(&reply[..])).expect("a reply").expect("a complete reply")
}

async fn contents(group: &Group) -> Contents {
    let mut found = Contents::new();
    let mut cursor = "0".to_owned();
    while cursor != (16_384_u64 << 39).to_string() {
        let page = ask(group, op::SCAN, &[cursor.as_bytes(), b"16384", b"COUNT", b"1000"]).await;
        let Value::Array(page) = page else { panic!("{page:?}") };
        let [Value::Integer(next), Value::Array(keys)] = &page[..] else { panic!("{page:?}") };
        cursor = next.to_string();
        for key in keys {
            let Value::Bulk(key) = key else { panic!("{key:?}") };
            let value = ask(group, op::GET, &[key]).await;
            let revision = ask(group, op::REVISION, &[key]).await;
            let (Value::Bulk(value), Value::Integer(revision)) = (value, revision) else { panic!("{key:?}") };
            found.insert(key.to_vec(), (value.to_vec(), revision));
        }
    }
    found
}

/// Unpacks `fixtures/NAME.tar.xz`, or only these `folders` of it.
fn unpack(name: &str, folders: &[&str]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/{name}.tar.xz"));
    let unpacked =
        Command::new("tar").arg("-C").arg(directory.path()).arg("-xJf").arg(&archive).args(folders).status();
    assert!(
        unpacked.is_ok_and(|status| status.success()),
        "tar and xz are needed to unpack {}",
        archive.display()
    );
    directory
}

/// Opens the archived data directory twice, and returns its contents and digest.
fn opened(archive: &str, backend: Backend) -> (Contents, String) {
    let directory = unpack(archive, &[]);
    let data = directory.path().join("data");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let found: Vec<_> = (0..2).map(|_| runtime.block_on(open(&data, backend))).collect();
    assert!(found[0] == found[1], "the contents changed on reopening");
    found.into_iter().next().expect("it was opened")
}

async fn open(data: &Path, backend: Backend) -> (Contents, String) {
    let identity = std::fs::read_to_string(data.join("identity")).expect("a store has an identity");
    let cluster = identity
        .lines()
        .find_map(|line| line.strip_prefix("cluster "))
        .expect("the identity names the cluster");
    let cluster = ClusterId(u64::from_str_radix(cluster, 16).expect("a number"));
    let storage =
        paxos_backends::open(backend, data, Owner { cluster, node: NodeId(1) }).expect("the store opens");
    let transport = Tcp::bind(TcpConfig::new("127.0.0.1:0")).expect("a port");
    let snapshots = FileSnapshots::open(data.join("snapshots")).expect("the snapshots open");
    let node = Node::builder(storage, transport).snapshots(snapshots).spawn().await.expect("the node starts");
    assert!(node.findings().is_empty(), "{:?}", node.findings());
    let members = Membership::new([Member::voter(NodeId(1), "127.0.0.1:17611")]);
    let machine = Sessions::with_limits(Machine::default(), session_limits());
    let group = node.add_group(GroupId(0), members, machine).await.expect("the group starts");
    let found =
        tokio::time::timeout(Duration::from_secs(30), contents(&group)).await.expect("the group responds");
    let status = group.status().await;
    assert!(status.halted.is_none() && status.replica.damaged == 0, "{status:?}");
    node.shutdown().await.expect("the node shuts down");
    (found, format!("{:016x}", status.digest.expect("a digest")))
}

fn assert_opens_intact(backend: Backend, digest: &str) {
    let (found, found_digest) = opened(&format!("bf358fe-{backend}"), backend);
    let expected = expected();
    for (key, contents) in &expected {
        assert_eq!(found.get(key), Some(contents), "{}", key.escape_ascii());
    }
    assert_eq!(found.len(), expected.len());
    assert_eq!(found_digest, digest, "the log replays to another state");
}

#[cfg(feature = "wal")]
#[test]
fn wal_data_of_the_first_release_opens_intact() {
    assert_opens_intact(Backend::Wal, "870fc2496883793d");
}

#[cfg(feature = "leveldb")]
#[test]
fn leveldb_data_of_the_first_release_opens_intact() {
    assert_opens_intact(Backend::LevelDb, "9f2f060ccbcd87ad");
}

#[cfg(feature = "sqlite")]
#[test]
fn sqlite_data_of_the_first_release_opens_intact() {
    assert_opens_intact(Backend::Sqlite, "60904904cdad693e");
}

/// The archive has no snapshot. Its log contains every operation of cluster version 1, including some that
/// failed.
#[cfg(feature = "wal")]
#[test]
fn every_operation_of_the_first_release_replays_with_the_same_result() {
    let (found, digest) = opened("bf358fe-operations", Backend::Wal);
    let found: Vec<(String, String, i64)> = found
        .into_iter()
        .map(|(key, (value, revision))| {
            (key.escape_ascii().to_string(), value.escape_ascii().to_string(), revision)
        })
        .collect();
    let expected = [
        ("a", "swapped value", 24),
        ("c", "345", 14),
        ("e", "", 15),
        ("last", "1", 30),
        ("n", "40", 20),
        ("{tag}1", "\\x00\\xff\\r\\n", 27),
    ];
    let expected = expected.map(|(key, value, revision)| (key.to_owned(), value.to_owned(), revision));
    assert_eq!(found, expected);
    assert_eq!(digest, "19ace71acd089439");
}

//! Data of release f5dd332: values of every type, users and scripts, on each storage engine and in a backup.
//!
//! Each archive holds either `data`, the directory of a node that was stopped with `kill -9`, or a `backup`.
//! The file `told` holds that release's replies to a full dump. The ignored test `write_archives` creates the
//! archives. It needs the release's binary, `kvstore-f5dd332`, in the directory named by `KVSTORE_RELEASED`.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use kvstore_testkit::{HOST, eventually, free_ports, program};
use redis::Connection;

use crate::everything::{after, ask, before, text, values, words};

/// The prefix of the archive names.
const RELEASE: &str = "f5dd332";

/// Dumps the state that only a data directory preserves: a cached script, revisions, and the digest.
fn local_state(client: &mut Connection) -> String {
    let mut dump = String::new();
    for query in [
        "EVALSHA_RO 1fa00e76656cc152ad327c13fe365858fd7be306 0",
        "SELECT 0",
        "KV.REV text",
        "KV.REV large-set",
        // A backup does not preserve a consumer's seen time.
        "XINFO STREAM stream FULL COUNT 0",
    ] {
        writeln!(dump, "{query}: {}", text(&ask(client, &words(query))))
            .expect("writing to a string cannot fail");
    }
    let digest = eventually("the state machine is idle and reports its digest", || {
        let status: String = redis::cmd("KV.STATUS").query(client).expect("a status");
        let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
        status["groups"][0]["digest"].as_str().map(str::to_owned).ok_or("no digest")
    });
    dump + &format!("digest {digest:?}\n")
}

/// A single-node cluster, killed on drop. It always advertises the same addresses, because the digest covers
/// them.
struct Node {
    process: Child,
    port: u16,
}

impl Node {
    fn start(program: &Path, storage: &str, data: &Path, more: &[&str]) -> Self {
        let ports = free_ports(3);
        let [peer, resp, http] = [0, 1, 2].map(|at| format!("{HOST}:{}", ports[at]));
        let mut command = Command::new(program);
        command.args(["serve", "--id", "1", "--storage", storage, "--data-dir"]).arg(data).args(more);
        if data.exists() {
            // Raising the cluster version would change the digest.
            command.args(["--peer", &peer, "--hold-level"]);
        } else {
            command.args(["--cluster", &format!("1={peer}")]);
        }
        command.args([
            "--resp",
            &resp,
            "--http",
            &http,
            "--advertise-resp",
            "db:1",
            "--advertise-http",
            "db:2",
        ]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Self { process: command.spawn().expect("the node starts"), port: ports[1] }
    }

    /// Connects and waits until the cluster version supports TTLs.
    fn client(&self) -> Connection {
        let client = redis::Client::open(format!("redis://{HOST}:{}/", self.port)).expect("an address");
        eventually("the node serves", || {
            let mut connection = client.get_connection()?;
            redis::cmd("PEXPIRETIME").arg("text").query::<i64>(&mut connection).map(|_| connection)
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn archive(of: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/{RELEASE}-{of}.tar.xz"))
}

fn tar(words: &[&str], directory: &Path, archive: &Path, names: &[&str]) {
    let done = Command::new("tar").args(words).arg(archive).arg("-C").arg(directory).args(names).status();
    assert!(done.is_ok_and(|status| status.success()), "tar and xz are needed for {}", archive.display());
}

/// Unpacks an archive. Also returns the dump that the release produced.
fn unpacked(of: &str) -> (tempfile::TempDir, String) {
    let directory = tempfile::tempdir().expect("a directory");
    tar(&["-xJf"], directory.path(), &archive(of), &[]);
    let dump = fs::read_to_string(directory.path().join("told")).expect("the archive has a dump");
    (directory, dump)
}

fn assert_same_dump(found: &str, expected: &str) {
    for (found, expected) in found.lines().zip(expected.lines()) {
        assert_eq!(found, expected);
    }
    assert_eq!(found.lines().count(), expected.lines().count());
}

fn assert_opens_intact(storage: &str) {
    let (directory, expected) = unpacked(storage);
    for _ in 0..2 {
        let node = Node::start(Path::new(program()), storage, &directory.path().join("data"), &[]);
        let mut client = node.client();
        assert_same_dump(&(values(&mut client) + &local_state(&mut client)), &expected);
    }
}

#[cfg(feature = "wal")]
#[test]
fn wal_data_with_all_types_opens_intact() {
    assert_opens_intact("wal");
}

#[cfg(feature = "leveldb")]
#[test]
fn leveldb_data_with_all_types_opens_intact() {
    assert_opens_intact("leveldb");
}

#[cfg(feature = "sqlite")]
#[test]
fn sqlite_data_with_all_types_opens_intact() {
    assert_opens_intact("sqlite");
}

#[cfg(feature = "wal")]
#[test]
fn a_backup_with_all_types_is_restored_intact() {
    let (directory, expected) = unpacked("backup");
    let backup = directory.path().join("backup").display().to_string();
    let verified = kvstore_testkit::run(&["backup", "verify", &backup]);
    assert!(verified.status.success(), "{}", String::from_utf8_lossy(&verified.stderr));
    let data = directory.path().join("data");
    let node = Node::start(Path::new(program()), "wal", &data, &["--restore", &backup]);
    assert_same_dump(&values(&mut node.client()), &expected);
}

#[test]
#[ignore = "not a test: regenerates the archives with the release's binary"]
fn write_archives() {
    let directory =
        std::env::var_os("KVSTORE_RELEASED").expect("KVSTORE_RELEASED names the program's directory");
    let program = &Path::new(&directory).join(format!("kvstore-{RELEASE}"));
    for storage in ["wal", "leveldb", "sqlite"] {
        let directory = tempfile::tempdir().expect("a directory");
        let directory = directory.path();
        let node = Node::start(program, storage, &directory.join("data"), &[]);
        let mut client = node.client();
        before().iter().for_each(|command| _ = ask(&mut client, command));
        ask(&mut client, &words("KV.SNAPSHOT SAVE"));
        after().iter().for_each(|command| _ = ask(&mut client, command));
        let values = values(&mut client);
        fs::write(directory.join("told"), values.clone() + &local_state(&mut client)).expect("a file");
        if storage == "wal" {
            let endpoint = format!("{HOST}:{}", node.port);
            let save = ["backup", "save", "--endpoints", &endpoint];
            let file = directory.join("backup");
            let saved = Command::new(program).args(save).arg(file).stdout(Stdio::null()).status();
            assert!(saved.expect("the program runs").success());
        }
        drop(node);
        tar(&["--sparse", "-cJf"], directory, &archive(storage), &["data", "told"]);
        if storage == "wal" {
            fs::write(directory.join("told"), values).expect("a file");
            tar(&["-cJf"], directory, &archive("backup"), &["backup", "told"]);
        }
    }
}

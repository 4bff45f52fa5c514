//! The data directories and the backup of each release from 0.2.0 on.
//!
//! `fixtures/COMMIT.tar.xz` has a folder for each log backend and value store, with the `data` of a node that had values of
//! every type, a snapshot and later writes. In each folder, `expected` is the release's own [`dump`].

use std::{
    fmt::Write as _,
    fs,
    path::Path,
    process::{Command, Stdio},
};

use kvstore::engine::ClusterVersion;
use kvstore_resp::number::hexadecimal;
use kvstore_testkit::{HOST, Processes, eventually, free_ports, program};
use redis::{Connection, FromRedisValue, ToRedisArgs, Value, cmd};
use sha2::{Digest as _, Sha256};

use super::unpack;

/// The folders of an archive, whether this build can open each, and its flags.
const FOLDERS: [(&str, bool, &str); 6] = [
    ("wal", cfg!(feature = "wal"), "--storage wal"),
    ("leveldb", cfg!(feature = "leveldb"), "--storage leveldb"),
    ("sqlite", cfg!(feature = "sqlite"), "--storage sqlite"),
    ("backup", cfg!(feature = "wal"), "--storage wal"),
    ("fjall-wal", cfg!(all(feature = "wal", feature = "fjall")), "--storage wal --value-cache 1mb"),
    (
        "redb-wal",
        cfg!(all(feature = "wal", feature = "redb")),
        "--storage wal --value-cache 1mb --value-storage redb",
    ),
];

/// A reply as Python prints it, which is the notation of `expected`.
fn repr(value: &Value) -> String {
    match value {
        Value::Nil => "None".into(),
        Value::Int(number) => number.to_string(),
        Value::SimpleString(text) => repr(&Value::BulkString(text.clone().into())),
        Value::BulkString(bytes) if bytes.contains(&b'\'') => {
            format!("b\"{}\"", bytes.escape_ascii().to_string().replace("\\'", "'"))
        }
        Value::BulkString(bytes) => format!("b'{}'", bytes.escape_ascii()),
        Value::Array(items) => list(items.iter().map(repr)),
        other => panic!("{other:?}"),
    }
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(", "))
}

fn ask<T: FromRedisValue>(client: &mut Connection, name: &str, args: impl ToRedisArgs) -> T {
    cmd(name).arg(args).query(client).unwrap_or_else(|error| panic!("{name}: {error}"))
}

fn sorted(client: &mut Connection, name: &str, arg: &[u8]) -> Vec<Vec<u8>> {
    let mut items: Vec<Vec<u8>> = ask(client, name, arg);
    items.sort();
    items
}

fn strings(items: &[Vec<u8>]) -> String {
    list(items.iter().map(|item| repr(&Value::BulkString(item.clone()))))
}

/// The name and the last delivered id of each consumer group, with the id, consumer and count of its pending entries.
fn consumer_groups(client: &mut Connection, key: &[u8]) -> String {
    let groups: Vec<Vec<Value>> = ask(client, "XINFO", ("GROUPS", key));
    list(groups.iter().map(|group| {
        let Value::BulkString(name) = &group[1] else { panic!("{group:?}") };
        let pending: Vec<Vec<Value>> = ask(client, "XPENDING", (key, name, "-", "+", 1000));
        let pending =
            pending.iter().map(|it| format!("({}, {}, {})", repr(&it[0]), repr(&it[1]), repr(&it[3])));
        format!("({}, {}, {})", repr(&group[1]), repr(&group[7]), list(pending))
    }))
}

fn contents(client: &mut Connection, key: &[u8], kind: &str) -> Vec<u8> {
    let text = match kind {
        "string" => return ask(client, "GET", key),
        "list" => repr(&ask(client, "LRANGE", (key, 0, -1))),
        "set" => strings(&sorted(client, "SMEMBERS", key)),
        "zset" => repr(&ask(client, "ZRANGE", (key, 0, -1, "WITHSCORES"))),
        "hash" => {
            let fields = sorted(client, "HKEYS", key);
            let values = repr(&ask(client, "HMGET", (key, &fields)));
            let expiry_times = repr(&ask(client, "HPEXPIRETIME", (key, "FIELDS", fields.len(), &fields)));
            format!("({}, {values}, {expiry_times})", strings(&fields))
        }
        _ => format!("({}, {})", repr(&ask(client, "XRANGE", (key, "-", "+"))), consumer_groups(client, key)),
    };
    text.into()
}

/// A line for each key, with a hash of its contents, its revision, and unless it is a plain string its type, expiry time
/// and database. Then the users and the function libraries.
fn dump(client: &mut Connection) -> Vec<String> {
    let mut lines = Vec::new();
    for database in 0..16 {
        let () = ask(client, "SELECT", database);
        for key in sorted(client, "KEYS", b"*") {
            let kind: String = ask(client, "TYPE", &key);
            let expires_at: i64 = ask(client, "PEXPIRETIME", &key);
            let hash = hexadecimal(&Sha256::digest(contents(client, &key, &kind)));
            let revision: u64 = ask(client, "KV.REV", &key);
            let mut line = format!("{} {} {revision}", repr(&Value::BulkString(key)), &hash[..16]);
            if (kind.as_str(), expires_at, database) != ("string", -1, 0) {
                write!(line, " {kind} {expires_at} {database}").expect("writing to a string cannot fail");
            }
            lines.push(line);
        }
    }
    let users = sorted(client, "ACL", b"LIST").into_iter().map(|user| String::from_utf8(user).expect("text"));
    lines.extend(users.filter(|user| !user.starts_with("user default")));
    let libraries: Vec<Value> = ask(client, "FUNCTION", ("LIST", "WITHCODE"));
    let mut libraries: Vec<_> = libraries.iter().map(repr).collect();
    libraries.sort();
    [lines, libraries].concat()
}

/// Starts a node on `folder`, and connects to it once the cluster has the newest version and an identity.
fn start(folder: &Path, flags: &str, password: Option<&str>) -> (Processes, Connection) {
    let ports = free_ports(3);
    let [peer, resp, http] = [0, 1, 2].map(|at| format!("{HOST}:{}", ports[at]));
    let data = folder.join("data");
    let mut command = Command::new(program());
    command.args(["serve", "--id", "1", "--resp", &resp, "--http", &http, "--data-dir"]).arg(&data);
    if data.exists() {
        command.args(["--peer", &peer]);
    } else {
        command.args(["--cluster", &format!("1={peer}"), "--restore"]).arg(folder.join("backup"));
    }
    if let Some(password) = password {
        let file = folder.join("password");
        fs::write(&file, password).expect("the password is written");
        command.arg("--password-file").arg(file);
    }
    let mut nodes = Processes::new(folder);
    nodes.start(1, command.args(flags.split(' ')).stdin(Stdio::null()).stdout(Stdio::null()));
    let login = password.map_or_default(|password| format!(":{password}@"));
    let client = redis::Client::open(format!("redis://{login}{resp}/")).expect("an address");
    let client = eventually("the node is upgraded", || {
        let mut client = client.get_connection().map_err(|error| error.to_string())?;
        let status: String = cmd("KV.STATUS").query(&mut client).map_err(|error| error.to_string())?;
        let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
        // It is refused until the node has loaded its users.
        cmd("SELECT").arg(0).exec(&mut client).map_err(|error| error.to_string())?;
        let is_upgraded = status["level"] == ClusterVersion::NEWEST.0 && status["identity"].is_string();
        if is_upgraded && status["ready"] == true { Ok(client) } else { Err(status.to_string()) }
    });
    (nodes, client)
}

fn assert_opens_whole(commit: &str, folders: &[(&str, bool, &str)]) {
    for (name, _, flags) in folders.iter().filter(|(_, is_built, _)| *is_built) {
        let directory = unpack(commit, &[name]);
        let folder = directory.path().join(name);
        let expected = fs::read_to_string(folder.join("expected")).expect("the archive has a dump");
        for ordinal in ["first", "second"] {
            let (_node, mut client) = start(&folder, flags, None);
            let found = dump(&mut client);
            for (found, expected) in found.iter().zip(expected.lines()) {
                assert_eq!(found, expected, "{name}, at the {ordinal} start");
            }
            assert_eq!(found.len(), expected.lines().count(), "{name}, at the {ordinal} start");
        }
    }
}

#[test]
fn the_data_of_0_2_0_opens_whole() {
    // It had no value stores.
    assert_opens_whole("debf896", &FOLDERS[..4]);
}

#[test]
fn the_data_of_0_2_1_opens_whole() {
    assert_opens_whole("8fe12f38", &FOLDERS);
}

#[test]
fn the_data_of_0_2_2_opens_whole() {
    assert_opens_whole("5ef03584", &FOLDERS);
}

#[test]
fn the_data_of_0_2_3_opens_whole() {
    assert_opens_whole("518f83f3", &FOLDERS);
}

#[test]
fn the_data_of_0_2_4_opens_whole() {
    assert_opens_whole("458d6b5e", &FOLDERS);
}

#[test]
fn the_data_of_0_2_5_opens_whole() {
    assert_opens_whole("ae6a10f4", &FOLDERS);
}

#[test]
fn the_data_of_0_2_6_opens_whole() {
    assert_opens_whole("b2e4e3e5", &FOLDERS);
}

#[test]
fn the_data_of_0_3_0_opens_whole() {
    assert_opens_whole("2d3f1573", &FOLDERS);
}

/// The folder `password` has the `data` of a node that ran with the password `first`, and took no snapshot.
#[cfg(feature = "wal")]
#[test]
fn the_files_and_the_log_entries_that_0_3_0_has_added_are_read() {
    let directory = unpack("2d3f1573", &["password"]);
    // The default user gets a new password only if `peer-keys` records another one.
    let (node, mut client) = start(&directory.path().join("password"), "--storage wal", Some("second"));
    // These lines show that the node has read `peer-keys` and `origin`.
    for line in ["no longer accepts the previous password", "the copied files may vote"] {
        eventually(line, || node.log(1).contains(line).then_some(()).ok_or_else(|| node.log(1)));
    }
    assert!(!node.log(1).contains("callers without the password"), "{}", node.log(1));

    // At cluster version 9, a script has stored the reply of a `PUBLISH` to two subscribers. Of two
    // transactions, the second has watched a key that was created and removed again.
    let values: Vec<Option<u8>> = ask(&mut client, "MGET", &["receivers", "committed", "aborted"]);
    assert_eq!(values, [Some(2), Some(1), None]);
}

//! Stopped clusters of the releases from which there is no rolling upgrade.
//!
//! `fixtures/COMMIT-clusters.tar.xz` has two. Nodes 1 to 4 are sharded, and have a change stream with a consumer group,
//! and an archive. Of nodes 11 to 13, the first has lost its disk, the second lacks the last writes, and the third is a
//! witness. `expected.json` has the release's own replies.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use kvstore::engine::ClusterVersion;
use kvstore_testkit::{Processes, eventually, program, reserve_recorded_ports};
use redis::{Value, cmd};
use serde_json::{Value as Json, json};

use super::unpack;

/// Those that the memberships record.
fn peer_address(node: usize) -> String {
    format!("127.0.0.1:{}", 17_640 + node)
}

fn client_address(node: usize) -> String {
    format!("127.0.0.1:{}", 17_620 + node)
}

fn cluster_flag(nodes: &[usize]) -> String {
    let members: Vec<_> = nodes.iter().map(|node| format!("{node}={}", peer_address(*node))).collect();
    format!("--cluster={}", members.join(","))
}

fn to_json(value: Value) -> Json {
    match value {
        Value::Nil => Json::Null,
        Value::Okay => "OK".into(),
        Value::Int(number) => number.to_string().into(),
        Value::BulkString(bytes) => String::from_utf8(bytes).expect("text").into(),
        Value::Array(items) => items.into_iter().map(to_json).collect(),
        other => panic!("{other:?}"),
    }
}

/// Follows redirections, and retries.
fn call(node: usize, words: &[&str]) -> Json {
    let send = |address: &str| {
        let mut client = redis::Client::open(format!("redis://{address}/"))?.get_connection()?;
        cmd(words[0]).arg(&words[1..]).query(&mut client)
    };
    to_json(eventually(&format!("node {node} answers {words:?}"), || {
        send(&client_address(node)).or_else(|error| match error.redirect_node() {
            Some((address, _)) => send(address),
            None => Err(error),
        })
    }))
}

fn items(reply: Json) -> Vec<Json> {
    serde_json::from_value(reply).expect("an array")
}

fn keys(node: usize) -> Json {
    let strings: Json = (0..300).map(|key| call(node, &["GET", &format!("key:{key}")])).collect();
    let hash = |key| {
        let mut words = items(call(node, &["HGETALL", &format!("hash:{key}")]));
        words.sort_by(|one, other| one.as_str().cmp(&other.as_str()));
        words
    };
    json!([strings, (0..20).map(hash).collect::<Vec<_>>()])
}

fn changes(node: usize) -> Json {
    let stream = |row: Json| {
        let name = row[0].as_str().expect("a name");
        json!([call(node, &["XRANGE", name, "-", "+"]), call(node, &["XPENDING", name, "indexer"])])
    };
    items(call(node, &["KV.CHANGES"])).into_iter().map(stream).collect()
}

fn await_status(node: usize, what: &str, holds: impl Fn(&Json) -> bool) -> Json {
    eventually(what, || {
        let status = serde_json::from_str(call(node, &["KV.STATUS"]).as_str().expect("text")).expect("JSON");
        if holds(&status) { Ok(status) } else { Err(status.to_string()) }
    })
}

struct Stopped {
    nodes: Processes,
    data: PathBuf,
    archive: String,
    expected: Json,
    /// Whether the archive records if a base is from a leader that had diverged, as it does from 0.2.6 on.
    records_disputes: bool,
    _directory: tempfile::TempDir,
}

impl Stopped {
    fn unpack(commit: &str) -> Self {
        let directory = unpack(&format!("{commit}-clusters"), &[]);
        let data = directory.path().join("data");
        let expected = fs::read(data.join("expected.json")).expect("the archive has the replies");
        Self {
            nodes: Processes::new(directory.path()),
            archive: format!("file://{}/archive", data.display()),
            expected: serde_json::from_slice(&expected).expect("JSON"),
            records_disputes: commit == "b2e4e3e5",
            data,
            _directory: directory,
        }
    }

    fn start(&mut self, node: usize, flags: &[&str]) {
        let mut command = Command::new(program());
        command.args(["serve", "--id", &node.to_string(), "--http", &format!("127.0.0.1:{}", 17_660 + node)]);
        command.arg("--data-dir").arg(self.data.join(node.to_string())).args(flags);
        if !flags.contains(&"--witness") {
            command.args(["--resp", &client_address(node)]);
        }
        self.nodes.start(node, command.stdin(Stdio::null()).stdout(Stdio::null()));
    }

    fn start_sharded(&mut self, node: usize, more: &[&str]) {
        let origin = match node {
            4 => [format!("--join={}", peer_address(1)), format!("--peer={}", peer_address(4))],
            _ => [cluster_flag(&[1, 2, 3]), "--groups=6".into()],
        };
        let archive = format!("--archive={}", self.archive);
        self.start(node, &[&[&*origin[0], &origin[1], &archive, "--route=redirect"], more].concat());
    }

    fn archive(&self, subcommand: &[&str]) -> Vec<u8> {
        let output = kvstore_testkit::run(&[&["archive"], subcommand, &[&self.archive]].concat());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    /// The slot of the first group's newest base.
    fn newest_base(&self) -> Option<u64> {
        let listed: Json = serde_json::from_slice(&self.archive(&["list", "-o", "json"])).expect("JSON");
        listed[0]["groups"][0]["bases"].as_array()?.last()?.as_u64()
    }

    fn restore_the_archive(&mut self) {
        self.archive(&["verify"]);
        self.start(5, &[&cluster_flag(&[5]), &format!("--restore={}", self.archive)]);
        assert_eq!(keys(5), self.expected["sharded"]);
        self.nodes.kill_all();
    }

    fn upgrade_the_sharded_cluster(&mut self) {
        let base = self.newest_base().expect("the archive has a base");
        (1..=3).for_each(|node| self.start_sharded(node, &[]));
        self.start_sharded(4, &["--hold-level"]);
        assert_eq!(keys(4), self.expected["sharded"]);
        assert_eq!(changes(4), self.expected["changes"]);

        // Node 4 holds back every group, also those of which it has no replica.
        for node in 1..=3 {
            let is_held = |status: &Json| status["level_obstacle"].to_string().contains("node 4 runs with");
            await_status(node, "node 4 holds the version", is_held);
            assert!(!self.nodes.log(node).contains("raised the cluster version"));
        }
        self.start_sharded(4, &[]);
        for node in 1..=4 {
            await_status(node, "the version is raised", |status| status["level"] == ClusterVersion::NEWEST.0);
        }
        assert_eq!(keys(4), self.expected["sharded"]);

        if !self.records_disputes {
            eventually("a new base", || self.newest_base().filter(|newest| *newest > base).ok_or(base));
        }
        self.nodes.kill_all();
    }

    fn recover_the_writes_of_the_witness(&mut self) {
        let members = cluster_flag(&[11, 12, 13]);
        self.start(12, &[&members]);
        self.start(13, &[&members, "--witness"]);
        assert_eq!(keys(12), self.expected["witness"]);
    }
}

#[test]
fn the_stopped_clusters_of_earlier_releases_start_with_all_their_data() {
    let _ports = reserve_recorded_ports();
    // Releases 0.2.6 back to 0.2.2.
    for commit in ["b2e4e3e5", "ae6a10f4", "458d6b5e", "518f83f3", "5ef03584"] {
        println!("release {commit}");
        let mut stopped = Stopped::unpack(commit);
        stopped.restore_the_archive();
        stopped.upgrade_the_sharded_cluster();
        stopped.recover_the_writes_of_the_witness();
    }
}

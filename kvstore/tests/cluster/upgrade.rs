//! Rolling upgrades and rollbacks between the last release and this one, under load.
//!
//! `KVSTORE_RELEASED` names the directory with the release binaries, which `.ci/helpers/releases` builds.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use kvstore_testkit::{HOST, Processes, eventually, free_ports, http, missing, program};
use redis::{Cmd, Connection, RedisResult, cmd};
use serde_json::Value;

use crate::{
    everything::{self, Words},
    load::{Load, check},
};

/// The commit of the last release.
const LAST: &str = "2d3f1573";
const LAST_VERSION: &str = "0.3.0";
/// The newest cluster version of both releases. Once this release has a newer one, its nodes need
/// `--hold-level` before a rollback.
const CLUSTER_VERSION: u16 = 9;

/// The binary of the last release. Reports it as missing if `KVSTORE_RELEASED` is not set.
fn released() -> Option<PathBuf> {
    let Some(directory) = std::env::var_os("KVSTORE_RELEASED") else {
        missing("the binary of the last release", "set KVSTORE_RELEASED=$(.ci/helpers/releases)");
        return None;
    };
    let program = Path::new(&directory).join(format!("kvstore-{LAST}"));
    assert!(program.is_file(), "KVSTORE_RELEASED: there is no {}", program.display());
    Some(program)
}

/// Three nodes. Each can be restarted with a different binary.
struct Mixed {
    nodes: Processes,
    directory: tempfile::TempDir,
    storage: String,
    /// The peer ports, then the client ports, then the HTTP ports: three of each.
    ports: Vec<u16>,
    /// The part of a client's URL before the host.
    login: &'static str,
}

impl Mixed {
    fn start(program: &Path, storage: &str) -> Self {
        Self::start_as("", program, storage, &[])
    }

    fn start_as(login: &'static str, program: &Path, storage: &str, flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = Self {
            nodes: Processes::new(directory.path()),
            directory,
            storage: storage.to_owned(),
            ports: free_ports(9),
            login,
        };
        for node in 1..=3 {
            cluster.run(node, program, flags);
        }
        cluster.all_are_ready();
        cluster
    }

    fn address(&self, kind: usize, node: usize) -> String {
        format!("{HOST}:{}", self.ports[3 * kind + node - 1])
    }

    /// Starts `node` with `program`.
    fn run(&mut self, node: usize, program: &Path, flags: &[&str]) {
        let initial_members: Vec<String> =
            (1..=3).map(|node| format!("{node}={}", self.address(0, node))).collect();
        let data_dir = self.directory.path().join(format!("node-{node}"));
        let mut command = Command::new(program);
        command.args(["serve", "--id", &node.to_string(), "--storage", &self.storage]);
        command.args(["--resp", &self.address(1, node), "--http", &self.address(2, node)]);
        // Snapshot often, so that each binary reads snapshots that the other one wrote.
        command.args(["--snapshot-entries", "500", "--snapshot-tail", "50"]);
        command.arg("--data-dir").arg(&data_dir).args(flags);
        if !data_dir.exists() {
            command.args(["--cluster", &initial_members.join(",")]);
        }
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("KVSTORE_") {
                command.env_remove(name);
            }
        }
        self.nodes.start(node, command.stdin(Stdio::null()).stdout(Stdio::null()));
    }

    /// Shuts a node down gracefully.
    fn stop(&mut self, node: usize) {
        assert!(self.nodes.terminate(node).success());
    }

    /// Kills a node, if it is running.
    fn kill(&mut self, node: usize) {
        self.nodes.kill(node);
    }

    /// Restarts a node on the same data with a different binary.
    fn replace(&mut self, node: usize, program: &Path, flags: &[&str]) {
        self.stop(node);
        self.run(node, program, flags);
        self.all_are_ready();
    }

    fn log(&self, node: usize) -> String {
        self.nodes.log(node)
    }

    fn client(&self, node: usize) -> RedisResult<Connection> {
        let client = redis::Client::open(format!("redis://{}{}/", self.login, self.address(1, node)))?;
        let connection = client.get_connection_with_timeout(Duration::from_secs(2))?;
        connection.set_read_timeout(Some(Duration::from_secs(10)))?;
        Ok(connection)
    }

    /// Retries a command on `node` until it succeeds.
    fn ask<T: redis::FromRedisValue>(&self, node: usize, command: &Cmd) -> T {
        let asked = || command.query(&mut self.client(node)?);
        eventually(&format!("node {node} answers"), asked)
    }

    fn status(&self, node: usize) -> Result<Value, String> {
        let mut client = self.client(node).map_err(|error| error.to_string())?;
        let text: String = cmd("KV.STATUS").query(&mut client).map_err(|error| error.to_string())?;
        serde_json::from_str(&text).map_err(|error| error.to_string())
    }

    /// Waits until the three initial members are ready and have no alarms.
    fn all_are_ready(&self) {
        for node in 1..=3 {
            let ready = || {
                let status = self.status(node)?;
                let is_ready =
                    status["ready"] == true && status["alarms"].as_array().is_some_and(Vec::is_empty);
                if is_ready { Ok(()) } else { Err(status.to_string()) }
            };
            eventually(&format!("node {node} is ready\n{}", self.log(node)), ready);
        }
    }

    /// Waits until all nodes report this version of the program, and [`CLUSTER_VERSION`].
    fn all_run(&self, version: &str) {
        for node in 1..=3 {
            eventually(&format!("node {node} runs {version}"), || match self.status(node)? {
                status if status["version"] == version && status["level"] == CLUSTER_VERSION => Ok(()),
                status => Err(status.to_string()),
            });
        }
    }

    /// Waits until all replicas report the same applied slot and digest.
    fn replicas_agree(&self) {
        eventually("the replicas agree", || {
            let states: Vec<_> = (1..=3)
                .map(|node| {
                    let group = &self.status(node)?["groups"][0];
                    Ok((group["applied"].clone(), group["digest"].clone()))
                })
                .collect::<Result<_, String>>()?;
            if states.windows(2).all(|pair| pair[0] == pair[1]) { Ok(()) } else { Err(format!("{states:?}")) }
        });
    }

    /// The node's nonzero counters of malformed peer frames.
    fn malformed_frames(&self, node: usize) -> String {
        let metrics = http::metrics(self.ports[3 * 2 + node - 1]).expect("the node serves HTTP");
        let dropped = metrics.lines().filter(|line| line.contains("malformed"));
        dropped.filter(|line| !line.starts_with('#') && !line.ends_with(" 0")).collect()
    }
}

const KEYS: usize = 200;

fn value(key: usize) -> String {
    format!("value {key} ").repeat(key % 7)
}

/// Writes some keys and starts the counter workload.
fn begin(cluster: &Mixed) -> Load {
    let mut client = eventually("connecting", || cluster.client(1));
    for key in 0..KEYS {
        let () = cmd("SET").arg(format!("key{key}")).arg(value(key)).query(&mut client).unwrap();
    }
    Load::start(cluster.login, 3, &cluster.ports[3..6], Duration::from_millis(25))
}

/// Stops the workload and checks that no node has lost an acknowledged write.
fn end(cluster: &Mixed, load: Load) {
    let tallies = load.stop();
    for node in 1..=3 {
        check(&tallies, cluster.ask(node, cmd("GET").arg("n"))).unwrap();
        let mut get_all = cmd("MGET");
        get_all.arg((0..KEYS).map(|key| format!("key{key}")).collect::<Vec<_>>());
        let expected: Vec<String> = (0..KEYS).map(value).collect();
        assert_eq!(cluster.ask::<Vec<String>>(node, &get_all), expected);
    }
    cluster.replicas_agree();
}

/// Nodes of both releases write values of every type and end up with the same state.
fn types_in_both_releases(storage: &str) {
    let Some(released) = released() else {
        return;
    };
    let new = Path::new(program());
    let mut cluster = Mixed::start(&released, storage);
    cluster.all_run(LAST_VERSION);
    let load = begin(&cluster);
    let send = |cluster: &Mixed, node: usize, commands: &[Words]| {
        // Wait until the cluster version supports all types.
        cluster.ask::<i64>(node, cmd("PEXPIRETIME").arg("n"));
        let mut client = eventually("connecting", || cluster.client(node));
        let mut pipeline = redis::pipe();
        for words in commands {
            let mut command = Cmd::new();
            words.iter().for_each(|word| _ = command.arg(word));
            pipeline.add_command(command);
        }
        pipeline.exec(&mut client).expect("every command succeeds");
    };
    cluster.replace(1, new, &[]);
    send(&cluster, 1, &everything::before());
    cluster.replace(2, new, &[]);
    send(&cluster, 3, &everything::after());
    cluster.replace(3, new, &[]);
    cluster.all_run(env!("CARGO_PKG_VERSION"));
    for node in 1..=3 {
        cluster.replace(node, &released, &[]);
    }
    cluster.all_run(LAST_VERSION);
    cluster.replicas_agree();
    for node in 1..=3 {
        cluster.replace(node, new, &[]);
    }
    cluster.all_run(env!("CARGO_PKG_VERSION"));
    end(&cluster, load);
}

#[cfg(feature = "wal")]
#[test]
fn the_library_version_waits_for_a_node_of_the_last_release_even_while_it_is_down() {
    let Some(released) = released() else { return };
    let current = Path::new(program());
    let mut cluster = Mixed::start(&released, "wal");
    let expect = |cluster: &Mixed, version: u16, obstacle: Option<&str>| {
        eventually(&format!("library version {version}: {obstacle:?}"), || {
            let group = &cluster.status(1)?["groups"][0];
            let is_right =
                group["library_version"] == version && group["library_obstacle"].as_str() == obstacle;
            if is_right { Ok(()) } else { Err(group.to_string()) }
        });
    };
    (1..=2).for_each(|node| cluster.replace(node, current, &[]));
    expect(&cluster, 1, Some("node 3 runs an older release"));
    cluster.kill(3);
    cluster.stop(1);
    cluster.run(1, current, &[]);
    expect(&cluster, 1, Some("node 3 has not stated its version"));
    cluster.run(3, current, &["--hold-level"]);
    expect(&cluster, 1, Some("node 3 holds a rollback open"));
    cluster.replace(3, current, &[]);
    expect(&cluster, 2, None);
    cluster.replace(3, &released, &[]);
    expect(&cluster, 1, Some("node 3 runs an older release"));
    assert_eq!([1, 2, 3].map(|node| cluster.malformed_frames(node)).concat(), "");
}

/// The transfers span many messages.
#[cfg(feature = "wal")]
#[test]
fn each_release_catches_up_from_the_other_by_log_and_by_snapshot() {
    let Some(released) = released() else {
        return;
    };
    let current = Path::new(program());
    let mut cluster = Mixed::start(&released, "wal");
    for (sender, receiver) in [(released.as_path(), current), (current, &released)] {
        if sender != released {
            (1..=2).for_each(|node| cluster.replace(node, sender, &[]));
        }
        for by_snapshot in [false, true] {
            cluster.kill(3);
            // More entries than `--snapshot-tail`.
            for key in 0..60 {
                let () = cluster.ask(1, cmd("SET").arg(key).arg(vec![u8::from(by_snapshot); 50_000]));
            }
            if by_snapshot {
                // A restart empties the cache of entries.
                for node in 1..=2 {
                    let () = cluster.ask(node, cmd("KV.SNAPSHOT").arg("SAVE"));
                    eventually("the log is trimmed", || match cluster.status(node)? {
                        status if status["groups"][0]["first_slot"] != 1 => Ok(()),
                        status => Err(status.to_string()),
                    });
                    cluster.stop(node);
                    cluster.run(node, sender, &[]);
                }
                std::fs::remove_dir_all(cluster.directory.path().join("node-3")).unwrap();
            }
            let logged = cluster.log(3).len();
            cluster.run(3, receiver, &[]);
            cluster.all_are_ready();
            cluster.replicas_agree();
            assert_eq!(cluster.log(3)[logged..].contains("received a peer's snapshot"), by_snapshot);
            assert_eq!([1, 2, 3].map(|node| cluster.malformed_frames(node)).concat(), "");
        }
    }
}

#[cfg(feature = "wal")]
#[test]
fn a_cluster_with_a_password_is_upgraded_and_rolled_back_under_load() {
    let Some(released) = released() else { return };
    let current = Path::new(program());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "secret").unwrap();
    let password = ["--password-file", file.path().to_str().unwrap()];
    let mut cluster = Mixed::start_as(":secret@", &released, "wal", &password);
    let load = begin(&cluster);
    let held = [&password[..], &["--hold-level"]].concat();
    for (program, flags) in [(current, &held[..]), (&released, &password), (current, &password)] {
        (1..=3).for_each(|node| cluster.replace(node, program, flags));
    }
    end(&cluster, load);
    for node in 1..=3 {
        assert!(!cluster.log(node).contains("peer port"), "the port was open:\n{}", cluster.log(node));
    }

    // An empty node of the last release can still join, but only with the password.
    cluster.stop(3);
    std::fs::remove_dir_all(cluster.directory.path().join("node-3")).unwrap();
    cluster.run(3, &released, &[]);
    eventually("node 3 is refused", || match cluster.status(1)? {
        status if status["alarms"].to_string().contains("node 3 does not prove a password") => Ok(()),
        status => Err(status.to_string()),
    });
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.directory.path().join("node-3")).unwrap();
    cluster.run(3, &released, &password);
    cluster.all_are_ready();
    cluster.replicas_agree();
}

#[cfg(feature = "wal")]
#[test]
fn a_cluster_with_tls_between_nodes_is_upgraded_and_rolled_back_under_load() {
    let Some(released) = released() else { return };
    let current = Path::new(program());
    let directory = tempfile::tempdir().unwrap();
    let set = directory.path().to_str().unwrap();
    assert!(kvstore_testkit::run(&["certs", set, "--nodes", &HOST.to_string()]).status.success());
    let files = [("cert", "node-1.crt"), ("key", "node-1.key"), ("ca", "ca.crt")];
    let flags = files.map(|(flag, name)| format!("--tls-{flag}={set}/{name}"));
    // Without `--tls-peers`, each release starts only if the directory shows that the node has used TLS.
    let flags = flags.each_ref().map(String::as_str);
    let mut cluster = Mixed::start_as("", current, "wal", &flags);
    let load = begin(&cluster);
    for program in [&released, current, &released] {
        (1..=3).for_each(|node| cluster.replace(node, program, &flags));
    }
    end(&cluster, load);
}

#[cfg(feature = "wal")]
#[test]
fn the_last_release_answers_a_copy_and_neither_an_upgrade_nor_a_rollback_looks_like_one() {
    let Some(released) = released() else { return };
    let current = Path::new(program());
    let mut cluster = Mixed::start(&released, "wal");
    let write = |cluster: &Mixed| cluster.ask::<()>(1, cmd("SET").arg("key").arg("value"));
    cluster.stop(3);
    for program in [current, &released, current] {
        cluster.stop(1);
        cluster.run(1, program, &[]);
        write(&cluster);
    }

    cluster.stop(1);
    crate::own_files::move_to_a_copy(&cluster.directory.path().join("node-1"));
    cluster.run(1, current, &[]);
    eventually("the last release shows the wait", || {
        let output = Command::new(&released).args(["status", "--endpoints", &cluster.address(1, 1)]).output();
        let text = String::from_utf8_lossy(&output.expect("status runs").stdout).into_owned();
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if text.contains("until node 3 has answered") { Ok(()) } else { Err(text) }
    });
    cluster.run(3, &released, &[]);
    cluster.all_are_ready();
    write(&cluster);
}

#[cfg(feature = "wal")]
#[test]
fn the_status_of_either_release_understands_the_nodes_of_the_other() {
    let Some(released) = released() else { return };
    let programs = [released.as_path(), Path::new(program())];
    for server in programs {
        let mut cluster = Mixed::start(server, "wal");
        let endpoints: Vec<_> = (1..=3).map(|node| cluster.address(1, node)).collect();
        let expect = |code: i32, headline: &str, advises_rebuild: bool| {
            for client in programs {
                eventually(headline, || {
                    let output =
                        Command::new(client).args(["status", "--endpoints", &endpoints.join(",")]).output();
                    let output = output.expect("status runs");
                    let text = String::from_utf8_lossy(&output.stdout)
                        .split_whitespace()
                        .collect::<Vec<_>>()
                        .join(" ");
                    let is_right = output.status.code() == Some(code)
                        && text.starts_with(headline)
                        && text.contains("start it empty") == advises_rebuild;
                    if is_right {
                        Ok(())
                    } else {
                        Err(format!("{}: {}: {text}", client.display(), output.status))
                    }
                });
            }
        };
        for value in ["first value", "second value"] {
            let () = cluster.ask(1, cmd("SET").arg("key").arg(value));
        }
        cluster.replicas_agree();
        expect(0, "3 of 3 voters are up, 1 failure is tolerated NODE", false);

        cluster.stop(3);
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(crate::divergence::alter(
            &cluster.directory.path().join("node-3"),
            3,
            paxos::GroupId(0),
            "first value",
        ));
        cluster.run(3, server, &[]);
        expect(0, "degraded, 2 of 3 voters are up", true);

        cluster.kill(2);
        std::fs::remove_dir_all(cluster.directory.path().join("node-2")).unwrap();
        cluster.run(2, server, &[]);
        expect(4, "no majority can return in group 0", false);
    }
}

macro_rules! with_storage {
    ($($module:ident $feature:literal),*) => {$(
        #[cfg(feature = $feature)]
        mod $module {
            use super::*;

            #[test]
            fn all_types_survive_an_upgrade_from_the_last_release_and_a_rollback() {
                types_in_both_releases($feature);
            }
        }
    )*};
}

with_storage!(wal "wal", leveldb "leveldb", sqlite "sqlite");

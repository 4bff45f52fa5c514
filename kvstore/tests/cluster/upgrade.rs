//! Rolling upgrades and rollbacks between an earlier release and this one, under load.
//!
//! `KVSTORE_RELEASED` names the directory with the release binaries, which `.ci/helpers/releases` builds.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use kvstore_testkit::{HOST, Processes, eventually, free_ports, http, missing, program};
use redis::{Cmd, Connection, ErrorKind, RedisResult, ServerErrorKind, cmd};
use serde_json::Value;

use crate::{
    everything::{self, Words},
    load::{Load, check},
};

/// Release 0.1.0, which supports only strings without TTLs.
const FIRST: &str = "bf358fe";
/// Release 0.2.0, which has all types and cluster version 3.
const SECOND: &str = "debf896";
/// Release 0.2.1, which has cluster version 4.
const THIRD: &str = "8fe12f38";
/// Release 0.2.2, which has cluster version 5.
const FOURTH: &str = "5ef03584";
/// Release 0.2.3, which has cluster version 5 too.
const FIFTH: &str = "518f83f3";
/// Release 0.2.4, which has cluster version 6.
const SIXTH: &str = "458d6b5e";
/// Release 0.2.5, which has cluster version 7.
const SEVENTH: &str = "ae6a10f4";
/// Release 0.2.6, which has cluster version 8.
const LAST: &str = "b2e4e3e5";

/// The binary of a release. Reports it as missing if `KVSTORE_RELEASED` is not set.
fn released(release: &str) -> Option<PathBuf> {
    let Some(directory) = std::env::var_os("KVSTORE_RELEASED") else {
        missing("the binary of an earlier release", "set KVSTORE_RELEASED=$(.ci/helpers/releases)");
        return None;
    };
    let program = Path::new(&directory).join(format!("kvstore-{release}"));
    assert!(program.is_file(), "KVSTORE_RELEASED: there is no {}", program.display());
    Some(program)
}

/// Three nodes and a spare. Each can be restarted with a different binary.
struct Mixed {
    nodes: Processes,
    directory: tempfile::TempDir,
    storage: String,
    /// The peer ports, then the client ports, then the HTTP ports: four of each.
    ports: Vec<u16>,
    /// The part of a client's URL before the host.
    login: &'static str,
}

impl Mixed {
    fn start(program: &Path, storage: &str) -> Self {
        Self::start_with(program, storage, &[])
    }

    fn start_with(program: &Path, storage: &str, flags: &[&str]) -> Self {
        Self::start_as("", program, storage, flags)
    }

    fn start_as(login: &'static str, program: &Path, storage: &str, flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = Self {
            nodes: Processes::new(directory.path()),
            directory,
            storage: storage.to_owned(),
            ports: free_ports(12),
            login,
        };
        for node in 1..=3 {
            cluster.run(node, program, flags);
        }
        cluster.all_are_ready();
        cluster
    }

    fn address(&self, kind: usize, node: usize) -> String {
        format!("{HOST}:{}", self.ports[4 * kind + node - 1])
    }

    /// Starts `node` with `program`. Node 4 joins the existing cluster.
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
        if node > 3 {
            command.args(["--join", &self.address(0, 1), "--peer", &self.address(0, node)]);
        } else if !data_dir.exists() {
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

    /// Waits until the command fails with an error that contains `why`. Nodes first have to exchange their
    /// supported versions.
    fn refuses(&self, node: usize, command: &Cmd, why: &str) {
        eventually("the command is refused", || {
            let mut client = self.client(node).map_err(|error| error.to_string())?;
            match command.query::<redis::Value>(&mut client) {
                Err(error)
                    if error.kind() == ErrorKind::Server(ServerErrorKind::ResponseError)
                        && error.to_string().contains(why) =>
                {
                    Ok(())
                }
                other => Err(format!("{other:?}")),
            }
        });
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
        let metrics = http::metrics(self.ports[4 * 2 + node - 1]).expect("the node serves HTTP");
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
    // Release 0.2.0 reports that it is ready a moment before it accepts commands.
    cluster.ask::<bool>(1, cmd("EXISTS").arg("n"));
    let mut client = eventually("connecting", || cluster.client(1));
    for key in 0..KEYS {
        let () = cmd("SET").arg(format!("key{key}")).arg(value(key)).query(&mut client).unwrap();
    }
    Load::start(cluster.login, 3, &cluster.ports[4..7], Duration::from_millis(25))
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

fn getdel(key: &str) -> Cmd {
    let mut command = cmd("GETDEL");
    command.arg(key);
    command
}

fn upgraded_under_load(storage: &str) {
    let Some(released) = released(FIRST) else {
        return;
    };
    let new = Path::new(program());
    let mut cluster = Mixed::start(&released, storage);
    let load = begin(&cluster);
    for node in 1..=2 {
        cluster.replace(node, new, &[]);
        for asked in 1..=node {
            cluster.refuses(asked, &getdel("key1"), "older version");
        }
        cluster.refuses(3, &getdel("key1"), "unknown command");
        // The old node does not support Pub/Sub, and must not count published messages as malformed frames.
        assert_eq!(cluster.ask::<i64>(node, cmd("PUBLISH").arg("news").arg("x")), 0);
        assert_eq!(cluster.malformed_frames(3), "", "the old node understands all frames");
    }
    cluster.replace(3, new, &[]);
    for node in 1..=3 {
        let () = cluster.ask(node, cmd("SET").arg("once").arg(node));
        assert_eq!(cluster.ask::<Option<usize>>(node, &getdel("once")), Some(node));
    }
    end(&cluster, load);

    // Rollback is no longer possible: a downgraded node halts without affecting the others or losing data.
    cluster.stop(3);
    cluster.run(3, &released, &[]);
    // It halts at the log entry that raises the cluster version, or at a snapshot of that version.
    let halted = |status: &Value| {
        let alarms = status["alarms"].to_string();
        alarms.contains("has halted") && alarms.contains("version")
    };
    for node in [3, 4] {
        if node == 4 {
            cluster.run(4, &released, &[]);
        }
        eventually("the old node reports why it halted", || {
            let log = cluster.log(node);
            match cluster.status(node) {
                Ok(status) if halted(&status) => Ok(()),
                // The node fails to start if its own snapshot has the newer version.
                Err(_) if log.contains("not a snapshot of this store, or one of another version") => Ok(()),
                other => Err(format!("{other:?}\n{log}")),
            }
        });
        for node in 1..=2 {
            let () = cluster.ask(node, cmd("SET").arg("after").arg(node));
            assert!(!halted(&cluster.status(node).unwrap()));
        }
    }
    cluster.kill(3);
    cluster.run(3, new, &[]);
    cluster.all_are_ready();
    cluster.replicas_agree();
}

fn rolled_back_under_load(storage: &str) {
    let Some(released) = released(FIRST) else {
        return;
    };
    let new = Path::new(program());
    let mut cluster = Mixed::start(&released, storage);
    let load = begin(&cluster);
    // Rollback stays possible while one node runs the old release or has `--hold-level`.
    for node in 1..=3 {
        cluster.replace(node, new, if node == 3 { &["--hold-level"] } else { &[] });
    }
    cluster.refuses(1, &getdel("key1"), "node 3 runs with --hold-level");
    let () = cluster.ask(2, cmd("KV.SNAPSHOT").arg("SAVE"));
    for node in 1..=3 {
        cluster.replace(node, &released, &[]);
    }
    end(&cluster, load);
}

/// Nodes of both releases write values of every type and end up with the same state.
fn types_in_both_releases(release: &str, storage: &str) {
    let Some(released) = released(release) else {
        return;
    };
    let new = Path::new(program());
    let mut cluster = Mixed::start(&released, storage);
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
    // Hold the cluster version, since raising it would prevent the rollback.
    cluster.replace(1, new, &["--hold-level"]);
    send(&cluster, 1, &everything::before());
    cluster.replace(2, new, &["--hold-level"]);
    send(&cluster, 3, &everything::after());
    cluster.replace(3, new, &["--hold-level"]);
    for node in 1..=3 {
        cluster.replace(node, &released, &[]);
    }
    cluster.replicas_agree();
    for node in 1..=3 {
        cluster.replace(node, new, &[]);
    }
    eventually("the cluster version is raised", || match cluster.status(1)? {
        status if status["level"] == kvstore::engine::ClusterVersion::NEWEST.0 => Ok(()),
        status => Err(status.to_string()),
    });
    end(&cluster, load);
}

#[cfg(feature = "wal")]
#[test]
#[ignore = ".ci/full older-releases"]
fn an_upgrade_from_an_older_release_may_skip_others() {
    types_in_both_releases(SECOND, "wal");
}

/// Release 0.2.1 knows nothing of the cluster's identity, but must preserve it as a leader and in snapshots.
#[cfg(feature = "wal")]
#[test]
#[ignore = ".ci/full older-releases"]
fn a_cluster_with_an_older_release_acquires_an_identity_and_keeps_it_while_disks_are_replaced() {
    let Some(released) = released(THIRD) else {
        return;
    };
    let new = Path::new(program());
    let hold = ["--hold-level"];
    let mut cluster = Mixed::start(&released, "wal");
    let load = begin(&cluster);
    let lead = |cluster: &Mixed, node: usize| {
        eventually("the node leads", || {
            let output = kvstore_testkit::run(&[
                "leader",
                "transfer",
                &node.to_string(),
                "--endpoints",
                &cluster.address(1, node),
            ]);
            if output.status.success() { Ok(()) } else { Err(output) }
        });
    };
    let identity = |cluster: &Mixed, node: usize| {
        eventually("the node knows the identity", || {
            let info: String = cluster.ask(node, cmd("INFO").arg("server"));
            let line = info.lines().find(|line| line.starts_with("kvstore_cluster_identity:"));
            line.filter(|line| !line.ends_with("none")).map(str::to_owned).ok_or("none yet")
        })
    };
    cluster.replace(1, new, &hold);
    lead(&cluster, 1);
    let first = identity(&cluster, 1);
    lead(&cluster, 2);
    for (node, program, flags) in [(3, released.as_path(), &[][..]), (1, new, &hold), (3, new, &hold)] {
        let () = cluster.ask(2, cmd("KV.SNAPSHOT").arg("SAVE"));
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.directory.path().join(format!("node-{node}"))).unwrap();
        cluster.run(node, program, flags);
        cluster.all_are_ready();
        eventually("the new disk is admitted", || match cluster.status(node)? {
            status if status["groups"][0]["standing"] == "voter" && status["groups"][0]["applied"] != 0 => {
                Ok(())
            }
            status => Err(status.to_string()),
        });
    }
    cluster.run(4, new, &hold);
    assert_eq!([1, 3, 4].map(|node| identity(&cluster, node)), [first.as_str(); 3]);
    end(&cluster, load);
}

/// The transfers span many messages, and the releases differ in how they pace them.
#[cfg(feature = "wal")]
fn each_catches_up_from_the_other_by_log_and_by_snapshot(release: &str) {
    let Some(released) = released(release) else {
        return;
    };
    let programs = [(released.as_path(), &[][..]), (Path::new(program()), &["--hold-level"][..])];
    let mut cluster = Mixed::start(&released, "wal");
    for [(sender, sender_flags), (receiver, receiver_flags)] in [programs, [programs[1], programs[0]]] {
        if sender != released {
            (1..=2).for_each(|node| cluster.replace(node, sender, sender_flags));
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
                    cluster.run(node, sender, sender_flags);
                }
                std::fs::remove_dir_all(cluster.directory.path().join("node-3")).unwrap();
            }
            let logged = cluster.log(3).len();
            cluster.run(3, receiver, receiver_flags);
            cluster.all_are_ready();
            cluster.replicas_agree();
            assert_eq!(cluster.log(3)[logged..].contains("received a peer's snapshot"), by_snapshot);
            assert_eq!([1, 2, 3].map(|node| cluster.malformed_frames(node)).concat(), "");
        }
    }
}

#[cfg(feature = "wal")]
#[test]
#[ignore = ".ci/full older-releases"]
fn no_shard_is_raised_while_any_node_runs_an_older_release() {
    let Some(released) = released(FIFTH) else { return };
    let new = Path::new(program());
    let flags = ["--groups", "9", "--sharded", "--route", "redirect"];
    let mut cluster = Mixed::start_with(&released, "wal", &flags);
    cluster.run(4, &released, &flags);
    eventually("some groups have moved", || match cluster.status(4)? {
        status
            if status["ready"] == true
                && status["groups"].as_array().is_some_and(|groups| (4..9).contains(&groups.len())) =>
        {
            Ok(())
        }
        status => Err(status.to_string()),
    });
    // Only the key's group decides about an option.
    let is_raised = |cluster: &Mixed, key: usize| {
        eventually("a leader answers", || {
            let ask = |node| cmd("BITOP").arg("ONE").arg(key).arg(key).exec(&mut cluster.client(node)?);
            (1..=4)
                .map(ask)
                .find(|reply| reply.as_ref().err().is_none_or(|error| error.to_string().contains("syntax")))
                .ok_or(())
        })
        .is_ok()
    };
    (1..=3).for_each(|node| cluster.replace(node, new, &flags));
    eventually("node 4 blocks the upgrade", || {
        cluster.status(3)?["level_obstacle"]
            .to_string()
            .contains("node 4 runs an older")
            .then_some(())
            .ok_or(String::new())
    });
    assert!(!(0..60).any(|key| is_raised(&cluster, key)));
    cluster.replace(4, new, &flags);
    eventually("every group is raised", || {
        (0..60).all(|key| is_raised(&cluster, key)).then_some(()).ok_or(())
    });
    for node in 1..=4 {
        eventually("the node enables new commands", || {
            (cluster.status(node)?["level"] == kvstore::engine::ClusterVersion::NEWEST.0)
                .then_some(())
                .ok_or(String::new())
        });
    }
}

#[cfg(feature = "wal")]
#[test]
fn a_cluster_with_a_password_is_upgraded_and_rolled_back_under_load() {
    let Some(released) = released(LAST) else { return };
    let current = Path::new(program());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "secret").unwrap();
    let password = ["--password-file", file.path().to_str().unwrap()];
    let mut cluster = Mixed::start_as(":secret@", &released, "wal", &password);
    let load = begin(&cluster);
    let shows = |cluster: &Mixed, node, alarm: &str| {
        eventually(&format!("node {node} is ready, and shows {alarm:?}"), || match cluster.status(node)? {
            status if status["ready"] == true && status["alarms"].to_string().contains(alarm) => Ok(()),
            status => Err(status.to_string()),
        });
    };
    let held = [&password[..], &["--hold-level"]].concat();
    for (program, flags, alarm) in
        [(current, &held[..], "holds a rollback open"), (&released, &password, ""), (current, &password, "")]
    {
        for node in 1..=3 {
            cluster.stop(node);
            cluster.run(node, program, flags);
            shows(&cluster, node, alarm);
        }
    }
    cluster.all_are_ready();
    end(&cluster, load);

    cluster.stop(3);
    cluster.run(3, &released, &password);
    shows(&cluster, 1, "node 3 does not prove a password");
}

#[cfg(feature = "wal")]
#[test]
fn the_last_release_answers_a_copy_and_neither_an_upgrade_nor_a_rollback_looks_like_one() {
    let Some(released) = released(LAST) else { return };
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
    eventually("the earlier release shows the wait", || {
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
    let Some(released) = released(LAST) else { return };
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

#[cfg(feature = "wal")]
#[test]
fn catching_up_works_with_the_last_release() {
    each_catches_up_from_the_other_by_log_and_by_snapshot(LAST);
}

#[cfg(feature = "wal")]
#[test]
#[ignore = ".ci/full older-releases"]
fn catching_up_works_with_an_older_release() {
    each_catches_up_from_the_other_by_log_and_by_snapshot(THIRD);
    each_catches_up_from_the_other_by_log_and_by_snapshot(FOURTH);
    each_catches_up_from_the_other_by_log_and_by_snapshot(FIFTH);
    each_catches_up_from_the_other_by_log_and_by_snapshot(SIXTH);
    each_catches_up_from_the_other_by_log_and_by_snapshot(SEVENTH);
}

macro_rules! with_storage {
    ($($module:ident $feature:literal),*) => {$(
        #[cfg(feature = $feature)]
        mod $module {
            use super::*;

            #[test]
            fn all_types_survive_an_upgrade_from_the_last_release_and_a_rollback() {
                types_in_both_releases(LAST, $feature);
            }

            #[test]
            #[ignore = ".ci/full older-releases"]
            fn all_types_survive_an_upgrade_from_an_older_release_and_a_rollback() {
                types_in_both_releases(THIRD, $feature);
                types_in_both_releases(FOURTH, $feature);
                types_in_both_releases(FIFTH, $feature);
                types_in_both_releases(SIXTH, $feature);
                types_in_both_releases(SEVENTH, $feature);
            }

            #[test]
            #[ignore = ".ci/full older-releases"]
            fn an_older_release_is_upgraded_under_load() {
                upgraded_under_load($feature);
            }

            #[test]
            #[ignore = ".ci/full older-releases"]
            fn an_older_release_is_restored_under_load() {
                rolled_back_under_load($feature);
            }
        }
    )*};
}

with_storage!(wal "wal", leveldb "leveldb", sqlite "sqlite");

//! Node identity: cloned disks, changed addresses and wiped nodes.

mod corrections;
mod moves;

use std::{
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

use kvstore_testkit::{
    Cluster, HOST, Processes, eventually, free_ports, http, kvstore, run, signal, wait_for_end,
};

/// Runs a CLI subcommand against `node`. Returns the exit code and the combined stdout and stderr.
fn run_cli(cluster: &Cluster, node: usize, words: &[&str]) -> (i32, String) {
    let endpoint = format!("{HOST}:{}", cluster.resp[node - 1]);
    let output = run(&[words, &["--endpoints", &endpoint]].concat());
    let text = [&output.stdout[..], &output.stderr].concat();
    (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&text).into_owned())
}

fn write(cluster: &Cluster, node: usize, key: &str) {
    eventually("a write", || redis::cmd("SET").arg(key).arg(1).exec(&mut cluster.client(node)?));
}

/// Starts `node` with only these extra `flags`, also if it is new.
fn start_with(cluster: &mut Cluster, node: usize, flags: &[&str]) {
    std::fs::create_dir_all(cluster.data_dir(node)).expect("a directory");
    cluster.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    cluster.start_node(node);
    cluster.flags.clear();
}

fn logs(cluster: &Cluster, node: usize, text: &str) {
    eventually(text, || {
        let log = cluster.log(node);
        if log.contains(text) { Ok(()) } else { Err(log) }
    });
}

/// The leader and ballot that each of `nodes` reports.
fn leaders(cluster: &Cluster, nodes: &[usize]) -> Vec<serde_json::Value> {
    let known = nodes.iter().map(|node| {
        let group = cluster.status(*node).expect("a status")["groups"][0].clone();
        serde_json::json!([group["leader"], group["ballot"]])
    });
    known.collect()
}

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let to = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy_directory(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).expect("a copy");
        }
    }
}

/// A process that runs on a clone of a node's disk, at a different address.
struct Copy {
    process: Option<Child>,
    log: PathBuf,
    peer: String,
}

impl Copy {
    fn of(cluster: &Cluster, node: usize) -> PathBuf {
        let directory = cluster.directory.path().join(format!("copy-{node}"));
        copy_directory(&cluster.data_dir(node), &directory);
        directory
    }

    fn start(node: usize, directory: &Path, peer: u16, flags: &[&str]) -> Self {
        let ports = free_ports(2);
        let peer = format!("{HOST}:{peer}");
        let resp = format!("{HOST}:{}", ports[0]);
        let http = format!("{HOST}:{}", ports[1]);
        let id = node.to_string();
        let data_dir = directory.display().to_string();
        let args = [
            "serve",
            "--id",
            &id,
            "--peer",
            &peer,
            "--resp",
            &resp,
            "--http",
            &http,
            "--data-dir",
            &data_dir,
        ];
        let log = directory.with_extension("log");
        let output = std::fs::File::create(&log).expect("a log file");
        let process = kvstore(&[&args[..], flags].concat()).stdout(Stdio::null()).stderr(output).spawn();
        Self { process: Some(process.expect("the program runs")), log, peer }
    }

    fn read_log(&self) -> String {
        std::fs::read_to_string(&self.log).expect("a log")
    }

    /// Waits for the process to exit with code 1 and returns its log.
    fn wait_for_failure(&mut self) -> String {
        let mut process = self.process.take().expect("the process has not been reaped yet");
        let status = wait_for_end(&mut process);
        assert_eq!(status.code(), Some(1), "{}", self.read_log());
        self.read_log()
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

#[test]
fn a_clone_of_a_node_is_rejected_and_the_original_keeps_running() {
    let cluster = Cluster::start(3, &[]);
    let copied = cluster.leader() % 3 + 1;
    let other = copied % 3 + 1;
    write(&cluster, other, "before");
    let known = leaders(&cluster, &[1, 2, 3]);
    // Pause the node so that the copy is a point-in-time image, like a disk snapshot.
    signal(cluster.pid(copied), "-STOP");
    let directory = Copy::of(&cluster, copied);
    signal(cluster.pid(copied), "-CONT");
    let mut copy = Copy::start(copied, &directory, free_ports(1)[0], &[]);
    let copy_log = copy.wait_for_failure();
    let original =
        format!("a copy of the disk of node {copied}, which is still running at {}", cluster.peer(copied));
    assert!(copy_log.contains(&original) && !copy_log.contains("member update"), "{copy_log}");
    for node in 1..=3 {
        eventually("the members report the duplicate", || {
            let status = cluster.status(node).map_err(|error| error.to_string())?;
            let alarm = format!("another process runs as node {copied} on a copy of its disk");
            let log = cluster.log(node);
            let is_reported = status["alarms"].to_string().contains(&alarm) && log.contains("duplicate node");
            if is_reported { Ok(()) } else { Err(format!("{status} {log}")) }
        });
    }
    let member = format!("{copied}={}", copy.peer);
    let (code, output) = run_cli(&cluster, other, &["member", "update", &member]);
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("has not moved") && output.contains("force"), "{output}");
    write(&cluster, copied, "after");
    assert_eq!(leaders(&cluster, &[1, 2, 3]), known);
}

/// The clones cannot reach the originals at first. Once the originals restart, the clones are detected and
/// exit.
#[test]
fn a_cloned_cluster_started_while_the_original_is_down_does_not_disturb_it() {
    let mut cluster = Cluster::start(3, &[]);
    write(&cluster, 1, "before");
    for node in 1..=3 {
        assert!(cluster.terminate(node).success());
    }
    let ports = free_ports(3);
    let mut copies: Vec<Copy> = (1..=3)
        .map(|node| {
            let directory = Copy::of(&cluster, node);
            let others =
                (1..=3).filter(|other| *other != node).map(|other| format!("{HOST}:{}", ports[other - 1]));
            let others = others.collect::<Vec<String>>().join(",");
            Copy::start(node, &directory, ports[node - 1], &["--join", &others])
        })
        .collect();
    eventually("a majority of the copies have found each other", || {
        let logs: String = copies.iter().map(Copy::read_log).collect();
        if logs.contains("the leader is known") { Ok(()) } else { Err(logs) }
    });
    for node in 1..=3 {
        cluster.start_node(node);
    }
    for copy in &mut copies {
        let copy_log = copy.wait_for_failure();
        assert!(copy_log.contains("runs on a copy of the disk"), "{copy_log}");
    }
    for node in 1..=3 {
        cluster.wait_until_it_reads(node);
        write(&cluster, node, "after");
    }
    let known = leaders(&cluster, &[1, 2, 3]);
    assert!(known.iter().all(|leader| *leader == known[0]), "{known:?}");
}

#[test]
fn a_member_cannot_take_the_address_of_another_member() {
    let cluster = Cluster::start(3, &[]);
    let taken = cluster.peers[1];
    // Like a host name, an address in decimal notation is understood only by the resolver.
    let name = HOST.ip().to_bits();
    for (words, address) in [
        (&["member", "add"][..], format!("7={HOST}:{taken}")),
        (&["member", "add", "--force"], format!("7={name}:{taken}")),
        (&["member", "update"], format!("3=[::ffff:{HOST}]:{taken}")),
        (&["member", "replace", "3"], format!("7={name}:{taken}")),
    ] {
        let (code, output) = run_cli(&cluster, 1, &[words, &[&address]].concat());
        assert_eq!(code, 1, "{words:?} {address}: {output}");
        assert!(output.contains(&format!("node 2 is at {}", &address[2..])), "{output}");
    }
    let mut client = cluster.connect(1);
    let cluster_id = cluster.status(1).expect("a status")["cluster_id"].as_str().expect("text").to_owned();
    let enrol = ["ENROL", "7", &cluster.peer(2), &cluster_id];
    let refused: String = redis::cmd("KV.MEMBER").arg(&enrol).query(&mut client).expect("an outcome");
    assert!(refused.contains("node 2 is at"), "{refused}");
    write(&cluster, 3, "still there");
}

#[test]
fn nodes_restarted_with_new_addresses_reconnect_and_record_them() {
    let mut cluster = Cluster::start(3, &["--cluster-id", "moving"]);
    write(&cluster, 1, "kept");
    for node in 1..=3 {
        assert!(cluster.terminate(node).success());
    }
    cluster.peers = free_ports(3);
    let members: Vec<String> = (1..=3).map(|node| format!("{node}={}", cluster.peer(node))).collect();
    cluster.flags.extend(["--cluster".into(), members.join(",")]);
    for node in 1..=3 {
        cluster.start_node(node);
    }
    eventually("the membership has the new addresses", || {
        let status = cluster.status(1).map_err(|error| error.to_string())?;
        let members = status["groups"][0]["members"].as_array().cloned().unwrap_or_default();
        let has_moved =
            |(node, member): (usize, &serde_json::Value)| member["address"] == cluster.peer(node + 1);
        let all = members.len() == 3 && members.iter().enumerate().all(has_moved);
        if all { Ok(()) } else { Err(status.to_string()) }
    });
    for node in 1..=3 {
        let kept: usize = redis::cmd("GET").arg("kept").query(&mut cluster.connect(node)).expect("a value");
        assert_eq!(kept, 1);
    }
}

/// Waits until the membership on `node` records disk IDs for `count` members.
fn records_disks(cluster: &Cluster, node: usize, count: usize) {
    eventually("the disks are recorded", || {
        let status = cluster.status(node).map_err(|error| error.to_string())?;
        let members = status["groups"][0]["members"].as_array().cloned().unwrap_or_default();
        let recorded = members.iter().filter(|member| member["disk"].is_string()).count();
        if recorded == count { Ok(()) } else { Err(status.to_string()) }
    });
}

#[test]
fn two_nodes_of_three_that_start_without_their_disks_wait_and_say_for_whom() {
    let mut cluster = Cluster::start(3, &["--groups", "2"]);
    write(&cluster, 1, "before");
    records_disks(&cluster, 3, 3);
    for node in 1..=3 {
        assert!(cluster.terminate(node).success());
    }
    for node in [1, 2] {
        unmount(&cluster, node);
        cluster.start_node(node);
    }
    for node in [1, 2] {
        eventually("the node says that it waits only for node 3", || {
            let reply =
                http::get(cluster.http[node - 1], "/readyz?verbose").map_err(|error| error.to_string())?;
            let is_logged = cluster.log(node).contains(&format!("waits for node 3 at {}", cluster.peer(3)));
            let is_shown = reply.status == 503 && reply.body.contains("waits for node 3");
            if is_logged && is_shown { Ok(()) } else { Err(reply.body) }
        });
    }
    assert!(redis::cmd("SET").arg("after").arg(1).exec(&mut cluster.connect(1)).is_err());
    let (code, output) = run_cli(&cluster, 1, &["status"]);
    assert!(code != 0 && output.contains("start node 3"), "{output}");

    for node in [1, 2] {
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.data_dir(node)).expect("the directory is removed");
        std::fs::rename(cluster.data_dir(node).with_extension("disk"), cluster.data_dir(node))
            .expect("a disk");
        cluster.start_node(node);
    }
    reads(&cluster, 1, "before");
}

#[test]
fn all_initial_members_that_start_without_their_disks_wait_for_a_later_member() {
    let mut cluster = Cluster::start(3, &["--groups", "2"]);
    write(&cluster, 1, "before");
    let later = cluster.join_node();
    reads(&cluster, later, "before");
    records_disks(&cluster, later, 4);
    // On a busy machine, the later member may come too late.
    let mut disks = Vec::new();
    eventually("the empty nodes wait", || {
        (1..=3).for_each(|node| cluster.kill(node));
        let aside = tempfile::tempdir_in(cluster.directory.path()).expect("a directory");
        for node in 1..=3 {
            std::fs::rename(cluster.data_dir(node), aside.path().join(node.to_string())).expect("a move");
            cluster.start_node(node);
        }
        disks.push(aside);
        let warning = format!("starts no cluster, because node {later} at {}", cluster.peer(later));
        eventually("a decision", || {
            let reply = http::get(cluster.http[0], "/readyz?verbose").map_err(|error| error.to_string())?;
            match (reply.status, reply.body.contains(&warning)) {
                (200, _) => Ok(Err("they have bootstrapped")),
                (_, true) => Ok(Ok(())),
                (_, false) => Err(reply.body),
            }
        })
    });
    assert!(redis::cmd("SET").arg("after").arg(1).exec(&mut cluster.connect(1)).is_err());
    let (code, output) = run_cli(&cluster, 1, &["status"]);
    assert!(code != 0 && output.contains("starts no cluster"), "{output}");

    for node in 1..=3 {
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.data_dir(node)).expect("the directory is removed");
        std::fs::rename(disks[0].path().join(node.to_string()), cluster.data_dir(node)).expect("a disk");
    }
    (1..=3).for_each(|node| cluster.start_node(node));
    reads(&cluster, 1, "before");
}

#[test]
fn the_emptied_initial_member_of_a_restored_cluster_waits_for_a_later_member() {
    let old = Cluster::start(1, &[]);
    write(&old, 1, "before");
    let backup = old.directory.path().join("backup").display().to_string();
    let (code, output) = run_cli(&old, 1, &["backup", "save", &backup]);
    assert_eq!(code, 0, "{output}");
    let mut cluster = Cluster::start(1, &["--restore", &backup]);
    cluster.flags.retain(|flag| flag != "--restore" && *flag != backup);
    let later = cluster.join_node();
    reads(&cluster, later, "before");

    // On a busy machine, the later member may come too late.
    eventually("the empty node waits", || {
        cluster.kill(1);
        std::fs::remove_dir_all(cluster.data_dir(1)).expect("the directory is removed");
        cluster.start_node(1);
        eventually("a decision", || {
            let reply = http::get(cluster.http[0], "/readyz?verbose").map_err(|error| error.to_string())?;
            match (
                reply.status,
                cluster.log(1).contains(&format!("waiting for node {later}, which may hold")),
            ) {
                (200, _) => Ok(Err("it has bootstrapped")),
                (_, true) => Ok(Ok(())),
                (_, false) => Err(reply.body),
            }
        })
    });
}

/// Moves the data directory of a stopped node away.
fn unmount(cluster: &Cluster, node: usize) {
    let directory = cluster.data_dir(node);
    std::fs::rename(&directory, directory.with_extension("disk")).expect("the directory is moved");
}

/// Waits until `node` serves, which must be with the `key`.
fn reads(cluster: &Cluster, node: usize, key: &str) {
    let exists: bool =
        eventually("a read", || redis::cmd("EXISTS").arg(key).query(&mut cluster.client(node)?));
    assert!(exists, "{}", cluster.log(node));
}

/// Three voters with the key `before`, whose sole initial member has stopped and lost its disk.
fn grown_from_a_lost_node() -> Cluster {
    let mut cluster = Cluster::start(1, &["--groups", "2"]);
    for _ in 0..2 {
        let node = cluster.join_node();
        cluster.wait_until_it_reads(node);
        let (code, output) = run_cli(&cluster, 1, &["member", "promote", &node.to_string(), "--wait"]);
        assert_eq!(code, 0, "{output}");
    }
    write(&cluster, 1, "before");
    records_disks(&cluster, 2, 3);
    assert!(cluster.terminate(1).success());
    unmount(&cluster, 1);
    reads(&cluster, 2, "before");
    cluster
}

#[test]
fn a_sole_initial_member_that_has_missed_its_former_peers_halts_and_returns_with_an_empty_directory() {
    let mut cluster = grown_from_a_lost_node();
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    cluster.start_node(1);
    write(&cluster, 1, "second");
    [2, 3].into_iter().for_each(|node| cluster.start_node(node));
    warns(&cluster, 1, "has bootstrapped a second cluster");
    write(&cluster, 2, "later");
    eventually("node 1 refuses", || {
        redis::cmd("GET").arg("second").exec(&mut cluster.connect(1)).err().ok_or("no")
    });

    // On a busy machine, the peers may be too late again.
    eventually("node 1 returns", || {
        cluster.kill(1);
        std::fs::remove_dir_all(cluster.data_dir(1)).expect("the directory is removed");
        cluster.start_node(1);
        let first = identity(&cluster, 2);
        if identity(&cluster, 1) == first { Ok(()) } else { Err(cluster.log(1)) }
    });
    reads(&cluster, 1, "before");
    reads(&cluster, 1, "later");
}

#[test]
#[cfg(feature = "memory")]
fn storage_in_memory_refuses_a_directory_with_data() {
    let mut cluster = Cluster::start(1, &[]);
    write(&cluster, 1, "kept");
    assert!(cluster.terminate(1).success());
    let arguments = cluster.arguments(1);
    let members = cluster.members();
    let arguments =
        arguments.iter().map(String::as_str).chain(["--cluster", &members, "--storage", "memory"]);
    let arguments: Vec<&str> = arguments.collect();
    let refuses = |why: &str| {
        let output = run(&arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && stderr.contains(why), "{stderr}");
    };
    refuses("not memory; start with --storage");
    let manifest = cluster.data_dir(1).join("kvstore.json");
    let kept = cluster.directory.path().join("kvstore.json");
    std::fs::rename(&manifest, &kept).expect("a manifest");
    refuses("holds data, which --storage memory would ignore");
    std::fs::rename(kept, manifest).expect("a manifest");
    cluster.start_node(1);
    reads(&cluster, 1, "kept");
}

/// Waits until the status and the log of `node` contain `warning`.
fn warns(cluster: &Cluster, node: usize, warning: &str) {
    eventually("the node warns", || {
        let alarms = cluster.status(node).map_err(|error| error.to_string())?["alarms"].to_string();
        let log = cluster.log(node);
        if alarms.contains(warning) && log.contains(warning) { Ok(()) } else { Err(alarms + &log) }
    });
}

fn identity(cluster: &Cluster, node: usize) -> String {
    eventually("the cluster has an identity", || {
        let info: String =
            redis::cmd("INFO").arg("server").query(&mut cluster.connect(node)).unwrap_or_default();
        let identity = info.lines().find_map(|line| line.strip_prefix("kvstore_cluster_identity:"));
        identity.filter(|identity| identity.len() == 16).map(str::to_owned).ok_or(info.clone())
    })
}

#[test]
fn a_new_node_at_a_reused_address_does_not_join_the_cluster_that_dials_it() {
    let mut cluster = Cluster::start(3, &["--cluster-id", "shop"]);
    write(&cluster, 1, "production");
    assert!(cluster.terminate(3).success());
    std::fs::remove_dir_all(cluster.data_dir(3)).expect("the directory is removed");
    std::fs::create_dir(cluster.data_dir(3)).expect("a directory");
    let others = free_ports(2);
    let staging = format!("1={HOST}:{},2={HOST}:{},3={}", others[0], others[1], cluster.peer(3));
    cluster.flags.extend(["--cluster".into(), staging]);
    cluster.start_node(3);
    eventually("the node warns", || {
        let log = cluster.log(3);
        if log.contains("does not answer at the addresses that this node was given") {
            Ok(())
        } else {
            Err(log)
        }
    });
    let read = redis::cmd("GET").arg("production").query::<Option<String>>(&mut cluster.connect(3));
    assert!(read.is_err(), "{read:?}");
}

#[test]
fn a_longer_cluster_flag_does_not_start_a_second_cluster() {
    let cluster = Cluster::start(1, &[]);
    let ports = free_ports(2);
    let members = format!("1={},2={HOST}:{},3={HOST}:{}", cluster.peer(1), ports[0], ports[1]);
    let directory = cluster.directory.path().join("new").display().to_string();
    for members in [members, cluster.members()] {
        let serve = ["serve", "--id", "2", "--resp", "127.0.0.1:0", "--http", "127.0.0.1:0"];
        let output = run(&[&serve[..], &["--data-dir", &directory, "--cluster", &members]].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && stderr.contains("--join"), "{stderr}");
        assert!(!Path::new(&directory).join("kvstore.json").exists());
    }
}

#[test]
fn empty_nodes_wait_for_a_member_that_is_slow_to_answer_and_do_not_bootstrap_again() {
    let mut cluster = Cluster::start(3, &[]);
    let before = identity(&cluster, 3);
    signal(cluster.pid(3), "-STOP");
    for node in [1, 2] {
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.data_dir(node)).expect("the directory is removed");
    }
    for node in [1, 2] {
        cluster.start_node(node);
    }
    eventually("the node waits", || cluster.log(2).contains("waiting for node 3").then_some(()).ok_or("no"));
    signal(cluster.pid(3), "-CONT");
    assert_eq!([1, 2].map(|node| identity(&cluster, node)), [before.clone(), before]);
}

/// Forwards connections from `port` to `to`, like a container's published port.
fn publish(port: u16, to: u16) {
    let listener = std::net::TcpListener::bind((HOST.ip(), port)).expect("a free port");
    std::thread::spawn(move || {
        for outer in listener.incoming().map_while(Result::ok) {
            // Drop the connection if nothing listens on the target port.
            let Ok(inner) = std::net::TcpStream::connect((HOST.ip(), to)) else { continue };
            let mut from = outer.try_clone().unwrap();
            let mut back = inner.try_clone().unwrap();
            let mut into = inner;
            let mut out = outer;
            std::thread::spawn(move || {
                let _ = std::io::copy(&mut from, &mut into);
                let _ = into.shutdown(std::net::Shutdown::Write);
            });
            std::thread::spawn(move || {
                let _ = std::io::copy(&mut back, &mut out);
                let _ = out.shutdown(std::net::Shutdown::Write);
            });
        }
    });
}

#[test]
fn nodes_behind_published_ports_connect_and_advertise_those_ports() {
    let ports = free_ports(12);
    let (inside, outside) = ports.split_at(6);
    for (from, to) in outside.iter().zip(inside) {
        publish(*from, *to);
    }
    let directory = tempfile::tempdir().unwrap();
    let members: Vec<String> = (0..3).map(|node| format!("{}={HOST}:{}", node + 1, outside[node])).collect();
    let mut nodes = Processes::new(directory.path());
    for node in 0..3 {
        let data = directory.path().join(node.to_string());
        let flags = [
            ("--id", (node + 1).to_string()),
            ("--cluster", members.join(",")),
            ("--peer", format!("0.0.0.0:{}", inside[node])),
            ("--resp", format!("0.0.0.0:{}", inside[node + 3])),
            ("--advertise-resp", format!("{HOST}:{}", outside[node + 3])),
            ("--http", "127.0.0.1:0".to_owned()),
            ("--data-dir", data.display().to_string()),
        ];
        let mut command = kvstore(&["serve", "--route", "redirect", "--allow-unauthenticated-access"]);
        command.args(flags.iter().flat_map(|(flag, value)| [*flag, value]));
        nodes.start(node + 1, &mut command);
    }
    let client = |port: u16| redis::Client::open(format!("redis://{HOST}:{port}/"))?.get_connection();
    // Nodes give clients the advertised addresses, never the listen addresses.
    let listing: String = eventually("the nodes know each other", || {
        let listing: String = redis::cmd("CLUSTER").arg("NODES").query(&mut client(inside[3])?)?;
        let is_known = |port: &u16| listing.contains(&format!(" {HOST}:{port}@"));
        if outside[3..].iter().all(is_known) {
            Ok(listing)
        } else {
            Err(redis::RedisError::from((redis::ErrorKind::Io, "wait")))
        }
    });
    assert!(
        !listing.contains("0.0.0.0") && inside.iter().all(|port| !listing.contains(&port.to_string())),
        "{listing}"
    );
    let written = outside[3..]
        .iter()
        .find_map(|port| redis::cmd("SET").arg("a").arg(1).query::<String>(&mut client(*port).ok()?).ok());
    assert_eq!(written.as_deref(), Some("OK"), "one of the nodes is the leader");
}

#[test]
fn a_wildcard_address_is_never_advertised() {
    for (flags, advice) in [
        (&["--join", "127.0.0.1:1", "--peer", "0.0.0.0:7101"][..], "--advertise-peer host:port"),
        (&["--cluster", "1=0.0.0.0:1,2=127.0.0.1:2", "--allow-unauthenticated-access"], "name the host"),
        (&["--cluster", "1=127.0.0.1:1", "--advertise-resp", "[::]:1"], "name one host"),
        (&["--cluster", "1=127.0.0.1:1", "--advertise-http", "db1"], "write host:port"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().display().to_string();
        let common =
            ["serve", "--id", "1", "--resp", "127.0.0.1:0", "--http", "127.0.0.1:0", "--data-dir", &data];
        let output = run(&[&common, flags].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && stderr.contains(advice), "{flags:?}: {stderr}");
    }
}

//! When a resource runs out or disappears, the node degrades as little as possible and keeps running.

use std::{
    ffi::OsStr,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    os::unix::ffi::OsStrExt as _,
    process::{Child, Command, Stdio},
};

use kvstore_testkit::{Cluster, HOST, eventually, http, kvstore, program, signal, wait_for_end};

/// A single-node cluster whose process is started with custom limits.
struct Node {
    cluster: Cluster,
    process: Child,
}

impl Node {
    /// Restarts the node with a limit on open files and with `log` as its stderr.
    fn start(open_files: u32, log: impl Into<Stdio>) -> Self {
        let mut cluster = Cluster::start(1, &[]);
        cluster.terminate(1);
        let limited = format!("ulimit -n {open_files}; exec \"$0\" \"$@\"");
        let mut shell = Command::new("sh");
        shell.args(["-c", &limited, program()]).args(cluster.arguments(1));
        let process = shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        let node = Self { cluster, process: process.expect("the node starts") };
        node.cluster.wait_until_it_reads(1);
        node
    }

    fn set(&self, key: &str) -> redis::RedisResult<()> {
        redis::cmd("SET").arg(key).arg("there").exec(&mut self.cluster.client(1)?)
    }

    fn metric(&self, name: &str) -> f64 {
        let page = http::metrics(self.cluster.http[0]).expect("the metrics page");
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        value.unwrap_or_else(|| panic!("{name} is missing: {page}"))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn a_blocked_or_closed_stderr_only_drops_log_lines() {
    let (reader, mut writer) = io::pipe().expect("a pipe");
    // Fill the pipe, so that even the first log line would block.
    writer.write_all(&vec![b'\n'; 64 << 10]).expect("the pipe is filled");
    let mut node = Node::start(1_000, writer);
    node.set("its reader is stuck").expect("a write");
    drop(reader);
    eventually("the dropped lines are counted", || {
        node.set("its reader is gone").expect("a write");
        let dropped = node.metric("kvstore_log_dropped_lines_total");
        if dropped > 0.0 { Ok(()) } else { Err(dropped) }
    });
    signal(node.process.id(), "-HUP");
    node.set("its terminal is closed").expect("a write");
    signal(node.process.id(), "-TERM");
    assert!(wait_for_end(&mut node.process).success());
}

#[test]
fn idle_connections_cannot_exhaust_file_descriptors() {
    let node = Node::start(600, Stdio::null());
    let places = node.metric("kvstore_max_clients");
    assert!((1.0..600.0).contains(&places), "{places}");
    let connect = |port| TcpStream::connect((HOST.ip(), port)).expect("a connection");
    let _idle: Vec<_> = (0..800).map(|_| connect(node.cluster.http[0])).collect();
    let clients: Vec<_> = (0..900).map(|_| connect(node.cluster.resp[0])).collect();
    eventually("the client limit is reached", || {
        let connected = node.metric("kvstore_connected_clients");
        if connected.to_bits() == places.to_bits() { Ok(()) } else { Err(connected) }
    });
    if cfg!(target_os = "linux") {
        assert!(node.metric("process_open_fds") < node.metric("process_max_fds"));
    }
    assert!(node.set("no place").is_err());
    let code = http::get(node.cluster.http[0], "/livez").expect("HTTP is served").status;
    assert_eq!(code, 200);
    drop(clients);
    eventually("a client is accepted again", || node.set("a place"));
}

#[test]
fn the_cli_handles_binary_keys_and_values() {
    let cluster = Cluster::start(1, &[]);
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    let run = |words: &[&[u8]]| {
        let mut command = kvstore(&[]);
        command.args(words.iter().map(|word| OsStr::from_bytes(word))).args(["--endpoints", &endpoint]);
        let output = command.output().expect("the program runs");
        assert!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
        (output.status.code(), output.stdout)
    };
    let key = &b"\xac\xed\x05t\x03foo"[..];
    let value = &b"\xff"[..];
    let other = &b"\xfe\xfe"[..];
    assert_eq!(run(&[b"put", key, value]), (Some(0), b"OK\n".to_vec()));
    assert_eq!(run(&[b"get", key]), (Some(0), [value, b"\n"].concat()));
    assert_eq!(run(&[b"cas", key, other, value]).0, Some(3));
    assert_eq!(run(&[b"cas", key, value, other]).0, Some(0));
    let (code, json) = run(&[b"get", key, b"-o", b"json"]);
    let json: serde_json::Value = serde_json::from_slice(&json).expect("JSON");
    assert_eq!(code, Some(0));
    assert_eq!(json, serde_json::json!({"key_base64": "rO0FdANmb28=", "value_base64": "/v4="}));
    assert_eq!(run(&[b"del", key, b"nothing"]), (Some(0), b"1\n".to_vec()));
    assert_eq!(run(&[b"incr", key, b"5"]), (Some(0), b"5\n".to_vec()));
}

#[test]
fn a_stopping_node_reports_it_and_answers_the_commands_it_has_read() {
    let mut cluster = Cluster::start(3, &["--election-timeout", "2s", "--heartbeat-interval", "200ms"]);
    cluster.kill(2);
    cluster.kill(3);
    let until = |path: &str, what: &str| {
        eventually(what, || {
            let http::Response { status: code, body: page } = http::get(cluster.http[0], path)?;
            if page.contains(what) { Ok(code) } else { Err(io::Error::other(page)) }
        })
    };
    until("/metrics", "\npaxos_has_leader{group=\"0\"} 0\n");
    // Without a leader the command waits, which delays the shutdown.
    let mut client = TcpStream::connect((HOST.ip(), cluster.resp[0])).expect("a connection");
    client.write_all(b"SET key value\r\n").expect("a command");
    eventually("the command is parked", || {
        let page = http::metrics(cluster.http[0]).unwrap();
        let gauge =
            |name| page.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok()).unwrap();
        // The node's own proposals count too, if it lost its majority before they were chosen.
        let own = gauge("paxos_proposals_pending{group=\"0\"} ");
        if gauge("kvstore_parked_requests ") == own + 1 { Ok(()) } else { Err(page) }
    });
    // The connection may close without a reply.
    let _ = redis::cmd("SHUTDOWN").exec(&mut cluster.connect(1));
    assert_eq!(until("/readyz?verbose", "shutting down"), 503);
    assert_eq!(until("/livez", "ok"), 200);
    let mut reply = String::new();
    client.read_to_string(&mut reply).expect("a reply followed by EOF");
    assert!(reply.starts_with("-LOADING") && reply.ends_with("\r\n"), "{reply}");
    assert!(cluster.ends_well(1));
}

/// Acts like systemd with a `Type=notify` unit. The node starts without a majority.
#[test]
fn a_supervisor_gets_ready_watchdog_and_stopping_notifications() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let supervisor = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
    supervisor.set_read_timeout(Some(kvstore_testkit::TIMEOUT)).unwrap();
    let mut cluster = Cluster::start(2, &[]);
    cluster.kill(1);
    cluster.kill(2);
    let mut command = kvstore(&[]);
    command.args(cluster.arguments(1));
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "300000").stderr(Stdio::null());
    let mut node = command.spawn().unwrap();
    let next_notification = || {
        let mut buffer = [0; 256];
        let length = supervisor.recv(&mut buffer).expect("a notification from the node");
        String::from_utf8_lossy(&buffer[..length]).trim().to_owned()
    };
    let wait_for = |expected: &str| {
        let deadline = std::time::Instant::now() + kvstore_testkit::TIMEOUT;
        while !next_notification().starts_with(expected) {
            assert!(std::time::Instant::now() < deadline, "no {expected}");
        }
    };
    assert_eq!(next_notification(), "READY=1");
    wait_for("STATUS=waiting for a majority");
    // The unit's `ExecReload` sends `SIGHUP`, which must not stop the node.
    let unit = include_str!("../../packaging/kvstore.service");
    let reload = unit.lines().find_map(|line| line.strip_prefix("ExecReload=/bin/sh -c ")).unwrap();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &reload.trim_matches('\'').replace("$$", "$")]).env("PATH", "/nonexistent");
    assert!(shell.env("MAINPID", node.id().to_string()).status().unwrap().success());
    cluster.start_node(2);
    ["STATUS=serving", "WATCHDOG=1", "WATCHDOG=1"].into_iter().for_each(wait_for);
    signal(node.id(), "-TERM");
    wait_for("STOPPING=1");
    assert!(wait_for_end(&mut node).success());
}

#[test]
fn json_logs_have_one_object_per_line() {
    let mut cluster = Cluster::start(1, &["--storage", "memory", "--log-format", "json"]);
    cluster.terminate(1);
    let log = cluster.log(1);
    assert!(log.contains("the leader is known"), "{log}");
    for line in log.lines() {
        let entry: serde_json::Value = serde_json::from_str(line).expect(line);
        assert!(entry["timestamp"].is_string() && entry["level"].is_string(), "{line}");
    }
}

#[test]
fn shell_completions_and_man_pages_are_generated() {
    let script = r#"eval "$("$0" completions bash)"; COMP_WORDS=(kvstore bac) COMP_CWORD=1
        _kvstore kvstore bac kvstore; echo "${COMPREPLY[@]}""#;
    assert_eq!(Command::new("bash").args(["-c", script, program()]).output().unwrap().stdout, b"backup\n");
    let pages = tempfile::tempdir().unwrap();
    assert!(kvstore(&["man"]).arg(pages.path()).output().unwrap().status.success());
    assert!(std::fs::read_to_string(pages.path().join("kvstore-serve.1")).unwrap().contains(r"data\-dir"));
}

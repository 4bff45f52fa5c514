//! `kvstore demo` starts a cluster within seconds and leaves nothing behind.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, Stdio},
    time::Duration,
};

use kvstore_testkit::{eventually, free_port_block, is_alive, kvstore, signal, wait_for_end};

/// Starts the demo and waits until it has a leader.
fn start(base: u16) -> (Child, BufReader<std::process::ChildStdout>) {
    let mut demo = kvstore(&["demo", "--base-port", &base.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the demo starts");
    let mut lines = BufReader::new(demo.stdout.take().expect("its output"));
    wait_for_line(&mut lines, &format!("web     http://127.0.0.1:{}/", base + 200));
    wait_for_line(&mut lines, "keys: k 2 kill");
    (demo, lines)
}

fn wait_for_line(lines: &mut impl BufRead, wanted: &str) -> String {
    let mut seen = String::new();
    loop {
        let mut line = String::new();
        let read = lines.read_line(&mut line).expect("a line");
        assert!(read > 0, "the output ended without '{wanted}': {seen}");
        if line.contains(wanted) {
            return line;
        }
        seen += &line;
    }
}

/// The processes that the demo started.
fn children(demo: &Child) -> Vec<u32> {
    let listed = std::process::Command::new("pgrep").args(["-P", &demo.id().to_string()]).output();
    let text = String::from_utf8_lossy(&listed.expect("pgrep runs").stdout).into_owned();
    text.split_ascii_whitespace().map(|pid| pid.parse().expect("a process id")).collect()
}

fn wait_until_all_exit(pids: &[u32]) {
    eventually("the nodes exit", || {
        let left: Vec<_> = pids.iter().filter(|pid| is_alive(**pid)).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?} are still running")) }
    });
}

fn get(port: u16) -> redis::RedisResult<String> {
    let client = redis::Client::open(format!("redis://127.0.0.1:{port}/"))?;
    let mut connection = client.get_connection_with_timeout(Duration::from_secs(1))?;
    redis::cmd("GET").arg("a").query(&mut connection)
}

#[test]
fn keyboard_commands_kill_and_start_nodes_and_quit() {
    let base = free_port_block().start;
    let (mut demo, mut lines) = start(base);
    let pids = children(&demo);
    assert_eq!(pids.len(), 3);
    let output = kvstore_testkit::run(&["put", "a", "1", "--endpoints", &format!("127.0.0.1:{base}")]);
    assert!(output.status.success());
    let mut keyboard = demo.stdin.take().expect("its input");
    for (line, answer) in [
        ("k 2", "node 2 is killed"),
        ("k 2", "node 2 is not running"),
        ("s 2", "node 2 is started"),
        ("p 1", "node 1 is paused"),
        ("s 1", "node 1 is resumed"),
        ("x", "keys: k 2 kill"),
    ] {
        writeln!(keyboard, "{line}").unwrap();
        wait_for_line(&mut lines, answer);
    }
    for node in 0..3 {
        assert_eq!(eventually("a read", || get(base + node)), "1");
    }
    let pids = [pids, children(&demo)].concat();
    writeln!(keyboard, "q").unwrap();
    assert!(wait_for_end(&mut demo).success());
    wait_until_all_exit(&pids);
}

#[test]
fn no_node_outlives_the_demo_however_it_ends() {
    for (how, pause) in [("-INT", false), ("-TERM", false), ("-KILL", false), ("-KILL", true)] {
        let (mut demo, mut lines) = start(free_port_block().start);
        let pids = children(&demo);
        // The demo keeps running when stdin is closed.
        let mut keyboard = demo.stdin.take().expect("its input");
        if pause {
            writeln!(keyboard, "p 1").unwrap();
            wait_for_line(&mut lines, "node 1 is paused");
        }
        drop(keyboard);
        std::thread::sleep(Duration::from_millis(100));
        assert!(demo.try_wait().expect("its state").is_none());
        signal(demo.id(), how);
        wait_for_end(&mut demo);
        wait_until_all_exit(&pids);
        let prefix = format!("kvstore-demo-{}-", demo.id());
        for entry in std::fs::read_dir(std::env::temp_dir()).unwrap().flatten() {
            if entry.file_name().to_string_lossy().starts_with(&prefix) {
                assert_eq!(how, "-KILL", "the demo did not remove its directory");
                let _ = std::fs::remove_dir_all(entry.path());
            }
        }
    }
}

#[test]
fn a_port_in_use_is_named_in_the_error() {
    let base = free_port_block().start;
    let _taken = std::net::TcpListener::bind(("127.0.0.1", base + 101)).unwrap();
    let output = kvstore_testkit::run(&["demo", "--base-port", &base.to_string()]);
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), text.lines().count()), (Some(1), 1), "{text}");
    assert!(text.contains(&format!("127.0.0.1:{}", base + 101)) && text.contains("--base-port"), "{text}");
}

#[test]
fn an_unknown_storage_engine_is_reported_once() {
    let output = kvstore_testkit::run(&["demo", "--storage", "floppy"]);
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), text.lines().count()), (Some(2), 1), "{text}");
    assert!(text.contains("--storage"), "{text}");
}

#[test]
fn a_demo_refuses_a_password_that_it_would_ignore() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "secret").unwrap();
    let output = kvstore(&["demo", "--password-file"]).arg(file.path()).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("a demo has no password"));
}

//! Runs the `service` example as users do: real processes, disks and sockets, driven over HTTP.

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

/// A generous timeout, even on a loaded machine.
const TIMEOUT: Duration = Duration::from_mins(1);

struct Process {
    child: Child,
    http: String,
    args: Vec<String>,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn free_address() -> String {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string()
}

/// The path of the example binary, which cargo builds together with the tests.
fn program() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let program = test.ancestors().nth(2).unwrap().join("examples/service");
    assert!(
        program.exists(),
        "{} is not built: cargo build --workspace --all-features --example service",
        program.display()
    );
    program
}

fn start(args: &[String]) -> Child {
    Command::new(program()).args(args).stdout(Stdio::null()).spawn().unwrap()
}

impl Process {
    /// Without `members`, the node joins an existing cluster.
    fn new(node: usize, listen: &str, data: &Path, members: Option<&str>) -> Self {
        let http = free_address();
        let data = data.join(node.to_string());
        let mut args = vec!["--node".into(), node.to_string(), "--listen".into(), listen.into()];
        args.extend(["--http".into(), http.clone(), "--data".into(), data.display().to_string()]);
        args.extend(members.into_iter().flat_map(|members| ["--members".into(), members.into()]));
        Self { child: start(&args), http, args }
    }

    fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    fn start_again(&mut self) {
        self.child = start(&self.args);
    }

    /// Returns the status and body, or `None` if there is no response.
    fn ask(&self, method: &str, path: &str) -> Option<(u16, String)> {
        let mut stream = TcpStream::connect(&self.http).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        let host = &self.http;
        write!(stream, "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, body.into()))
    }

    /// Retries until the request succeeds, to wait out startup and elections. The request must be idempotent.
    fn retry(&self, method: &str, path: &str) -> String {
        let began = Instant::now();
        loop {
            match self.ask(method, path) {
                Some((200, body)) => return body,
                // An earlier attempt succeeded, but its response was lost.
                Some((409, why)) if method == "DELETE" && why.contains("is not a member") => return why,
                other if began.elapsed() > TIMEOUT => panic!("{method} {path} at {}: {other:?}", self.http),
                _ => sleep(Duration::from_millis(50)),
            }
        }
    }

    fn assert_exits_successfully(&mut self) {
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            if let Some(status) = self.child.try_wait().unwrap() {
                assert!(status.success(), "{status}");
                return;
            }
            sleep(Duration::from_millis(50));
        }
        panic!("the process did not exit");
    }
}

#[test]
fn three_processes_survive_a_crash_add_a_fourth_and_remove_one() {
    let data = tempfile::tempdir().unwrap();
    let listen: Vec<String> = (0..4).map(|_| free_address()).collect();
    let members = format!("1={},2={},3={}", listen[0], listen[1], listen[2]);
    let initial_member = |node: usize| Process::new(node, &listen[node - 1], data.path(), Some(&members));
    let (mut one, mut two, mut three) = (initial_member(1), initial_member(2), initial_member(3));

    let held = one.retry("PUT", "/locks/printer?owner=ann&ttl_ms=3600000");
    assert!(held.contains(r#""owner":"ann""#), "{held}");
    let (status, why) = two.ask("PUT", "/locks/printer?owner=bob&ttl_ms=1").unwrap();
    assert!(status == 409 && why.contains("ann holds it"), "{status} {why}");

    three.kill();
    one.retry("PUT", "/locks/scanner?owner=bob&ttl_ms=3600000");
    three.start_again();
    assert!(three.retry("GET", "/locks/scanner").contains("bob"), "the node has caught up");
    three.retry("POST", "/snapshot");

    let mut four = Process::new(4, &listen[3], data.path(), None);
    two.retry("POST", &format!("/members/4?address={}", listen[3]));
    let promoted = two.retry("POST", "/members/4/promote");
    assert_eq!(promoted.matches(r#""voter""#).count(), 4, "{promoted}");
    assert!(four.retry("GET", "/locks/printer").contains("ann"));

    two.retry("DELETE", "/members/1");
    one.assert_exits_successfully();
    let asked = Command::new("kill").args(["-TERM", &two.child.id().to_string()]).status().unwrap();
    assert!(asked.success());
    two.assert_exits_successfully();
    assert_eq!(three.retry("DELETE", "/locks/printer?owner=ann"), "null");
    assert_eq!(four.retry("GET", "/locks/printer"), "null");

    let status = four.retry("GET", "/status");
    assert!(status.contains(r#""standing":"voter""#), "{status}");
    assert!(four.retry("GET", "/metrics").contains("paxos_applied_index"));
    four.kill();
}

#[test]
fn invalid_options_are_named_in_the_error() {
    let run = |args: &[&str]| {
        let output = Command::new(program()).args(args).output().unwrap();
        assert!(!output.status.success());
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(run(&[]).contains("--node is missing"));
    assert!(run(&["--node", "0"]).contains("expected a positive integer"));
    let all = ["--node", "1", "--listen", "x:1", "--http", "x:2", "--data", "d", "--membres", "1=x:1"];
    assert!(run(&all).contains("unknown option --membres"));
}

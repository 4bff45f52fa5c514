//! Commands that panic, abort or never return, in three processes with real disks and sockets.
//!
//! Each node is this test binary, running [`node`]. It is controlled over a Unix socket, one line per
//! connection.

use std::{
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Command, Stdio, exit},
    thread::sleep,
    time::{Duration, Instant},
};

use paxos::{
    ClusterId, FileSnapshots, Group, Member, Membership, Node, NodeId, Read,
    internal::TypedGroup,
    sessions::{self, Sessions},
    storage::Owner,
    typed::{Typed, encode_command},
};
use paxos_backends::Wal;
use paxos_testkit::{HOST, Processes, free_ports};
use paxos_transports::tcp::{Tcp, TcpConfig};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixListener,
};

use super::Words;
use crate::cluster::GROUP;

/// Holds the node's id, its directory and the peer addresses, one per line.
const NODE: &str = "PAXOS_POISON_NODE";

const TIMEOUT: Duration = Duration::from_mins(2);

/// Serves as a node until it is stopped or its group halts.
#[tokio::main]
async fn node(settings: &str) -> ! {
    let [id, directory, addresses @ ..] = &settings.lines().collect::<Vec<_>>()[..] else {
        panic!("{settings}")
    };
    let id = id.parse::<usize>().unwrap();
    let directory = Path::new(directory);
    let log = tracing_subscriber::fmt().with_writer(std::io::stderr);
    tracing::subscriber::set_global_default(log.finish()).unwrap();
    let owner = Owner { cluster: ClusterId::from_name("poison"), node: NodeId(id as u64) };
    let transport = Tcp::bind(TcpConfig::new(addresses[id - 1])).unwrap();
    let builder = Node::builder(Wal::open(directory, owner).unwrap(), transport);
    let node =
        builder.snapshots(FileSnapshots::open(directory.join("snapshots")).unwrap()).spawn().await.unwrap();
    let members =
        Membership::new((1..).zip(addresses).map(|(id, address)| Member::voter(NodeId(id), *address)));
    let group = node.add_group(GROUP, members, Sessions::new(Typed::new(Words::default()))).await.unwrap();
    let _ = std::fs::remove_file(directory.join("socket"));
    let listener = UnixListener::bind(directory.join("socket")).unwrap();
    loop {
        let (mut stream, _) = tokio::select! {
            accepted = listener.accept() => accepted.unwrap(),
            _ = group.wait_halted() => exit(1),
        };
        let mut request = String::new();
        stream.read_to_string(&mut request).await.unwrap();
        if request == "stop" {
            exit(i32::from(node.shutdown().await.is_err()));
        }
        let _ = stream.write_all(answer(&group, &request).await.as_bytes()).await;
    }
}

async fn answer(group: &Group, request: &str) -> String {
    let poison = group.poison().borrow().clone();
    match (request, poison) {
        ("words", _) => {
            format!("{:?}", TypedGroup::<Words>::new(group.clone()).query(Read::Linearizable, &()).await)
        }
        ("poison", poison) => format!("{:?}", poison.map(|it| (it.state, it.suspects.len(), it.description))),
        ("alarms", _) => {
            group.status_without_digest().await;
            format!("{:?}", group.alarms().list().iter().map(|alarm| alarm.kind).collect::<Vec<_>>())
        }
        ("skip" | "force", Some(poison)) => {
            format!("{:?}", group.skip(&poison.suspects[0], request == "force").await)
        }
        (words, _) => {
            let encode = |word: &str| encode_command(&word.to_owned()).unwrap();
            let commands = words.split(' ').map(|word| sessions::Command::Bare(encode(word)).encode());
            drop(group.propose_all(commands.collect(), None));
            String::new()
        }
    }
}

struct Cluster {
    test: &'static str,
    nodes: Processes,
    directory: tempfile::TempDir,
    addresses: Vec<String>,
}

impl Cluster {
    /// Starts the nodes and writes the word `first`. In a node's process, this runs the node instead.
    fn start(test: &'static str) -> Self {
        if let Ok(settings) = std::env::var(NODE) {
            node(&settings);
        }
        let addresses = free_ports(3).iter().map(|port| format!("{HOST}:{port}")).collect();
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Self { test, nodes: Processes::new(directory.path()), directory, addresses };
        (1..=3).for_each(|id| cluster.spawn(id));
        cluster.all_answer("words", r#"Ok("")"#);
        cluster.ask(1, "first").unwrap();
        cluster.all_answer("words", r#"Ok("first")"#);
        cluster
    }

    fn path(&self, name: String) -> PathBuf {
        self.directory.path().join(name)
    }

    fn spawn(&mut self, id: usize) {
        let settings =
            format!("{id}\n{}\n{}", self.path(id.to_string()).display(), self.addresses.join("\n"));
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args([
                "--exact",
                "--include-ignored",
                "--nocapture",
                &format!("poison::processes::{}", self.test),
            ])
            .env(NODE, settings);
        // An abort may leave a core file in the working directory.
        self.nodes.start(id, command.current_dir(self.directory.path()).stdout(Stdio::null()));
    }

    fn ask(&self, id: usize, request: &str) -> std::io::Result<String> {
        let mut stream = UnixStream::connect(self.path(format!("{id}/socket")))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        stream.shutdown(std::net::Shutdown::Write)?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).map(|_| answer)
    }

    /// Waits until every node's answer starts with `expected`. Meanwhile it restarts the nodes that have
    /// exited, and stops those that have stalled, as a supervisor and an operator would.
    fn all_answer(&mut self, request: &str, expected: &str) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let answers = [1, 2, 3].map(|id| self.ask(id, request).unwrap_or_default());
            if answers.iter().all(|answer| answer.starts_with(expected)) {
                return;
            }
            assert!(Instant::now() < deadline, "{answers:?}");
            for (id, answer) in (1..).zip(answers) {
                if answer.starts_with("Some((Stalled") {
                    self.ask(id, "stop").unwrap();
                }
                if !self.nodes.contains(id) || self.nodes.has_exited(id) {
                    self.spawn(id);
                }
            }
            sleep(Duration::from_millis(50));
        }
    }

    /// Submits `poison` within a batch, and gets the cluster past it. Returns the log of node 1.
    fn recover_from(mut self, poison: &str) -> String {
        let _ = self.ask(1, &format!("a {poison} b"));
        self.all_answer("poison", "Some((Paused, 1, ");
        let mut outcome = self.ask(2, "skip").unwrap();
        // The first abort leaves no record, because the command is not declared slow.
        if poison == "abort" {
            assert!(outcome.contains("may have been acknowledged"), "{outcome}");
            outcome = self.ask(2, "force").unwrap();
        }
        assert_eq!(outcome, "Ok(())");
        self.all_answer("words", r#"Ok("first a b")"#);
        self.nodes.kill_all();
        self.all_answer("words", r#"Ok("first a b")"#);
        self.nodes.log(1)
    }
}

#[test]
#[ignore = "slow"]
fn a_panic() {
    let log = Cluster::start("a_panic").recover_from("panic");
    assert!(log.contains("asked to panic (while applying command 1."), "{log}");
}

#[test]
fn an_abort() {
    let log = Cluster::start("an_abort").recover_from("abort");
    assert!(log.contains("the process died while applying command 1."), "{log}");
}

#[test]
#[ignore = "slow"]
fn an_endless_loop() {
    let log = Cluster::start("an_endless_loop").recover_from("loop");
    assert!(log.contains("is stalled: the state machine has been applying command 1."), "{log}");
}

#[test]
#[ignore = "slow"]
fn the_status_is_available_while_a_command_never_returns() {
    let cluster = Cluster::start("the_status_is_available_while_a_command_never_returns");
    let _ = cluster.ask(1, "loop");
    paxos_testkit::eventually("the alarm", || match cluster.ask(1, "alarms") {
        Ok(kinds) if kinds.contains("ApplyStalled") => Ok(()),
        other => Err(other),
    });
}

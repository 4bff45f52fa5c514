//! A cluster of child processes that have the command line and the console of `sql_console`.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use tempfile::TempDir;
use tokio::net::TcpSocket;

pub(super) const TIMEOUT: Duration = Duration::from_mins(1);

/// Repeats `attempt` until it succeeds.
pub(super) fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(why) => assert!(Instant::now() < deadline, "timed out: {why}"),
        }
        thread::sleep(Duration::from_millis(20));
    }
}

pub(super) struct Process {
    pub(super) child: Child,
    lines: mpsc::Receiver<String>,
}

impl Process {
    pub(super) fn console(&mut self, line: &str) -> String {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
        self.lines.recv_timeout(TIMEOUT).unwrap_or_else(|error| panic!("no answer to `{line}`: {error}"))
    }

    pub(super) fn signal(&self, signal: &str) {
        assert!(
            Command::new("kill").args([signal, &self.child.id().to_string()]).status().unwrap().success()
        );
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) struct Cluster {
    /// Builds a node's command from its arguments.
    pub(super) program: fn(&[&str]) -> Command,
    pub(super) processes: BTreeMap<u64, Process>,
    pub(super) ports: BTreeMap<u64, Port>,
    pub(super) directory: TempDir,
}

impl Cluster {
    pub(super) fn new(program: fn(&[&str]) -> Command) -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { program, processes: BTreeMap::new(), ports: BTreeMap::new(), directory }
    }

    /// Bootstraps a three-node cluster from the database file that `create` writes.
    pub(super) fn bootstrap(program: fn(&[&str]) -> Command, create: impl FnOnce(PathBuf)) -> Self {
        let mut cluster = Self::new(program);
        fs::create_dir(cluster.path(1)).unwrap();
        create(cluster.path(1).join("orders.db"));
        cluster.start("bootstrap", 1);
        cluster.add(2);
        cluster.add(3);
        cluster
    }

    pub(super) fn path(&self, id: u64) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    pub(super) fn log(&self, id: u64) -> String {
        fs::read_to_string(self.path(id).with_extension("log")).unwrap_or_default()
    }

    pub(super) fn address_list(&self) -> String {
        self.ports.values().map(|port| &*port.address).collect::<Vec<_>>().join(",")
    }

    pub(super) fn start(&mut self, mode: &str, id: u64) {
        self.start_with(mode, id, &[]);
    }

    pub(super) fn start_with(&mut self, mode: &str, id: u64, more: &[&str]) {
        let path = self.path(id);
        let log = fs::File::options().create(true).append(true).open(path.with_extension("log")).unwrap();
        let address = &self.ports.entry(id).or_insert_with(Port::reserve).address;
        let mut command =
            (self.program)(&[&[mode, &id.to_string(), address, path.to_str().unwrap()], more].concat());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(log).spawn().unwrap();
        let (output, (sender, lines)) = (BufReader::new(child.stdout.take().unwrap()), mpsc::channel());
        // A node that runs inside the test binary starts with the test harness's banner.
        let is_answer = |line: &String| !["", "running 1 test"].contains(&line.as_str());
        let mut answers = output.lines().map_while(Result::ok).filter(is_answer);
        thread::spawn(move || answers.try_for_each(|line| sender.send(line)));
        self.processes.insert(id, Process { child, lines });
    }

    /// Sends `line` to the oldest node's console until the answer is `ok` or contains `done`, which means
    /// that an earlier attempt took effect.
    pub(super) fn operate(&mut self, line: &str, done: &str) {
        let process = self.processes.values_mut().next().unwrap();
        eventually(|| match process.console(line) {
            answer if answer == "ok" || answer.contains(done) => Ok(()),
            answer => Err(format!("{line}: {answer}")),
        });
    }

    pub(super) fn add(&mut self, id: u64) {
        self.start("serve", id);
        self.operate(&format!("add {id} {}", self.ports[&id].address), "is already a member");
        self.operate(&format!("promote {id}"), "is already a voter");
    }

    fn statuses(&mut self) -> Vec<String> {
        self.processes.values_mut().map(|process| process.console("status")).collect()
    }

    pub(super) fn wait_for_voters(&mut self) {
        eventually(|| {
            let statuses = self.statuses();
            if statuses.iter().all(|status| status.starts_with("Voter")) {
                Ok(())
            } else {
                Err(statuses.join(", "))
            }
        });
    }

    /// Waits until all nodes are voters and have the same slot and digest.
    pub(super) fn wait_for_equal_digests(&mut self) {
        eventually(|| {
            let statuses = self.statuses();
            let is_settled = statuses[0].starts_with("Voter") && statuses[0].contains("Some");
            if is_settled && statuses.iter().all(|one| *one == statuses[0]) {
                Ok(())
            } else {
                Err(statuses.join(", "))
            }
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in self.ports.keys().filter(|_| thread::panicking()) {
            let log = self.log(*id);
            let lines: Vec<_> = log.lines().collect();
            println!("node {id}:\n{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}

/// A free port, chosen by the kernel.
pub(super) struct Port {
    pub(super) address: String,
    /// A socket that is bound but not listening. Linux still lets the node bind the port, but does not assign
    /// it to any other socket while the node is down.
    _reservation: Option<TcpSocket>,
}

impl Port {
    fn reserve() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        Self { address, _reservation: cfg!(target_os = "linux").then_some(socket) }
    }
}

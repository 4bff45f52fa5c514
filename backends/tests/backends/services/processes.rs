//! A cluster of child processes that have the command line and the console of `sql_console`.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{ChildStdin, Command, Stdio},
    sync::mpsc,
    thread,
};

use paxos_testkit::{HOST, Processes, TIMEOUT, free_ports};
use tempfile::TempDir;

/// Repeats `attempt` until it succeeds.
#[track_caller]
pub(super) fn eventually<T>(attempt: impl FnMut() -> Result<T, String>) -> T {
    paxos_testkit::eventually("timed out", attempt)
}

struct Console {
    input: ChildStdin,
    lines: mpsc::Receiver<String>,
}

pub(super) struct Cluster {
    /// Builds a node's command from its arguments.
    pub(super) program: fn(&[&str]) -> Command,
    pub(super) processes: Processes,
    consoles: BTreeMap<usize, Console>,
    pub(super) addresses: BTreeMap<usize, String>,
    pub(super) directory: TempDir,
}

impl Cluster {
    pub(super) fn new(program: fn(&[&str]) -> Command) -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self {
            program,
            processes: Processes::new(directory.path()),
            consoles: BTreeMap::new(),
            addresses: BTreeMap::new(),
            directory,
        }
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

    pub(super) fn path(&self, id: usize) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    pub(super) fn log(&self, id: usize) -> String {
        self.processes.log(id)
    }

    pub(super) fn address_list(&self) -> String {
        self.addresses.values().map(String::as_str).collect::<Vec<_>>().join(",")
    }

    pub(super) fn start(&mut self, mode: &str, id: usize) {
        self.start_with(mode, id, &[]);
    }

    pub(super) fn start_with(&mut self, mode: &str, id: usize, more: &[&str]) {
        let path = self.path(id);
        let address = self.addresses.entry(id).or_insert_with(|| format!("{HOST}:{}", free_ports(1)[0]));
        let mut command =
            (self.program)(&[&[mode, &id.to_string(), address, path.to_str().unwrap()], more].concat());
        let child = self.processes.start(id, command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        // A node that runs inside the test binary starts with the test harness's banner.
        let is_answer = |line: &String| !["", "running 1 test"].contains(&line.as_str());
        let mut answers = output.lines().map_while(Result::ok).filter(is_answer);
        thread::spawn(move || answers.try_for_each(|line| sender.send(line)));
        self.consoles.insert(id, Console { input: child.stdin.take().unwrap(), lines });
    }

    pub(super) fn console(&self, id: usize, line: &str) -> String {
        let console = &self.consoles[&id];
        writeln!(&console.input, "{line}").unwrap();
        console.lines.recv_timeout(TIMEOUT).unwrap_or_else(|error| panic!("no answer to `{line}`: {error}"))
    }

    /// Sends `line` to the oldest node's console until the answer is `ok` or contains `done`, which means
    /// that an earlier attempt took effect.
    pub(super) fn operate(&mut self, line: &str, done: &str) {
        let oldest = self.processes.ids().next().unwrap();
        eventually(|| match self.console(oldest, line) {
            answer if answer == "ok" || answer.contains(done) => Ok(()),
            answer => Err(format!("{line}: {answer}")),
        });
    }

    pub(super) fn add(&mut self, id: usize) {
        self.start("serve", id);
        self.operate(&format!("add {id} {}", self.addresses[&id]), "is already a member");
        self.operate(&format!("promote {id}"), "is already a voter");
    }

    fn statuses(&mut self) -> Vec<String> {
        self.processes.ids().map(|id| self.console(id, "status")).collect()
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

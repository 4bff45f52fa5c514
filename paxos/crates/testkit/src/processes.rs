//! The processes of a cluster of any program. Each harness adds only its program's command line and clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus},
    thread,
};

use crate::{signal, wait_for_end};

/// How much of each node's log a failed test prints.
const TAIL_LINES: usize = 30;

/// At most one process per node. Dropping it kills them, so declare it before the directory that they use.
#[derive(Debug)]
pub struct Processes {
    logs: PathBuf,
    running: BTreeMap<usize, Child>,
    started: BTreeSet<usize>,
}

impl Processes {
    /// The nodes' standard error goes to files in the directory `logs`.
    pub fn new(logs: &Path) -> Self {
        Self { logs: logs.into(), running: BTreeMap::new(), started: BTreeSet::new() }
    }

    /// Kills the node's previous process first.
    pub fn start(&mut self, node: usize, command: &mut Command) -> &mut Child {
        self.kill(node);
        self.started.insert(node);
        let log = fs::File::options().create(true).append(true).open(self.log_path(node));
        let child = command.stderr(log.expect("a log file")).spawn().expect("the node starts");
        self.running.entry(node).or_insert(child)
    }

    /// The nodes that have been started, and neither killed nor waited for.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = usize> {
        self.running.keys().copied()
    }

    pub fn contains(&self, node: usize) -> bool {
        self.running.contains_key(&node)
    }

    pub fn pid(&self, node: usize) -> u32 {
        self.running[&node].id()
    }

    /// Whether the process has ended by itself.
    pub fn has_exited(&mut self, node: usize) -> bool {
        self.running.get_mut(&node).is_some_and(|child| child.try_wait().expect("a child").is_some())
    }

    /// Sends `SIGKILL`, if the node runs, and waits for it to exit.
    pub fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.running.remove(&node) {
            child.kill().expect("the node is killed");
            child.wait().expect("the node has ended");
        }
    }

    pub fn kill_all(&mut self) {
        while let Some((&node, _)) = self.running.first_key_value() {
            self.kill(node);
        }
    }

    /// Sends `SIGTERM` and waits for the node to exit.
    pub fn terminate(&mut self, node: usize) -> ExitStatus {
        signal(self.pid(node), "-TERM");
        self.wait(node)
    }

    /// Closes the node's standard input, which `--exit-with-stdin` reacts to, and waits for it to exit.
    pub fn wait(&mut self, node: usize) -> ExitStatus {
        let child = self.running.get_mut(&node).expect("the node is running");
        child.stdin = None;
        let status = wait_for_end(child);
        self.running.remove(&node);
        status
    }

    pub fn log_path(&self, node: usize) -> PathBuf {
        self.logs.join(format!("node-{node}.log"))
    }

    /// The standard error of all of the node's incarnations.
    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.log_path(node)).unwrap_or_default()
    }

    pub fn log_tail(&self, node: usize) -> String {
        let log = self.log(node);
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        self.kill_all();
        if thread::panicking() {
            self.started.iter().for_each(|node| println!("node {node}:\n{}", self.log_tail(*node)));
        }
    }
}

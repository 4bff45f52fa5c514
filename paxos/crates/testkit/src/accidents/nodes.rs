//! A cluster of any program, in which node 1 has the accidents, or node 3 if it has joined or is a witness.

use std::{
    collections::BTreeMap,
    fs, iter,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use tempfile::TempDir;

use super::files::Damage;
use crate::{HOST, Processes, TIMEOUT, eventually, free_ports, http};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How the node has come to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Alone,
    Bootstrapped,
    Grown,
    Joined,
    Restored,
    Sharded,
    Witness,
}

pub struct Program {
    /// The program without arguments.
    pub command: Box<dyn Fn() -> Command>,
    /// Further flags of `serve`.
    pub flags: &'static str,
    /// The first words of the paths in the data directory that belong to a state on disk, separated by spaces.
    pub state: &'static str,
    /// Whether that state has each write by the time it is acknowledged.
    pub writes_through: bool,
    /// What the manual tells an operator to do to a data directory before putting a file back.
    pub prepare_put_back: fn(&Path),
    /// The flag of the clients' port.
    pub listen: &'static str,
    /// Whether the subcommands connect to that port, and not to the HTTP port.
    pub is_administered_as_client: bool,
    /// Enough to reach every group.
    pub counters: usize,
    /// Adds 1 to a counter through a clients' port, and returns the sum.
    pub increment: fn(u16, usize) -> Result<u64, String>,
}

pub(super) struct Nodes<'a> {
    program: &'a Program,
    origin: Origin,
    backend: &'a str,
    pub(super) victim: usize,
    /// For each node, those of its clients, its peers and HTTP.
    ports: Vec<u16>,
    /// The flags of each node's first start, which it keeps.
    flags: BTreeMap<usize, String>,
    running: Processes,
    /// The possible values of each counter.
    pub(super) counters: Vec<RangeInclusive<u64>>,
    root: TempDir,
}

impl<'a> Nodes<'a> {
    /// Starts no node.
    pub(super) fn empty(program: &'a Program, origin: Origin, backend: &'a str) -> Self {
        let root = tempfile::tempdir().expect("a temporary directory");
        Self {
            program,
            origin,
            backend,
            victim: if matches!(origin, Origin::Joined | Origin::Witness) { 3 } else { 1 },
            ports: free_ports(9),
            flags: BTreeMap::new(),
            running: Processes::new(root.path()),
            counters: vec![0..=0; program.counters],
            root,
        }
    }

    /// Returns with the node stopped, and its data partly in snapshots and partly in its log.
    pub(super) fn new(program: &'a Program, origin: Origin, backend: &'a str) -> Self {
        let mut nodes = Self::empty(program, origin, backend);
        nodes.form_cluster();
        (0..5).for_each(|_| nodes.verify());
        nodes.save_snapshots();
        nodes.verify();
        nodes.stop(false);
        nodes
    }

    fn form_cluster(&mut self) {
        let [first, second, third] = [1, 2, 3].map(|node| self.address(node, 1));
        let mut all = format!("--cluster 1={first},2={second},3={third}");
        if matches!(self.origin, Origin::Alone | Origin::Grown | Origin::Joined | Origin::Restored) {
            self.start(1, format!("--cluster 1={first}"));
            self.wait_until_ready(1);
            self.increment(1);
        }
        match self.origin {
            Origin::Alone => return,
            Origin::Grown | Origin::Joined => {
                for (node, peer) in [(2, second), (3, third)] {
                    self.start(node, format!("--join {first} --peer {peer}"));
                    self.administer(1, &format!("member promote {node} --wait"));
                }
                return;
            }
            Origin::Restored => {
                self.administer(1, "backup save backup");
                self.stop(false);
                fs::remove_dir_all(self.directory()).expect("a data directory");
                all += " --restore backup";
            }
            Origin::Bootstrapped | Origin::Sharded | Origin::Witness => {}
        }
        (1..=3).for_each(|node| self.start(node, all.clone()));
        (1..=3).for_each(|node| self.wait_until_ready(node));
    }

    fn port(&self, node: usize, kind: usize) -> u16 {
        self.ports[3 * (node - 1) + kind]
    }

    pub(super) fn address(&self, node: usize, kind: usize) -> String {
        format!("{HOST}:{}", self.port(node, kind))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = (self.program.command)();
        command.args(line.split_whitespace()).current_dir(&self.root);
        command
    }

    pub(super) fn administer(&self, node: usize, line: &str) {
        let endpoint = self.address(node, if self.program.is_administered_as_client { 0 } else { 2 });
        eventually(line, || {
            let output =
                self.command(&format!("{line} --endpoints {endpoint}")).output().expect("the program");
            output.status.success().then_some(()).ok_or(output)
        });
    }

    fn is_witness(&self, node: usize) -> bool {
        self.origin == Origin::Witness && node == self.victim
    }

    pub(super) fn start(&mut self, node: usize, flags: String) {
        self.start_with(node, flags, &[]);
    }

    pub(super) fn start_with(&mut self, node: usize, flags: String, environment: &[(&str, &str)]) {
        let Program { listen, flags: own, .. } = self.program;
        let role = if self.is_witness(node) { "--witness" } else { "" };
        let line = format!(
            "serve --id {node} --data-dir {node} {listen} {} --http {} --storage {} --snapshot-tail 1 \
             --exit-with-stdin {role} {own} {flags}",
            self.address(node, 0),
            self.address(node, 2),
            self.backend
        );
        let _ = fs::remove_file(self.running.log_path(node));
        let mut command = self.command(&line);
        self.running.start(
            node,
            command.envs(environment.iter().copied()).stdin(Stdio::piped()).stdout(Stdio::null()),
        );
        self.flags.insert(node, flags);
    }

    pub(super) fn start_over(&mut self) {
        *self = Self::new(self.program, self.origin, self.backend);
    }

    pub(super) fn restart(&mut self) {
        self.start(self.victim, self.flags[&self.victim].clone());
    }

    pub(super) fn stop(&mut self, is_graceful: bool) {
        if is_graceful {
            self.running.wait(self.victim);
        } else {
            self.running.kill(self.victim);
        }
    }

    pub(super) fn directory(&self) -> PathBuf {
        self.directory_of(self.victim)
    }

    pub(super) fn directory_of(&self, node: usize) -> PathBuf {
        self.root.path().join(node.to_string())
    }

    /// Whether a kind of file belongs to the state.
    pub(super) fn is_state(&self, kind: &str) -> bool {
        kind.starts_with(self.program.state)
    }

    /// Whether anything but the node's log has its latest writes.
    pub(super) fn has_second_copy(&self) -> bool {
        self.origin != Origin::Alone || self.program.writes_through
    }

    pub(super) fn put_back(&self, node: usize, damage: &Damage) {
        (self.program.prepare_put_back)(&self.directory_of(node));
        damage.put_back();
    }

    /// Trims the logs of all three nodes, so that only their states have the data, and stops them.
    pub(super) fn stop_all(&mut self, is_graceful: bool) {
        for _ in 0..2 {
            self.verify();
            for node in 1..=3 {
                self.increment(node);
                self.administer(node, "snapshot save");
            }
        }
        self.verify();
        for node in 1..=3 {
            if is_graceful {
                self.running.wait(node);
            } else {
                self.running.kill(node);
            }
        }
    }

    pub(super) fn start_all(&mut self) {
        (1..=3).for_each(|node| self.start(node, self.flags[&node].clone()));
    }

    /// Kills each node once it has opened its state.
    pub(super) fn run_all_briefly(&mut self) {
        self.start_all();
        for node in 1..=3 {
            eventually("a start or a refusal", || {
                let log = self.running.log(node);
                let has_run = log.contains("group started") || self.running.has_exited(node);
                has_run.then_some(()).ok_or(log)
            });
        }
        (1..=3).for_each(|node| self.running.kill(node));
    }

    /// Since the last start.
    pub(super) fn log(&self) -> String {
        self.running.log(self.victim)
    }

    pub(super) fn has_exited(&mut self) -> bool {
        !self.running.contains(self.victim) || self.running.has_exited(self.victim)
    }

    fn passes_probe(&self, node: usize) -> bool {
        http::get(self.port(node, 2), "/readyz").is_ok_and(|it| it.status == 200)
    }

    pub(super) fn serves(&self) -> bool {
        self.passes_probe(self.victim)
    }

    /// Whether the node stays up only for its operator, or waits for peers that it does not have.
    pub(super) fn is_stuck(&self) -> bool {
        let log = self.log();
        let rebuilds_itself = self.origin == Origin::Sharded && log.contains("quarantined");
        let is_damaged = log.contains("from peers") || log.contains("no peer can repair it");
        let needs_peers = is_damaged && log.contains("started node=");
        log.contains("cannot open a stored replica")
            || log.contains("group halted") && !rebuilds_itself
            || self.origin == Origin::Alone && needs_peers
    }

    fn wait_until_ready(&mut self, node: usize) {
        let began = Instant::now();
        while !self.passes_probe(node) {
            assert!(
                began.elapsed() < TIMEOUT && !(node == self.victim && self.has_exited()),
                "node {node} does not become ready"
            );
            // The kills before and after a refusal can interrupt the same command, which then looks like poison.
            if node == self.victim && self.log().contains("the process died there 2 times") {
                self.stop(true);
                self.restart();
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    pub(super) fn save_snapshots(&self) {
        self.administer(if self.is_witness(self.victim) { 1 } else { self.victim }, "snapshot save");
    }

    /// Checks that the node has every acknowledged write, and that another node gets those that it acknowledges.
    pub(super) fn verify(&mut self) {
        self.wait_until_ready(self.victim);
        for node in iter::once(self.victim).chain((self.victim != 2).then_some(2)) {
            if self.running.contains(node) && !self.is_witness(node) {
                self.increment(node);
            }
        }
    }

    /// Writes to every counter, unless the node stops a replica because a page is damaged.
    pub(super) fn halts_at_damaged_page(&mut self) -> bool {
        let has_halted = |nodes: &mut Self| {
            nodes.log().contains("does not match its checksum; unless a peer repairs it, put the file back")
                && (nodes.has_exited() || nodes.is_stuck())
        };
        let counters = if self.is_witness(self.victim) { 0 } else { self.counters.len() };
        for counter in 0..counters {
            eventually("a write", || {
                if has_halted(self) { Ok(()) } else { self.try_increment(self.victim, counter) }
            });
        }
        has_halted(self)
    }

    fn increment(&mut self, node: usize) {
        for counter in 0..self.counters.len() {
            eventually("a write", || self.try_increment(node, counter));
        }
    }

    fn try_increment(&mut self, node: usize, counter: usize) -> Result<(), String> {
        let possible = self.counters[counter].clone();
        let most = possible.end() + 1;
        // A write that fails may still take effect.
        self.counters[counter] = *possible.start()..=most;
        let sum = (self.program.increment)(self.port(node, 0), counter)?;
        assert!((possible.start() + 1..=most).contains(&sum), "node {node} counts {sum} after {possible:?}");
        self.counters[counter] = sum..=most;
        Ok(())
    }
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            println!("{:?} on {}:\n{}", self.origin, self.backend, self.log());
        }
    }
}

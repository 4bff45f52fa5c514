//! The node processes, each with its own data directory and network links.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use kvstore::{admin::Report, net::Client};
use kvstore_testkit::{HOST, Processes, clock, free_ports, kvstore, signal};

use crate::links::Links;

/// A node that does not report its status within this time counts as unavailable.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Nodes {
    directory: PathBuf,
    storage: String,
    peers: Vec<String>,
    resp: Vec<String>,
    http: Vec<String>,
    running: Processes,
    paused: Vec<bool>,
    /// The current cluster members.
    members: Vec<usize>,
    /// If spare nodes may join, nodes connect to each other directly instead of through the proxies.
    has_spares: bool,
    pub(crate) links: Links,
}

impl Nodes {
    /// Starts `initial_members` nodes in `directory`, and reserves ports for `spares` more nodes.
    pub(crate) async fn start(
        initial_members: usize,
        spares: usize,
        directory: &Path,
        storage: &str,
    ) -> Self {
        let size = initial_members + spares;
        let ports = free_ports(size * 3);
        let mut addresses = ports.into_iter().map(|port| format!("{HOST}:{port}"));
        let mut take = || -> Vec<String> { addresses.by_ref().take(size).collect() };
        let peers = take();
        let resp = take();
        let http = take();
        let mut nodes = Self {
            directory: directory.to_owned(),
            storage: storage.to_owned(),
            links: Links::between(&peers).await,
            peers,
            resp,
            http,
            running: Processes::new(directory),
            paused: vec![false; size],
            members: (1..=initial_members).collect(),
            has_spares: spares > 0,
        };
        for node in 1..=initial_members {
            nodes.start_node(node);
        }
        nodes
    }

    pub(crate) fn ids(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.resp.len()
    }

    pub(crate) fn members(&self) -> Vec<usize> {
        self.members.clone()
    }

    /// The peer address of `node`.
    pub(crate) fn peer(&self, node: usize) -> &str {
        &self.peers[node - 1]
    }

    /// Starts a node that joins through the current members.
    pub(crate) fn join(&mut self, node: usize) {
        let seeds: Vec<&str> = self.members.iter().map(|seed| self.peer(*seed)).collect();
        let seeds = seeds.join(",");
        let peer = self.peer(node).to_owned();
        self.spawn(node, &["--join", &seeds, "--peer", &peer]);
        self.members.push(node);
    }

    /// Stops a node that has been removed from the cluster.
    pub(crate) fn retire(&mut self, node: usize) {
        self.members.retain(|member| *member != node);
        self.kill(node);
    }

    /// The client addresses of the nodes.
    pub(crate) fn resp(&self) -> &[String] {
        &self.resp
    }

    pub(crate) fn data_dir(&self, node: usize) -> PathBuf {
        data_dir(&self.directory, node)
    }

    pub(crate) fn log_tail(&self, node: usize) -> String {
        self.running.log_tail(node)
    }

    pub(crate) fn start_node(&mut self, node: usize) {
        let members = self.members.iter().map(|member| {
            let member = *member;
            // A node lists its own listen address, and the proxy addresses of the others.
            let address = if member == node || self.has_spares {
                self.peers[member - 1].clone()
            } else {
                self.links.address(node, member).to_string()
            };
            format!("{member}={address}")
        });
        let cluster = members.collect::<Vec<_>>().join(",");
        self.spawn(node, &["--cluster", &cluster]);
    }

    fn spawn(&mut self, node: usize, flags: &[&str]) {
        let id = node.to_string();
        let data_dir = self.data_dir(node).display().to_string();
        let mut command = kvstore(&["serve", "--id", &id]);
        command
            .args(flags)
            .args(["--cluster-id", "chaos"])
            .args(storage_flags(&self.storage, node))
            .args(["--resp", &self.resp[node - 1], "--http", &self.http[node - 1]])
            .args(["--data-dir", &data_dir, "--exit-with-stdin"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        let file = self.clock(node);
        if !file.exists() && clock::can_be_set() {
            clock::set(&file, 0);
        }
        self.running.start(node, clock::follow(&mut command, &file));
    }

    /// Offsets the wall clock of `node` by `seconds` and resets all others, so that a majority of the clocks
    /// is always correct. Has no effect without libfaketime.
    pub(crate) fn set_clock(&self, node: usize, seconds: i32) {
        for each in self.ids() {
            let seconds = if each == node { seconds } else { 0 };
            clock::set(&self.clock(each), seconds);
        }
    }

    fn clock(&self, node: usize) -> PathBuf {
        self.directory.join(format!("node-{node}.clock"))
    }

    pub(crate) fn is_running(&self, node: usize) -> bool {
        self.running.contains(node)
    }

    /// Whether the node has exited on its own. If so, marks it as not running.
    pub(crate) fn has_exited(&mut self, node: usize) -> bool {
        let exited = self.running.has_exited(node);
        if exited {
            self.running.wait(node);
        }
        exited
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, node: usize) {
        self.running.kill(node);
        self.paused[node - 1] = false;
    }

    /// `SIGSTOP`.
    pub(crate) fn pause(&mut self, node: usize) {
        if self.is_running(node) {
            signal(self.running.pid(node), "-STOP");
            self.paused[node - 1] = true;
        }
    }

    /// Heals the links, resumes paused members and restarts stopped ones.
    pub(crate) fn heal(&mut self) {
        self.links.heal();
        for node in self.members() {
            if std::mem::take(&mut self.paused[node - 1]) && self.is_running(node) {
                signal(self.running.pid(node), "-CONT");
            }
            if !self.is_running(node) {
                self.start_node(node);
            }
        }
    }

    pub(crate) async fn status(&self, node: usize) -> Option<Report> {
        if !self.is_running(node) || self.paused[node - 1] {
            return None;
        }
        let request = async {
            let mut client = Client::connect(&self.resp[node - 1], STATUS_TIMEOUT).await.ok()?;
            let reply = client.call(&[b"KV.STATUS"]).await.ok()?;
            serde_json::from_str(&reply.to_text()).ok()
        };
        tokio::time::timeout(STATUS_TIMEOUT, request).await.ok().flatten()
    }

    /// The node that claims leadership with the highest ballot.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let mut leader = None;
        for node in self.ids() {
            let Some(report) = self.status(node).await else {
                continue;
            };
            let group = report.groups.first()?;
            if group.is_leader {
                leader = leader.max(Some((group.ballot.round, node)));
            }
        }
        leader.map(|(_, node)| node)
    }
}

impl Nodes {
    /// Waits for a leader until `deadline`.
    pub(crate) async fn leader_within(&self, deadline: Instant) -> Result<usize, String> {
        loop {
            match self.leader().await {
                Some(leader) => return Ok(leader),
                None if Instant::now() > deadline => return Err("there is no leader".to_owned()),
                None => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }
}

/// `storage` is a log backend, or `BACKEND_with_ENGINE` for nodes that keep every value on disk. Those take
/// frequent checkpoints, so that faults interrupt them, and nodes that were down need a snapshot. A list
/// that is separated by commas assigns its items to the nodes in turn.
fn storage_flags(storage: &str, node: usize) -> Vec<&str> {
    let storage = storage.split(',').cycle().nth(node - 1).expect("at least one item");
    let Some((backend, engine)) = storage.split_once("_with_") else { return vec!["--storage", storage] };
    let checkpoints = ["--snapshot-entries", "100", "--snapshot-tail", "100"];
    [&["--storage", backend, "--value-cache", "1", "--value-storage", engine][..], &checkpoints].concat()
}

pub(crate) fn data_dir(directory: &Path, node: usize) -> PathBuf {
    directory.join(format!("node-{node}"))
}

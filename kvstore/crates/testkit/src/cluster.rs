//! Clusters of real processes.

use std::{
    path::PathBuf,
    process::Stdio,
    time::{Duration, Instant},
};

use crate::{HOST, Processes, TIMEOUT, clock, eventually, free_ports, process::wrapped};

/// The nodes of a cluster, one process each. Dropping it kills them.
pub struct Cluster {
    nodes: Processes,
    pub directory: tempfile::TempDir,
    pub flags: Vec<String>,
    /// A program and its arguments, through which nodes are started from now on.
    pub wrapper: Vec<&'static str>,
    /// The nodes that are started as witnesses from now on.
    pub witnesses: Vec<usize>,
    pub peers: Vec<u16>,
    pub resp: Vec<u16>,
    pub http: Vec<u16>,
    /// The nodes that bootstrapped the cluster, with their addresses at that time. Other nodes joined later.
    initial_members: Vec<String>,
}

impl Cluster {
    /// Starts `size` nodes with the extra `flags` and waits until each serves reads.
    pub fn start(size: usize, flags: &[&str]) -> Self {
        let cluster = Self::start_without_waiting(size, flags);
        for node in 1..=size {
            cluster.wait_until_it_reads(node);
        }
        cluster
    }

    /// Starts `size` nodes with the extra `flags`.
    pub fn start_without_waiting(size: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::new(size, flags);
        (1..=size).for_each(|node| cluster.start_node(node));
        cluster
    }

    /// A cluster whose nodes have yet to be started.
    pub fn new(size: usize, flags: &[&str]) -> Self {
        let mut ports = free_ports(size * 3);
        let http = ports.split_off(size * 2);
        let resp = ports.split_off(size);
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = Self {
            nodes: Processes::new(directory.path()),
            directory,
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            wrapper: Vec::new(),
            witnesses: Vec::new(),
            peers: ports,
            resp,
            http,
            initial_members: Vec::new(),
        };
        let member = |node| format!("{node}={}", cluster.peer(node));
        cluster.initial_members = (1..=size).map(member).collect();
        cluster
    }

    pub fn size(&self) -> usize {
        self.peers.len()
    }

    pub fn members(&self) -> String {
        self.initial_members.join(",")
    }

    /// For [`clock::set`], which must precede the node's start once.
    pub fn clock(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("{node}.clock"))
    }

    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("node-{node}"))
    }

    pub fn log(&self, node: usize) -> String {
        self.nodes.log(node)
    }

    /// The command-line arguments for starting `node`.
    pub fn arguments(&self, node: usize) -> Vec<String> {
        let seeds: Vec<String> = self.running().map(|seed| self.peer(seed)).collect();
        let seeds = seeds.join(",");
        let peer = self.peer(node);
        let members = self.members();
        let cluster = if self.data_dir(node).exists() {
            vec![]
        } else if node <= self.initial_members.len() {
            vec!["--cluster", &members]
        } else {
            vec!["--join", &seeds, "--peer", &peer]
        };
        let mut args: Vec<String> = ["serve", "--id", &node.to_string()]
            .into_iter()
            .chain(cluster)
            .chain(["--resp", &format!("{HOST}:{}", self.resp[node - 1])])
            .chain(["--http", &format!("{HOST}:{}", self.http[node - 1])])
            .chain(["--data-dir", &self.data_dir(node).display().to_string()])
            .map(str::to_owned)
            .collect();
        args.extend(self.flags.clone());
        args.extend(self.witnesses.contains(&node).then(|| "--witness".into()));
        args
    }

    /// Starts a new node that joins with the running nodes as seeds. Returns its ID.
    pub fn join_node(&mut self) -> usize {
        let ports = free_ports(3);
        self.peers.push(ports[0]);
        self.resp.push(ports[1]);
        self.http.push(ports[2]);
        let node = self.size();
        self.start_node(node);
        node
    }

    /// A node's peer address.
    pub fn peer(&self, node: usize) -> String {
        format!("{HOST}:{}", self.peers[node - 1])
    }

    /// The running nodes with data.
    fn running(&self) -> impl Iterator<Item = usize> + '_ {
        self.nodes.ids().filter(|node| !self.witnesses.contains(node))
    }

    pub fn start_node(&mut self, node: usize) {
        let args = self.arguments(node);
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        self.nodes.start(
            node,
            clock::follow(&mut wrapped(&self.wrapper, &args), &self.clock(node)).stdout(Stdio::null()),
        );
    }

    /// Starts the nodes whose process has ended by itself, as a supervisor would.
    pub fn restart_exited(&mut self) {
        for node in 1..=self.size() {
            if self.nodes.has_exited(node) {
                self.start_node(node);
            }
        }
    }

    /// Kills `node` and starts it with `flags`, which replace the extra flags of all later starts.
    pub fn restart_with(&mut self, node: usize, flags: &[&str]) {
        self.kill(node);
        self.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        self.start_node(node);
        self.wait_until_it_reads(node);
    }

    pub fn pid(&self, node: usize) -> u32 {
        self.nodes.pid(node)
    }

    /// Sends `SIGKILL` and waits for the process to exit.
    pub fn kill(&mut self, node: usize) {
        self.nodes.kill(node);
    }

    /// Sends `SIGTERM` and waits for the process to exit.
    pub fn terminate(&mut self, node: usize) -> std::process::ExitStatus {
        self.nodes.terminate(node)
    }

    /// Waits until a node that was asked to stop has exited; returns whether it shut down gracefully.
    pub fn ends_well(&mut self, node: usize) -> bool {
        self.nodes.wait(node).success()
    }

    pub fn client(&self, node: usize) -> redis::RedisResult<redis::Connection> {
        let client = redis::Client::open(format!("redis://{HOST}:{}/", self.resp[node - 1]))?;
        let connection = client.get_connection_with_timeout(Duration::from_secs(2))?;
        connection.set_read_timeout(Some(Duration::from_secs(10)))?;
        Ok(connection)
    }

    /// Connects to a running node, retrying until it accepts.
    pub fn connect(&self, node: usize) -> redis::Connection {
        eventually("connecting", || self.client(node))
    }

    /// Waits until `node` serves a read or redirects it with `MOVED`.
    pub fn wait_until_it_reads(&self, node: usize) {
        let read = || {
            let mut client = self.client(node)?;
            match redis::cmd("GET").arg("is anybody there").query::<Option<String>>(&mut client) {
                Err(error) if error.kind() == redis::ErrorKind::Server(redis::ServerErrorKind::Moved) => {
                    Ok(None)
                }
                read => read,
            }
        };
        let deadline = Instant::now() + TIMEOUT;
        while let Err(error) = read() {
            assert!(Instant::now() < deadline, "node {node} does not serve: {error}\n{}", self.log(node));
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    pub fn status(&self, node: usize) -> redis::RedisResult<serde_json::Value> {
        let text: String = redis::cmd("KV.STATUS").query(&mut self.client(node)?)?;
        Ok(serde_json::from_str(&text).expect("a status is JSON"))
    }

    /// Waits until the running nodes report the same slot and digest for every group.
    pub fn wait_for_same_digests(&self) {
        let digests = |node| -> Option<Vec<(u64, String)>> {
            let digest = |group: &serde_json::Value| {
                Some((group["applied"].as_u64()?, group["digest"].as_str()?.into()))
            };
            self.status(node).ok()?["groups"].as_array()?.iter().map(digest).collect()
        };
        eventually("the digests are equal", || {
            let all: Vec<_> = self.running().map(digests).collect();
            if all.iter().all(|one| one.is_some() && *one == all[0]) { Ok(()) } else { Err(all) }
        });
    }

    /// Waits until a running node leads the first group, and returns its ID.
    pub fn leader(&self) -> usize {
        eventually("there is a leader", || {
            let mut leaders = self.running().filter(|node| {
                self.status(*node).is_ok_and(|status| status["groups"][0]["is_leader"] == true)
            });
            leaders.next().ok_or("nobody leads")
        })
    }
}

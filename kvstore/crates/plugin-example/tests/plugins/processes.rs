//! Runs either program as a cluster of processes that count requests.

use std::{
    error::Error,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::PathBuf,
    process::{Command, Stdio},
};

use paxos_testkit::{HOST, Processes, TIMEOUT, eventually, free_ports, http, wait_for_end};
use tempfile::TempDir;

const NODES: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Program {
    Kvstore,
    Service,
}

pub(crate) struct Cluster {
    program: Program,
    ports: Vec<u16>,
    nodes: Processes,
    directory: TempDir,
    /// The number of acknowledged requests.
    count: u64,
}

impl Cluster {
    pub(crate) fn new(program: Program) -> Self {
        let ports = free_ports(3 * NODES);
        let directory = TempDir::new().unwrap();
        Self { program, ports, nodes: Processes::new(directory.path()), directory, count: 0 }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn clients(&self, node: usize) -> String {
        format!("{HOST}:{}", self.ports[3 * node - 3])
    }

    pub(crate) fn peer(&self, node: usize) -> String {
        format!("{HOST}:{}", self.ports[3 * node - 2])
    }

    pub(crate) fn http_port(&self, node: usize) -> u16 {
        self.ports[3 * node - 1]
    }

    pub(crate) fn members(&self) -> String {
        format!("--cluster 1={},2={},3={}", self.peer(1), self.peer(2), self.peer(3))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(match self.program {
            Program::Kvstore => env!("CARGO_BIN_EXE_custom-kvstore"),
            Program::Service => env!("CARGO_BIN_EXE_custom-counter"),
        });
        // The sockets are in the temporary directory.
        command
            .args(line.split_whitespace())
            .env("TMPDIR", self.directory.path())
            .current_dir(&self.directory);
        command
    }

    /// What the command has printed, as an error if it has failed.
    pub(crate) fn run(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Runs a command on the running nodes.
    pub(crate) fn admin(&self, line: &str) -> Result<String, String> {
        let endpoint = |node| match self.program {
            Program::Kvstore => self.clients(node),
            Program::Service => format!("{HOST}:{}", self.http_port(node)),
        };
        let endpoints: Vec<_> = self.nodes.ids().map(endpoint).collect();
        self.run(&format!("{line} --timeout 30s --endpoints {}", endpoints.join(",")))
    }

    /// The arguments that start a node, which takes a snapshot every few requests.
    fn serve(&self, node: usize, flags: &str) -> String {
        let listen = match self.program {
            Program::Kvstore => "--value-cache 1 --value-storage redb-values --resp",
            Program::Service => "--listen",
        };
        format!(
            "serve --id {node} --data-dir {node} {listen} {} --http {HOST}:{} --snapshot-entries 10 --snapshot-tail 2 \
             --exit-with-stdin {flags}",
            self.clients(node),
            self.http_port(node),
        )
    }

    pub(crate) fn start(&mut self, node: usize, flags: &str) {
        assert!(!self.nodes.contains(node));
        self.nodes.start(node, self.command(&self.serve(node, flags)).stdin(Stdio::piped()));
    }

    /// Starts a node that must refuse to, and returns its error.
    pub(crate) fn refusal(&self, node: usize, flags: &str) -> String {
        let mut command = self.command(&self.serve(node, flags));
        let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        assert!(!wait_for_end(&mut child).success());
        io::read_to_string(child.stderr.unwrap()).unwrap()
    }

    pub(crate) fn bootstrap(&mut self, flags: &str) {
        (1..=3).for_each(|node| self.start(node, &format!("{} {flags}", self.members())));
        self.wait_until_ready();
    }

    /// Waits until another node may be stopped.
    pub(crate) fn wait_until_ready(&self) {
        for node in self.nodes.ids() {
            eventually("the node is ready", || match http::get(self.http_port(node), "/readyz") {
                Ok(response) if response.status == 200 => Ok(()),
                other => Err(other),
            });
        }
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes.kill(node);
    }

    /// Closes the node's standard input, which shuts it down gracefully.
    pub(crate) fn stop(&mut self, node: usize) {
        assert!(self.nodes.wait(node).success());
    }

    /// Sends twenty requests to `node`, and checks that no earlier one is lost. One that fails may have counted.
    pub(crate) fn count_at(&mut self, node: usize) {
        for _ in 0..20 {
            let mut attempts = 0;
            let count = eventually("a request succeeds", || {
                attempts += 1;
                self.next(node)
            });
            assert!(
                (self.count + 1..=self.count + attempts).contains(&count),
                "{count} after {}",
                self.count
            );
            self.count = count;
        }
    }

    /// Runs `then`, after which the cluster is back at the present count.
    pub(crate) fn rewinding(&mut self, then: impl FnOnce(&mut Self)) {
        let count = self.count;
        then(self);
        self.count = count;
    }

    fn next(&self, node: usize) -> Result<u64, Box<dyn Error>> {
        if self.program == Program::Kvstore {
            // The count is the length of a value that is large enough to be on disk.
            const STEP: usize = 1_000;
            let mut client =
                redis::Client::open(format!("redis://{}/", self.clients(node)))?.get_connection()?;
            let length: u64 = redis::cmd("APPEND").arg("count").arg(&[b'x'; STEP][..]).query(&mut client)?;
            return Ok(length / STEP as u64);
        }
        let mut stream = TcpStream::connect(self.clients(node))?;
        let mut response = String::new();
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"POST /next HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
        stream.read_to_string(&mut response)?;
        response.rsplit("\r\n").next().and_then(|body| body.parse().ok()).ok_or_else(|| response.into())
    }
}

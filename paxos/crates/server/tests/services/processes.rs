//! Runs an example program as a cluster of processes in a temporary directory.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use paxos_testkit::{HOST, Processes, clock, free_ports};
use tempfile::TempDir;

const NODES: usize = 6;

/// Repeats `attempt` until its text contains `expected`.
#[track_caller]
pub(crate) fn eventually(expected: &str, mut attempt: impl FnMut() -> String) -> String {
    paxos_testkit::eventually(&format!("expected {expected:?} in"), || {
        let text = attempt();
        if text.contains(expected) { Ok(text) } else { Err(text) }
    })
}

pub(crate) struct Cluster {
    pub(crate) program: PathBuf,
    name: String,
    pub(crate) release: &'static str,
    /// Sets the variable of `--hold-level`, which release 0.3.0 ignores.
    pub(crate) holds_rollback: bool,
    is_secure: bool,
    ports: Vec<u16>,
    nodes: Processes,
    directory: TempDir,
}

impl Cluster {
    pub(crate) fn new(name: &str) -> Self {
        let example = if ["kinds", "ledger"].contains(&name) { "test-services" } else { name };
        let program = paxos_testkit::example("paxos-server", example);
        let directory = TempDir::new().unwrap();
        Self {
            program,
            name: name.into(),
            release: "1",
            holds_rollback: false,
            is_secure: false,
            ports: free_ports(3 * (NODES + 1)),
            nodes: Processes::new(directory.path()),
            directory,
        }
    }

    /// With TLS on all ports, and a password.
    pub(crate) fn secure(name: &str) -> Self {
        let mut cluster = Self::new(name);
        cluster.ok(&format!("certs . --nodes {HOST},{HOST},{HOST},{HOST}"));
        fs::write(cluster.path("password"), "open: sesame\n").unwrap();
        cluster.is_secure = true;
        cluster
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn listen(&self, node: usize) -> String {
        format!("{HOST}:{}", self.ports[3 * node])
    }

    pub(crate) fn peer(&self, node: usize) -> String {
        format!("{HOST}:{}", self.ports[3 * node + 1])
    }

    pub(crate) fn http(&self, node: usize) -> String {
        format!("{HOST}:{}", self.ports[3 * node + 2])
    }

    pub(crate) fn members(&self) -> String {
        format!("--cluster 1={},2={},3={}", self.peer(1), self.peer(2), self.peer(3))
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(line.split_whitespace()).current_dir(&self.directory);
        command.env("PROGRAM", &self.name).env("RELEASE", self.release);
        if self.holds_rollback {
            command.env(format!("{}_HOLD_LEVEL", self.name.to_uppercase()), "true");
        }
        command
    }

    /// The exit status, and everything that was printed.
    pub(crate) fn run(&self, line: &str) -> (i32, String) {
        let output = self.command(line).output().unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().into(),
        )
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        self.expect(line, 0, "")
    }

    #[track_caller]
    pub(crate) fn expect(&self, line: &str, status: i32, expected: &str) -> String {
        let (exit, text) = self.run(line);
        assert!(exit == status && text.contains(expected), "{line}: status {exit}: {text}");
        text
    }

    /// `line` with the credentials and the endpoints of the running nodes.
    pub(crate) fn remote(&self, line: &str) -> String {
        let endpoints: Vec<_> = self.nodes.ids().map(|node| self.http(node)).collect();
        format!("{line} --timeout 30s --endpoints {} {}", endpoints.join(","), self.credentials("client"))
    }

    #[track_caller]
    pub(crate) fn admin(&self, line: &str) -> String {
        self.ok(&self.remote(line))
    }

    /// The command line that rescues the state of `node`.
    pub(crate) fn rescue(&self, file: &str, node: usize) -> String {
        self.remote(&format!("backup save {file} --rescue {}", self.http(node)))
    }

    fn credentials(&self, name: &str) -> String {
        if !self.is_secure {
            return String::new();
        }
        format!("--password-file password --tls-ca ca.crt --tls-cert {name}.crt --tls-key {name}.key")
    }

    pub(crate) fn serve(&self, node: usize, flags: &str) -> String {
        let listen = self.listen(node);
        let http = self.http(node);
        let ports = if self.is_secure {
            format!("--tls-listen {listen} --tls-http {http}")
        } else {
            format!("--listen {listen} --http {http}")
        };
        format!(
            "serve --id {node} --data-dir {node} {ports} {} {flags}",
            self.credentials(&format!("node-{node}"))
        )
    }

    pub(crate) fn start(&mut self, node: usize, flags: &str) {
        let mut command = self.command(&self.serve(node, flags));
        clock::follow(&mut command, &self.path("clock"));
        self.nodes.start(node, command.arg("--exit-with-stdin").stdin(Stdio::piped()));
    }

    /// Starts nodes 1 to 3 on empty directories, after killing all nodes.
    pub(crate) fn bootstrap(&mut self, flags: &str) {
        (1..=NODES).for_each(|node| self.destroy(node));
        for node in [3, 2, 1] {
            self.start(node, &format!("{} {flags}", self.members()));
        }
        self.wait_until_healthy();
    }

    #[track_caller]
    pub(crate) fn wait_until_healthy(&self) {
        eventually("3 of 3 voters are up, 1 failure is tolerated\n", || self.run(&self.remote("status")).1);
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes.kill(node);
    }

    pub(crate) fn log(&self, node: usize) -> String {
        self.nodes.log(node)
    }

    pub(crate) fn pid(&self, node: usize) -> u32 {
        self.nodes.pid(node)
    }

    pub(crate) fn destroy(&mut self, node: usize) {
        self.kill(node);
        let _ = fs::remove_dir_all(self.path(&node.to_string()));
    }

    /// Closes the node's standard input, which shuts it down gracefully.
    pub(crate) fn stop(&mut self, node: usize) {
        assert!(self.nodes.wait(node).success());
    }

    /// The body of the response, followed by its status.
    pub(crate) fn curl(&self, address: &str, path: &str, flags: &[&str]) -> String {
        let url = format!("http{}://{address}{path}", if self.is_secure { "s" } else { "" });
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "-m", "30", "-w", " %{http_code}", &url]).args(flags);
        let output = curl.env("CURL_CA_BUNDLE", self.path("ca.crt")).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into()
    }

    pub(crate) fn get(&self, node: usize, path: &str) -> String {
        self.curl(&self.listen(node), path, &[])
    }
}

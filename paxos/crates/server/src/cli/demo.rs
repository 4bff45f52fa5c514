//! `demo`: a local cluster of child processes that exit with this one.

use std::{
    fs::File,
    io::{BufRead as _, Read as _, Seek as _, SeekFrom},
    net::TcpListener,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow};
use async_trait::async_trait;
use clap::Args;
use paxos::{
    NodeId,
    internal::{SmallMap, SmallSet},
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    process::{Child, Command},
    sync::mpsc,
};

use super::status;
use crate::{
    admin::{
        Action, Protocol, Report,
        client::{Client, exit_status, reports},
    },
    config::storage_engine,
    error::ConfigError,
    failure::{Exit, Failure, Result},
    terminal::{Signals, block_on, print, print_line, stop_blocking},
};

/// A program's part in `demo`. Nodes are numbered from 1.
#[async_trait(?Send)]
pub trait Demo {
    /// The flags of `serve` in addition to the node's identity, its storage and `--http`.
    fn flags(&self, options: &DemoOptions, node: u16) -> Vec<String>;

    /// Where a node accepts administrative requests.
    fn endpoint(&self, options: &DemoOptions, node: u16) -> String;

    /// Prints what the user could try.
    fn print_examples(&self, options: &DemoOptions);

    /// Describes the keys that [`on_key`](Self::on_key) handles, each followed by a comma and a space.
    fn keys(&self) -> &'static str {
        ""
    }

    /// Handles a key, given the endpoints of the running nodes. Returns whether the program knows it.
    async fn on_key(&self, _key: &str, _endpoints: &[String]) -> bool {
        false
    }
}

/// The standard flags of `demo`.
#[derive(Clone, Debug, Args)]
pub struct DemoOptions {
    /// The number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// The storage engine: {storage} [default: the first durable one]
    #[arg(long)]
    storage: Option<String>,
    /// Keep the data in this directory [default: a temporary directory]
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// The first node's port for clients. Its peer port is 100 higher and its HTTP port 200 higher; the
    /// other nodes use the following ports
    #[arg(long, default_value_t = 7001, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub base_port: u16,
}

impl DemoOptions {
    /// The address of a node's port for clients.
    pub fn clients(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.base_port + node - 1)
    }

    fn peer(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.base_port + node + 99)
    }

    /// The address of its port for operators.
    pub fn http(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.base_port + node + 199)
    }
}

/// How often the nodes are polled for their status.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the first election may take before the demo gives up.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// How many input lines may be queued.
const MAX_LINES: usize = 16;
/// How many bytes are read from the end of a log to find its last line.
const MAX_LAST_LINE: u64 = 4 << 10;

struct Session {
    program: Box<dyn Demo>,
    protocol: Arc<dyn Protocol>,
    options: DemoOptions,
    directory: PathBuf,
    children: SmallMap<u16, Child>,
    paused: SmallSet<u16>,
    started: Instant,
    /// When a leader was last seen.
    leader_seen_at: Instant,
    leader: Option<(u64, u64)>,
}

pub(crate) fn run(options: DemoOptions, program: Box<dyn Demo>, protocol: Arc<dyn Protocol>) -> Result {
    block_on(supervise(options, program, protocol))
}

async fn supervise(mut options: DemoOptions, program: Box<dyn Demo>, protocol: Arc<dyn Protocol>) -> Result {
    // The cluster must keep running even if nobody reads the output.
    stop_blocking();
    let mut signals = Signals::new()?;
    // Validate here: otherwise each node would report the error, and only in its own log.
    let engine = match storage_engine(protocol.program(), options.storage.as_deref()) {
        // The demo's data is temporary anyway.
        Err(ConfigError::NoDurableEngine(program)) if options.data_dir.is_none() => {
            storage_engine(program, Some("memory"))
        }
        engine => engine,
    };
    options.storage = Some(engine?.name().into());
    check_ports(&options)?;
    let mut temporary = None;
    let directory = if let Some(directory) = &options.data_dir {
        std::fs::create_dir_all(directory).map(|()| directory.clone())
    } else {
        let mut builder = tempfile::Builder::new();
        let prefix = format!("{}-demo-{}-", protocol.program(), std::process::id());
        let created = builder.prefix(&prefix).permissions(std::fs::Permissions::from_mode(0o700)).tempdir();
        created.map(|created| temporary.insert(created).path().to_owned())
    };
    let directory = directory.context("cannot create the data directory; choose another --data-dir")?;
    let mut demo = Session {
        program,
        protocol,
        options,
        directory: directory.clone(),
        children: SmallMap::new(),
        paused: SmallSet::new(),
        started: Instant::now(),
        leader_seen_at: Instant::now(),
        leader: None,
    };
    let outcome = tokio::select! {
        _ = signals.next() => Ok(Exit::Ok),
        outcome = demo.run() => outcome,
    };
    demo.stop_all().await;
    if temporary.is_none() {
        print_line!("the data is kept in {}", directory.display());
    }
    outcome
}

/// Reports a port that is in use before any node is started.
fn check_ports(options: &DemoOptions) -> Result<()> {
    let addresses = |node| [options.clients(node), options.peer(node), options.http(node)];
    for address in (1..=options.nodes).flat_map(addresses) {
        let advice = "stop what uses it or choose another --base-port";
        TcpListener::bind(&address).map_err(|error| anyhow!("cannot use {address}: {error}; {advice}"))?;
    }
    Ok(())
}

fn log_path(directory: &Path, node: u16) -> PathBuf {
    directory.join(format!("node-{node}.log"))
}

impl Session {
    fn keys(&self) -> String {
        let process_keys = "k 2 kill node 2, s 2 start it, p 1 pause node 1 (s 1 resumes it)";
        format!(
            "keys: {process_keys},\n      t 3 make node 3 the leader, {}Enter status, q quit",
            self.program.keys()
        )
    }

    fn client(&self, endpoints: Vec<String>) -> Client {
        Client::new(Arc::clone(&self.protocol), endpoints, POLL_INTERVAL * 5)
    }

    async fn run(&mut self) -> Result {
        let mut lines = read_lines();
        for node in 1..=self.options.nodes {
            self.start(node)?;
        }
        let mut poll = tokio::time::interval(POLL_INTERVAL);
        poll.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut has_started = false;
        loop {
            tokio::select! {
                Some(line) = lines.recv() => if self.execute(&line).await {
                    return Ok(Exit::Ok);
                },
                _ = poll.tick() => {
                    self.report_exits();
                    self.report_leader().await;
                    if !has_started && self.leader.is_some() && self.has_settled().await {
                        has_started = true;
                        self.print_banner().await;
                    }
                    if !has_started && (self.children.is_empty() || self.started.elapsed() > STARTUP_TIMEOUT) {
                        return Err(self.explain_failure());
                    }
                }
            }
        }
    }

    fn start(&mut self, node: u16) -> Result<()> {
        let program = std::env::current_exe().context("cannot find this program")?;
        let log = log_path(&self.directory, node);
        let log = File::options().create(true).append(true).open(&log).context(log.display().to_string())?;
        let members: Vec<String> =
            (1..=self.options.nodes).map(|node| format!("{node}={}", self.options.peer(node))).collect();
        let mut command = Command::new(&program);
        let [prefix, log_level] = ["", "log"].map(|name| self.protocol.program().variable(name));
        for (name, _) in std::env::vars_os() {
            // The flags below configure the node fully. Ignore variables meant for another cluster.
            if name.to_string_lossy().starts_with(&prefix) && name != *log_level {
                command.env_remove(name);
            }
        }
        command
            .args(["serve", "--exit-with-stdin", "--id", &node.to_string(), "--cluster", &members.join(",")])
            .args(["--http", &self.options.http(node)])
            .args(self.program.flags(&self.options, node))
            .args(self.options.storage.iter().flat_map(|storage| ["--storage", storage]))
            .arg("--data-dir")
            .arg(self.directory.join(format!("node-{node}")))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C must reach only this process, which then stops the nodes.
            .process_group(0)
            .kill_on_drop(true);
        self.children.insert(node, command.spawn().context(program.display().to_string())?);
        Ok(())
    }

    /// Executes one line of input, and returns whether to quit.
    async fn execute(&mut self, line: &str) -> bool {
        let mut words = line.split_ascii_whitespace();
        let key = words.next().unwrap_or_default();
        let node = words.next().and_then(|node| node.parse().ok());
        match (key, node.filter(|node| (1..=self.options.nodes).contains(node))) {
            ("q", _) => return true,
            ("", _) => self.show_status().await,
            ("k", Some(node)) => match self.children.remove(&node) {
                Some(mut child) => {
                    let _ = child.kill().await;
                    self.paused.remove(&node);
                    print_line!("node {node} is killed");
                }
                None => print_line!("node {node} is not running"),
            },
            ("s", Some(node)) if self.paused.remove(&node) => {
                self.signal(node, Signal::CONT);
                print_line!("node {node} is resumed");
            }
            ("s", Some(node)) if self.children.contains_key(&node) => print_line!("node {node} is running"),
            ("s", Some(node)) => match self.start(node) {
                Ok(()) => {
                    let pid = self.children.get(&node).and_then(Child::id).unwrap_or_default();
                    print_line!("node {node} is started (pid {pid})");
                }
                Err(failure) => print_line!("node {node} cannot be started: {failure}"),
            },
            ("p", Some(node)) if self.children.contains_key(&node) && self.paused.insert(node) => {
                self.signal(node, Signal::STOP);
                print_line!("node {node} is paused");
            }
            ("p", Some(node)) => print_line!("node {node} is not running"),
            ("t", Some(node)) => self.transfer(node).await,
            _ if self.program.on_key(key, &self.awake()).await => {}
            _ => print_line!("{}", self.keys()),
        }
        false
    }

    /// Transfers the leadership of all groups to `node`.
    async fn transfer(&self, node: u16) {
        let client = Client { timeout: Duration::from_secs(5), ..self.client(self.awake()) };
        let outcomes = client.execute(Action::Transfer { to: NodeId(node.into()) }).await;
        // `report_leader` prints the new leader.
        if let Err(failure) = outcomes.and_then(|outcomes| exit_status(&outcomes)) {
            print_line!("cannot make node {node} the leader: {failure}");
        }
    }

    fn signal(&self, node: u16, signal: Signal) {
        let id = self.children.get(&node).and_then(Child::id).and_then(|id| i32::try_from(id).ok());
        if let Some(pid) = id.and_then(Pid::from_raw) {
            let _ = kill_process(pid, signal);
        }
    }

    /// The endpoints of the nodes that are running and not paused.
    fn awake(&self) -> Vec<String> {
        let awake = self.children.keys().filter(|node| !self.paused.contains(node));
        awake.map(|node| self.program.endpoint(&self.options, *node)).collect()
    }

    fn report_exits(&mut self) {
        self.children.retain(|node, child| {
            let Ok(Some(status)) = child.try_wait() else { return true };
            print_line!("node {node} exited unexpectedly ({status}): {}", last_line(&self.directory, *node));
            false
        });
    }

    /// Prints a line when the first group's leader changes.
    async fn report_leader(&mut self) {
        let answers = self.client(self.awake()).ask_all().await;
        let leads = |report: &Report| {
            let group = report.groups.first()?;
            group.is_leader.then_some((group.ballot.round, group.ballot.node))
        };
        let leader = reports(&answers).filter_map(leads).max();
        let at = self.started.elapsed().as_secs_f64();
        let gap = self.leader_seen_at.elapsed().as_millis();
        match leader {
            _ if leader == self.leader => {}
            Some((round, node)) => print_line!(
                "{at:7.1} s  node {node} leads (ballot {round}.{node}), at most {gap} ms without a leader"
            ),
            None => print_line!("{at:7.1} s  there is no leader"),
        }
        self.leader = leader;
        if leader.is_some() {
            self.leader_seen_at = Instant::now();
        }
    }

    /// Whether the first status is worth showing: nodes become ready shortly after the first election.
    async fn has_settled(&self) -> bool {
        let answers = self.client(self.awake()).ask_all().await;
        answers.iter().all(|(_, answer)| answer.as_ref().is_ok_and(|report| report.ready))
            || self.started.elapsed() > STARTUP_TIMEOUT / 2
    }

    async fn show_status(&self) {
        let endpoints: Vec<_> =
            (1..=self.options.nodes).map(|node| self.program.endpoint(&self.options, node)).collect();
        let client = self.client(endpoints);
        print(status::tables(client.protocol.program(), &client.ask_all().await, false));
    }

    async fn print_banner(&self) {
        print_line!("");
        self.show_status().await;
        let http = self.options.http(1);
        print_line!("\nweb     http://{http}/");
        print_line!("status  http://{http}/status    metrics  http://{http}/metrics");
        print_line!("data    {}", self.directory.display());
        let pids = self.children.iter().filter_map(|(node, child)| Some((node, child.id()?)));
        let pids: Vec<String> = pids.map(|(node, pid)| format!("node {node}: {pid}")).collect();
        print_line!("pids    {}", pids.join(", "));
        self.program.print_examples(&self.options);
        print_line!("\n{}", self.keys());
    }

    /// The startup error, with the last line of each node's log.
    fn explain_failure(&self) -> Failure {
        let last_lines: Vec<String> = (1..=self.options.nodes)
            .map(|node| format!("node {node}: {}", last_line(&self.directory, node)))
            .collect();
        Failure::error(format!("the cluster did not start ({})", last_lines.join("; ")))
    }

    /// Stops all nodes, and kills those that take too long.
    async fn stop_all(&mut self) {
        for node in self.children.keys() {
            self.signal(*node, Signal::CONT);
            self.signal(*node, Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for (_, mut child) in std::mem::take(&mut self.children) {
            if tokio::time::timeout_at(deadline.into(), child.wait()).await.is_err() {
                let _ = child.kill().await;
            }
        }
    }
}

fn last_line(directory: &Path, node: u16) -> String {
    let mut end = Vec::new();
    let _ = File::open(log_path(directory, node)).and_then(|mut file| {
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(MAX_LAST_LINE)))?;
        file.take(MAX_LAST_LINE).read_to_end(&mut end)
    });
    String::from_utf8_lossy(&end).lines().last().unwrap_or("its log is empty").to_owned()
}

/// Reads lines from standard input until it is closed.
fn read_lines() -> mpsc::Receiver<String> {
    let (lines, receiver) = mpsc::channel(MAX_LINES);
    std::thread::spawn(move || -> Option<()> {
        let mut input = std::io::stdin().lock().split(b'\n');
        loop {
            while is_in_background() {
                std::thread::sleep(POLL_INTERVAL);
            }
            let line = input.next()?.ok()?;
            lines.blocking_send(String::from_utf8_lossy(&line).into_owned()).ok()?;
        }
    });
    receiver
}

/// Whether this is a background job (`demo &`), which reading the terminal would suspend.
fn is_in_background() -> bool {
    let owner = rustix::termios::tcgetpgrp(std::io::stdin());
    owner.is_ok_and(|owner| owner != rustix::process::getpgrp())
}

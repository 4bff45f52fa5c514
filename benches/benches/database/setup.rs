//! One database, both unreplicated and as a cluster of three processes.

use std::{
    env, fs,
    io::{BufRead, BufReader, Lines, Write},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    time::{Duration, Instant},
};

use paxos::{
    ClusterId, Read,
    typed::{decode_reply, encode_command, encode_query},
};
use paxos_backends::sql::Outcome;
use paxos_benches::internal::Directories;
use paxos_transports::client::{Client, ClientConfig};
use rusqlite::Connection;
use tokio::task::JoinSet;

use crate::node::{Accounts, CLUSTER, DEPOSIT, GROUP, Interface};

pub(crate) const CLIENTS: u64 = 64;
/// Nineteen rows fill a page of 4 KiB.
const ACCOUNTS_PER_MB: i64 = 1_000_000 * 19 / 4_096;

struct Process {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Process {
    fn start(mode: &str, id: usize, address: &str, root: &Path) -> Self {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args([mode, &id.to_string(), address]).arg(root.join(id.to_string()));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { output: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    fn read_line(&mut self) -> String {
        self.output.next().expect("the node has ended").unwrap()
    }

    fn ask(&mut self, line: &str) -> String {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
        self.read_line()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads the accounts from `first` to `last`.
async fn read(client: &Client, first: i64, last: i64) {
    let answer = client.query(Read::Linearizable, encode_query(&(first, last)).unwrap()).await.unwrap();
    decode_reply::<i64>(&answer).unwrap();
}

pub(crate) struct Setup {
    megabytes: i64,
    client: Client,
    unreplicated: Connection,
    nodes: Vec<Process>,
    addresses: [String; 3],
    root: PathBuf,
    _directories: Directories,
}

impl Setup {
    pub(crate) async fn new(megabytes: i64) -> Self {
        let mut directories = Directories::default();
        let root = directories.create().to_owned();
        let db = Connection::open(root.join("db")).unwrap();
        let accounts = megabytes * ACCOUNTS_PER_MB;
        let fill = format!(
            "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER, notes BLOB);
             CREATE TABLE deposits (id INTEGER PRIMARY KEY, account INTEGER);
             WITH RECURSIVE n(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < {accounts})
             INSERT INTO accounts SELECT id, 1000, randomblob(196) FROM n"
        );
        db.execute_batch(&fill).unwrap();
        fs::create_dir(root.join("1")).unwrap();
        fs::copy(root.join("db"), root.join("1/db")).unwrap();
        let settings = "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA cache_size = -16384";
        db.execute_batch(settings).unwrap();

        let began = Instant::now();
        let addresses = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = addresses.map(|listener| listener.local_addr().unwrap().to_string());
        let mut nodes = vec![Process::start("bootstrap", 1, &addresses[0], &root)];
        nodes[0].read_line();
        let imported = began.elapsed();
        for id in [2, 3] {
            nodes.push(Process::start("join", id, &addresses[id - 1], &root));
            nodes[0].ask(&format!("{id} {}", addresses[id - 1]));
            nodes[id - 1].read_line();
        }
        println!("{megabytes} MB: imported in {imported:.1?}, on three nodes after {:.1?}", began.elapsed());
        let config = ClientConfig::new(ClusterId::from_name(CLUSTER), GROUP, addresses.clone());
        let client = Client::connect(config).await.unwrap();
        Self { megabytes, client, unreplicated: db, nodes, addresses, root, _directories: directories }
    }

    /// Runs `CLIENTS` concurrent clients that each make `count` deposits to random accounts. Returns the
    /// elapsed time.
    pub(crate) async fn deposits(&self, interface: Interface, count: u64) -> Duration {
        let began = Instant::now();
        let mut clients = JoinSet::new();
        let accounts = self.megabytes * ACCOUNTS_PER_MB;
        for _ in 0..CLIENTS {
            let client = self.client.clone();
            clients.spawn(async move {
                for account in (0..count).map(|_| fastrand::i64(1..=accounts)) {
                    let reply = client.call(encode_command(&(interface, account)).unwrap()).await.unwrap();
                    decode_reply::<Outcome<Accounts>>(&reply).unwrap().unwrap();
                }
            });
        }
        clients.join_all().await;
        began.elapsed()
    }

    /// Makes as many deposits as [`deposits`](Self::deposits) in the unreplicated database, each in its own
    /// transaction. SQLite has one writer, so calling it directly from one thread is its best case.
    pub(crate) fn unreplicated_deposits(&self, count: u64) -> Duration {
        let began = Instant::now();
        let db = &self.unreplicated;
        for _ in 0..CLIENTS * count {
            let account = fastrand::i64(1..=self.megabytes * ACCOUNTS_PER_MB);
            db.prepare_cached("BEGIN").unwrap().execute([]).unwrap();
            for statement in DEPOSIT {
                db.prepare_cached(statement).unwrap().execute([account]).unwrap();
            }
            db.prepare_cached("COMMIT").unwrap().execute([]).unwrap();
        }
        began.elapsed()
    }

    /// Kills node 3 after some writes and restarts it. Returns the time until its first linearizable read.
    pub(crate) async fn restart(&mut self) -> Duration {
        self.deposits(Interface::Rusqlite, 4).await;
        self.nodes.pop();
        let began = Instant::now();
        self.nodes.push(Process::start("join", 3, &self.addresses[2], &self.root));
        self.nodes[2].read_line();
        began.elapsed()
    }

    /// Reads single accounts while the same node runs a scan of about 2 s.
    pub(crate) async fn reads_during_scan(&mut self) -> String {
        let scan = |last| {
            let client = self.client.clone();
            tokio::spawn(async move {
                let began = Instant::now();
                read(&client, 1, last).await;
                began.elapsed()
            })
        };
        let sample = scan(100_000).await.unwrap();
        let ballot = self.nodes[0].ask("");
        let scan = scan((100_000.0 * 2.0 / sample.as_secs_f64()) as i64);
        let mut latencies = Vec::new();
        while !scan.is_finished() {
            let account = fastrand::i64(1..=self.megabytes * ACCOUNTS_PER_MB);
            let began = Instant::now();
            read(&self.client, account, account).await;
            latencies.push(began.elapsed());
        }
        latencies.sort();
        let election = if self.nodes[0].ask("") == ballot { "no election" } else { "AN ELECTION" };
        let took = scan.await.unwrap();
        let p99 = latencies[latencies.len() * 99 / 100];
        format!("{} point reads during a scan of {took:.1?}: p99 {p99:.1?}, {election}", latencies.len())
    }

    /// The disk space and the peak resident memory of each node.
    pub(crate) fn footprint(&self) -> Vec<String> {
        let describe = |(id, process): (u32, &Process)| {
            let directory = self.root.join(id.to_string());
            let log = bytes(&directory.join("log"));
            let database = bytes(&directory.join("db"));
            let ratio = (bytes(&directory) - log) as f64 / database as f64;
            let status =
                fs::read_to_string(format!("/proc/{}/status", process.child.id())).unwrap_or_default();
            let memory =
                status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or("unknown").trim();
            format!(
                "node {id}: disk {ratio:.3} x the database + {} MB of log, peak memory {memory}",
                log / 1_000_000
            )
        };
        (1..).zip(&self.nodes).map(describe).collect()
    }
}

fn bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

//! Runs the `orders` example as a cluster of three processes.
//!
//! `PAXOS_CHAOS_ROUNDS` sets how many times each fault is injected (default 1). `PAXOS_CHAOS_SEED` determines
//! the order of the faults and the nodes that they hit.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use paxos::{
    ClusterId, GroupId, ProposeError, Read,
    sessions::SessionError,
    testing::linearizability::{Model, Operation, check},
};
use paxos_backends::sql::Error;
use paxos_transports::client::{Client, ClientConfig, TypedClient};
use tempfile::TempDir;
use tokio::net::TcpSocket;

use super::sql::{migration, outside};

const TIMEOUT: Duration = Duration::from_mins(1);
const ITEMS: [&str; 2] = ["nails", "screws"];
const INITIAL_STOCK: i64 = 5;

fn program() -> Command {
    let path = std::env::current_exe().unwrap().ancestors().nth(2).unwrap().join("examples/orders");
    assert!(path.exists(), "run `cargo build -p paxos-backends --all-features --example orders` first");
    Command::new(path)
}

/// Returns what the program printed, as an error if it failed.
fn orders(args: &[&str]) -> Result<String, String> {
    let output = program().args(args).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Repeats `attempt` until it succeeds.
fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(why) => assert!(Instant::now() < deadline, "timed out: {why}"),
        }
        thread::sleep(Duration::from_millis(20));
    }
}

struct Process {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl Process {
    fn console(&mut self, line: &str) -> String {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
        self.lines.recv_timeout(TIMEOUT).unwrap_or_else(|error| panic!("no answer to `{line}`: {error}"))
    }

    fn signal(&self, signal: &str) {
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

struct Cluster {
    processes: BTreeMap<u64, Process>,
    ports: BTreeMap<u64, Port>,
    directory: TempDir,
}

impl Cluster {
    /// Bootstraps a three-node cluster from the database file that `create` writes.
    fn bootstrap(create: impl FnOnce(PathBuf)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Self { processes: BTreeMap::new(), ports: BTreeMap::new(), directory };
        fs::create_dir(cluster.path(1)).unwrap();
        create(cluster.path(1).join("orders.db"));
        cluster.start("bootstrap", 1);
        cluster.add(2);
        cluster.add(3);
        cluster
    }

    fn path(&self, id: u64) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    fn address_list(&self) -> String {
        self.ports.values().map(|port| &*port.address).collect::<Vec<_>>().join(",")
    }

    fn start(&mut self, mode: &str, id: u64) {
        let path = self.path(id);
        let log = fs::File::options().create(true).append(true).open(path.with_extension("log")).unwrap();
        let address = &self.ports.entry(id).or_insert_with(Port::reserve).address;
        let mut command = program();
        command.args([mode, &id.to_string(), address]).arg(path).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(log).spawn().unwrap();
        let (output, (sender, lines)) = (BufReader::new(child.stdout.take().unwrap()), mpsc::channel());
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        self.processes.insert(id, Process { child, lines });
    }

    /// Sends `line` to the oldest node's console until the answer is `ok` or contains `done`, which means
    /// that an earlier attempt took effect.
    fn operate(&mut self, line: &str, done: &str) {
        let process = self.processes.values_mut().next().unwrap();
        eventually(|| match process.console(line) {
            answer if answer == "ok" || answer.contains(done) => Ok(()),
            answer => Err(format!("{line}: {answer}")),
        });
    }

    fn add(&mut self, id: u64) {
        self.start("serve", id);
        self.operate(&format!("add {id} {}", self.ports[&id].address), "is already a member");
        self.operate(&format!("promote {id}"), "is already a voter");
    }

    fn statuses(&mut self) -> Vec<String> {
        self.processes.values_mut().map(|process| process.console("status")).collect()
    }

    fn wait_for_voters(&mut self) {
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
    fn wait_for_equal_digests(&mut self) {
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

    fn inject(&mut self, fault: Fault, victim: u64) {
        match fault {
            Fault::Pause => {
                self.processes[&victim].signal("-STOP");
                // Longer than an election takes.
                thread::sleep(Duration::from_millis(1_500));
                self.processes[&victim].signal("-CONT");
            }
            Fault::Kill(lost) => {
                self.processes.get_mut(&victim).unwrap().console("checkpoint");
                thread::sleep(Duration::from_millis(50));
                self.processes.remove(&victim);
                for path in lost.iter().map(|name| self.path(victim).join(name)) {
                    fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).unwrap();
                }
                self.start("serve", victim);
            }
            Fault::KillAll => {
                let ids: Vec<_> = self.processes.keys().copied().collect();
                self.processes.clear();
                ids.into_iter().for_each(|id| self.start("serve", id));
            }
            Fault::Replace => {
                self.processes.remove(&victim);
                self.operate(&format!("remove {victim}"), "is not a member");
                self.add(self.ports.keys().last().unwrap() + 1);
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in self.ports.keys().filter(|_| thread::panicking()) {
            let log = fs::read_to_string(self.path(*id).with_extension("log")).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            println!("node {id}:\n{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}

/// A free port, chosen by the kernel.
struct Port {
    address: String,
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

fn sqlite(path: &std::path::Path, sql: &str) -> String {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(outside(path, sql)).unwrap()
}

fn existing_file(path: PathBuf) {
    let stock = ITEMS.map(|item| format!("('{item}', {INITIAL_STOCK})")).join(", ");
    sqlite(
        &path,
        &format!(
            "CREATE TABLE stock (item TEXT PRIMARY KEY, count INTEGER); INSERT INTO stock VALUES {stock}"
        ),
    );
}

/// Sends a migration from outside the cluster.
#[tokio::main(flavor = "current_thread")]
async fn propose_migration(nodes: &str, script: &str) -> Result<Bytes, SessionError> {
    let config = ClientConfig::new(ClusterId::from_name("orders"), GroupId(1), nodes.split(','));
    Client::connect(config).await.unwrap().call(migration(3, script)).await
}

#[test]
fn the_example_has_fewer_than_150_lines() {
    assert!(include_str!("../../../examples/orders.rs").lines().count() < 150);
}

#[test]
fn an_existing_file_is_replicated_backed_up_and_restored_as_the_manual_says() {
    let mut cluster = Cluster::bootstrap(existing_file);
    let nodes = cluster.address_list();
    assert_eq!(orders(&["order", &nodes, "nails", "2"]).as_deref(), Ok("3"));
    assert!(orders(&["order", &nodes, "nails", "4"]).unwrap_err().contains("not enough nails"));
    let refused = propose_migration(&nodes, "DROP TABLE stock");
    assert!(matches!(refused, Err(SessionError::NotExecuted(ProposeError::Invalid(_)))), "{refused:?}");
    cluster.wait_for_equal_digests();
    cluster.processes.remove(&1);
    assert_eq!(orders(&["stock", &nodes, "nails"]).as_deref(), Ok("3"));

    let backup = cluster.directory.path().join("backup.db");
    cluster.operate(&format!("backup {}", backup.display()), "exists");
    assert_eq!(sqlite(&backup, "SELECT count(*) FROM orders"), "1");
    assert_eq!(orders(&["restock", &nodes, "nails", "10"]).as_deref(), Ok("13"));

    // Bootstrapping again, or replacing a node's database with a backup, would fork the service's history.
    let (directory, address) = (cluster.path(1), cluster.ports[&1].address.clone());
    let start = |mode| orders(&[mode, "1", &address, directory.to_str().unwrap()]).unwrap_err();
    assert!(start("bootstrap").contains("already"));
    fs::copy(&backup, directory.join("orders.db")).unwrap();
    assert!(start("serve").contains("bootstrap"));

    cluster.processes.clear();
    let mut restored = Cluster::bootstrap(|path| _ = fs::copy(&backup, path).unwrap());
    assert_eq!(orders(&["order", &restored.address_list(), "nails", "1"]).as_deref(), Ok("2"));
    restored.wait_for_equal_digests();
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Pause,
    /// Kills a node with `kill -9`, deletes these files, and restarts it.
    Kill(&'static [&'static str]),
    KillAll,
    Replace,
}

const FAULTS: [Fault; 7] = [
    Fault::Pause,
    Fault::Kill(&[]),
    Fault::Kill(&["orders.db"]),
    Fault::Kill(&["log", "snapshots"]),
    Fault::Kill(&["log", "snapshots", "orders.db", "orders.db-wal", "orders.db-shm"]),
    Fault::KillAll,
    Fault::Replace,
];

/// The commands of the example, as another program would declare them.
#[derive(serde::Serialize, serde::Deserialize)]
enum Request {
    Restock(String, u32),
    Order(String, u32),
}

/// The stock of one item. The input is the change, or 0 for a read; the output is the new stock, or `None` if
/// rejected.
#[derive(Debug)]
struct Stock;

impl Model for Stock {
    type State = i64;
    type Input = i64;
    type Output = Option<i64>;

    fn initial(&self) -> i64 {
        INITIAL_STOCK
    }

    fn apply(&self, stock: &i64, change: &i64) -> (i64, Option<i64>) {
        if stock + change < 0 { (*stock, None) } else { (stock + change, Some(stock + change)) }
    }

    fn changes_nothing(&self, change: &i64, output: &Option<i64>) -> bool {
        *change == 0 || output.is_none()
    }
}

struct Load {
    began: Instant,
    answered: AtomicU64,
    stop: AtomicBool,
}

async fn client(nodes: String, item: &str, load: Arc<Load>) -> Vec<Operation<i64, Option<i64>>> {
    let config = ClientConfig::new(ClusterId::from_name("orders"), GroupId(1), nodes.split(','));
    let client =
        TypedClient::<Request, Result<i64, Error<String>>, String, i64>::connect(config).await.unwrap();
    let now = || load.began.elapsed().as_nanos() as u64;
    let mut history = Vec::new();
    while !load.stop.load(Ordering::Relaxed) {
        let (change, invoked) = ([-3, 0, 0, 2_i64][fastrand::usize(..4)], now());
        let output = if change == 0 {
            client.query(Read::Linearizable, &item.into()).await.map(Some).map_err(|_| true)
        } else {
            let request = if change < 0 { Request::Order } else { Request::Restock };
            match client.call(&request(item.into(), change.unsigned_abs() as u32)).await {
                Ok(Err(Error::Sql { message, .. })) => panic!("{message}"),
                result => result.map(Result::ok).map_err(|error| error.is_definite()),
            }
        };
        match output {
            Ok(output) => {
                history.push(Operation::answered(change, invoked, now(), output));
                load.answered.fetch_add(1, Ordering::Relaxed);
            }
            Err(false) => history.push(Operation::unknown(change, invoked)),
            Err(true) => {}
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    history
}

#[test]
fn the_example_survives_kills_pauses_wiped_disks_and_member_replacement() {
    let variable = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let seed = variable("PAXOS_CHAOS_SEED").unwrap_or_else(|| fastrand::u64(..));
    let mut random = fastrand::Rng::with_seed(seed);
    let mut faults = FAULTS.repeat(variable("PAXOS_CHAOS_ROUNDS").unwrap_or(1) as usize);
    random.shuffle(&mut faults);

    let mut cluster = Cluster::bootstrap(existing_file);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let load = Arc::new(Load { began: Instant::now(), answered: 0.into(), stop: false.into() });
    let spawn = |item| runtime.spawn(client(cluster.address_list(), item, Arc::clone(&load)));
    let clients = ITEMS.map(|item| [item; 3].map(spawn));
    let progress = || {
        let goal = load.answered.load(Ordering::Relaxed) + 50;
        eventually(|| {
            (load.answered.load(Ordering::Relaxed) >= goal).then_some(()).ok_or("no progress".into())
        });
    };
    for fault in faults {
        progress();
        let victim = *random.choice(cluster.processes.keys()).unwrap();
        println!("seed {seed}, {:.1?}: {fault:?} at node {victim}", load.began.elapsed());
        cluster.inject(fault, victim);
        cluster.wait_for_voters();
    }
    progress();
    load.stop.store(true, Ordering::Relaxed);

    for clients in clients {
        let history: Vec<_> =
            clients.into_iter().flat_map(|client| runtime.block_on(client).unwrap()).collect();
        let unknown = history.iter().filter(|operation| operation.answer.is_none()).count();
        println!("{} operations, {unknown} with an unknown outcome", history.len());
        let verdict = check(&Stock, &history, 100_000_000);
        assert!(verdict.is_linearizable(), "{verdict:?}");
    }
    cluster.wait_for_equal_digests();
    // The files themselves must agree too, not only the digests.
    let rows =
        "SELECT item || count FROM stock; SELECT id || item || count FROM orders; PRAGMA integrity_check";
    let dumps: Vec<_> =
        cluster.processes.keys().map(|id| sqlite(&cluster.path(*id).join("orders.db"), rows)).collect();
    assert!(dumps.iter().all(|dump| *dump == dumps[0] && dump.ends_with(" ok")));
}

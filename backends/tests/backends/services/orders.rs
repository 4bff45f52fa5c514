//! Runs `sql_console` as a cluster of three processes.
//!
//! `PAXOS_SEARCH` sets how many times each fault is injected (default 1). `PAXOS_SEED` determines
//! the order of the faults and the nodes that they hit.

use std::{
    fs,
    path::PathBuf,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use paxos::{
    ClusterId, FileSnapshots, GroupId, MachineError, Node, NodeId, Persistent, ProposeError, Provenance,
    Read, Slot, SnapshotSource,
    sessions::SessionError,
    storage::Owner,
    testing::linearizability::{Model, Operation, check},
    typed::{decode_reply, encode_command, encode_query},
};
use paxos_backends::{
    Wal,
    sql::{self, Error, Outcome, SqlService, Transaction, sqlx},
};
use paxos_testkit::{search, signal};
use paxos_transports::{
    Network,
    client::{Client, ClientConfig},
};

use super::{
    processes::{Cluster, eventually},
    sql::{migration, sqlite},
};

const ITEMS: [&str; 2] = ["nails", "screws"];
const INITIAL_STOCK: i64 = 5;

pub(super) fn program(args: &[&str]) -> Command {
    let mut command = Command::new(paxos_testkit::example("paxos-backends", "sql_console"));
    command.args(args);
    command
}

/// Returns what the program printed, as an error if it failed.
pub(super) fn orders(args: &[&str]) -> Result<String, String> {
    let output = program(args).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

pub(super) fn existing_file(path: PathBuf) {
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
#[ignore = "slow"]
fn a_second_bootstrap_on_a_new_disk_is_reported_and_does_not_touch_the_first() {
    let mut cluster = Cluster::bootstrap(program, existing_file);
    let second = cluster.addresses[&1].clone();
    let first = cluster.addresses[&2].clone();
    assert_eq!(orders(&["order", &first, "nails", "2"]).as_deref(), Ok("3"));
    cluster.wait_for_equal_digests();
    cluster.processes.kill_all();
    fs::remove_dir_all(cluster.path(1)).unwrap();
    fs::create_dir(cluster.path(1)).unwrap();
    existing_file(cluster.path(1).join("orders.db"));
    cluster.start("bootstrap", 1);
    for _ in 0..10 {
        eventually(|| orders(&["restock", &second, "screws", "1"]));
    }
    for id in [2, 3] {
        cluster.start("serve", id);
        cluster.operate(&format!("add {id} {}", cluster.addresses[&id]), "is already a member");
    }
    for id in 1..=3 {
        let log = || cluster.log(id);
        eventually(|| if log().contains("another cluster with the same name") { Ok(()) } else { Err(log()) });
    }
    let stock = |at: &str| ITEMS.map(|item| eventually(|| orders(&["stock", at, item])));
    assert_eq!([stock(&first), stock(&second)], [["3", "5"], ["5", "15"]]);
}

#[test]
#[ignore = "slow"]
fn an_existing_file_is_replicated_backed_up_and_restored() {
    let mut cluster = Cluster::bootstrap(program, existing_file);
    let nodes = cluster.address_list();
    assert_eq!(orders(&["order", &nodes, "nails", "2"]).as_deref(), Ok("3"));
    assert!(orders(&["order", &nodes, "nails", "4"]).unwrap_err().contains("not enough nails"));
    let refused = propose_migration(&nodes, "DROP TABLE stock");
    assert!(matches!(refused, Err(SessionError::NotExecuted(ProposeError::Invalid(_)))), "{refused:?}");
    cluster.wait_for_equal_digests();
    cluster.processes.kill(1);
    assert_eq!(orders(&["stock", &nodes, "nails"]).as_deref(), Ok("3"));

    let backup = cluster.directory.path().join("backup.db");
    cluster.operate(&format!("backup {}", backup.display()), "exists");
    assert_eq!(sqlite(&backup, "SELECT count(*) FROM orders"), "1");
    assert_eq!(orders(&["restock", &nodes, "nails", "10"]).as_deref(), Ok("13"));

    // Bootstrapping again, or replacing a node's database with a backup, would fork the service's history.
    let directory = cluster.path(1);
    let address = cluster.addresses[&1].clone();
    let start = |mode| orders(&[mode, "1", &address, directory.to_str().unwrap()]).unwrap_err();
    assert!(start("bootstrap").contains("already"));
    fs::copy(&backup, directory.join("orders.db")).unwrap();
    assert!(start("serve").contains("bootstrap"));

    cluster.processes.kill_all();
    let mut restored = Cluster::new(program);
    restored.start_with("bootstrap", 1, &[backup.to_str().unwrap()]);
    (2..=3).for_each(|id| restored.add(id));
    assert_eq!(orders(&["order", &restored.address_list(), "nails", "1"]).as_deref(), Ok("2"));
    restored.wait_for_equal_digests();
}

/// Unpacks a directory that the example of release 0.2.1 wrote, as that of node 1.
///
/// - `shop` was killed after six commands, two of which failed. Its database lacks the last four.
/// - `orphan` was imported with an orphan row, so its first migration failed.
pub(super) fn released(name: &str) -> Cluster {
    let cluster = Cluster::new(program);
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/8fe12f38-orders.tar.xz");
    let unpacked = Command::new("tar").args(["-xJf", archive, "-C"]).arg(cluster.directory.path()).status();
    assert!(unpacked.is_ok_and(|status| status.success()), "tar and xz are needed");
    fs::rename(cluster.directory.path().join(name), cluster.path(1)).unwrap();
    cluster
}

/// The service of release 0.2.1.
struct Released;

impl SqlService for Released {
    type Command = Request;
    type Reply = i64;
    type Rejection = String;
    type Query = ();
    type Answer = ();

    async fn apply(tx: &mut Transaction, request: Request) -> Outcome<Self> {
        let (item, change) = match request {
            Request::Restock(item, count) => (item, i64::from(count)),
            Request::Order(item, count) => {
                let insert = sqlx::query("INSERT INTO orders (item, count) VALUES (?, ?)");
                insert.bind(&item).bind(count).execute(&mut *tx).await?;
                (item, -i64::from(count))
            }
        };
        let update =
            "INSERT INTO stock VALUES (?1, ?2) ON CONFLICT DO UPDATE SET count = count + ?2 RETURNING count";
        let stock = sqlx::query_scalar(update).bind(&item).bind(change).fetch_one(tx).await?;
        if stock < 0 { Err(Error::Rejected(format!("not enough {item} in stock"))) } else { Ok(stock) }
    }

    async fn query(_: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<()> {
        Ok(())
    }
}

/// The command with which another SQLite takes over would change the digest.
struct WithoutStandby<M>(M);

impl<M: paxos::StateMachine + Persistent> paxos::StateMachine for WithoutStandby<M> {
    paxos::forward_state_machine!(self.0, except persistent);

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        Some(self)
    }
}

impl<M: Persistent> Persistent for WithoutStandby<M> {
    fn provenance(&mut self) -> Option<Provenance> {
        self.0.provenance()
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.0.set_provenance(provenance)
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.0.checkpoint()
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError> {
        self.0.reopen(upto, from)
    }
}

/// `sql_console` would raise its version at once, which changes the digest.
#[tokio::test]
#[ignore = "needs tools"]
async fn a_directory_of_release_0_2_1_replays_to_the_same_digest() {
    let cluster = released("shop");
    let data = cluster.path(1);
    let owner = Owner { cluster: ClusterId::from_name("orders"), node: NodeId(1) };
    let (machine, _) = sql::open::<Released>(data.join("orders.db"), sql::Options::default()).unwrap();
    let builder =
        Node::builder(Wal::open(data.join("log"), owner).unwrap(), Network::new().transport(NodeId(1)));
    let node = builder.snapshots(FileSnapshots::open(data.join("snapshots")).unwrap()).spawn().await.unwrap();
    let group = node.join_group(GroupId(1), WithoutStandby(machine)).await.unwrap();
    group.read_barrier().await.unwrap();
    // The status has no digest while the machine is busy on another thread.
    let digest = async {
        loop {
            match group.status().await.digest {
                Some(digest) => return digest,
                None => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    assert_eq!(tokio::time::timeout(Duration::from_mins(1), digest).await, Ok(0x9526_99e0_8916_4403));
}

#[test]
#[ignore = "needs tools"]
fn the_service_opens_a_directory_of_release_0_2_1() {
    let mut cluster = released("shop");
    cluster.start("serve", 1);
    cluster.operate("checkpoint", "ok");
    let rows = "SELECT item || count FROM stock ORDER BY item; SELECT id || item || count FROM orders";
    assert_eq!(sqlite(&cluster.path(1).join("orders.db"), rows), "glue1 nails3 screws6 1nails2 2screws4");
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
    Fault::Kill(&["orders.db", "orders.db-wal"]),
    Fault::Kill(&["log", "snapshots"]),
    Fault::Kill(&["log", "snapshots", "orders.db", "orders.db-wal", "orders.db-shm"]),
    Fault::KillAll,
    Fault::Replace,
];

impl Cluster {
    fn inject(&mut self, fault: Fault, victim: usize) {
        match fault {
            Fault::Pause => {
                signal(self.processes.pid(victim), "-STOP");
                // Longer than an election takes.
                thread::sleep(Duration::from_millis(1_500));
                signal(self.processes.pid(victim), "-CONT");
            }
            Fault::Kill(lost) => {
                self.console(victim, "checkpoint");
                thread::sleep(Duration::from_millis(50));
                self.processes.kill(victim);
                for path in lost.iter().map(|name| self.path(victim).join(name)) {
                    fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).unwrap();
                }
                self.start("serve", victim);
            }
            Fault::KillAll => {
                let ids: Vec<_> = self.processes.ids().collect();
                self.processes.kill_all();
                ids.into_iter().for_each(|id| self.start("serve", id));
            }
            Fault::Replace => {
                self.processes.kill(victim);
                self.operate(&format!("remove {victim}"), "is not a member");
                self.add(self.addresses.keys().last().unwrap() + 1);
            }
        }
    }
}

/// The commands of `sql_console`, as another program would declare them.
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
    let client = Client::connect(config).await.unwrap();
    let now = || load.began.elapsed().as_nanos() as u64;
    let mut history = Vec::new();
    while !load.stop.load(Ordering::Relaxed) {
        let change = [-3, 0, 0, 2_i64][fastrand::usize(..4)];
        let invoked = now();
        let output = if change == 0 {
            let answer = client.query(Read::Linearizable, encode_query(&item).unwrap()).await;
            answer.map(|answer| Some(decode_reply::<i64>(&answer).unwrap())).map_err(|_| true)
        } else {
            let request = if change < 0 { Request::Order } else { Request::Restock };
            let command = encode_command(&request(item.into(), change.unsigned_abs() as u32)).unwrap();
            let reply = client.call(command).await;
            match reply.map(|reply| decode_reply::<Result<i64, Error<String>>>(&reply).unwrap()) {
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
#[ignore = "needs tools"]
fn the_service_survives_kills_pauses_wiped_disks_and_member_replacement() {
    let seed = search::seed(fastrand::u32(..).into());
    let mut random = fastrand::Rng::with_seed(seed);
    let mut faults = FAULTS.repeat(search::length(1) as usize);
    random.shuffle(&mut faults);

    let mut cluster = Cluster::bootstrap(program, existing_file);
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
        let victim = random.choice(cluster.processes.ids()).unwrap();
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
        cluster.processes.ids().map(|id| sqlite(&cluster.path(id).join("orders.db"), rows)).collect();
    assert!(dumps.iter().all(|dump| *dump == dumps[0] && dump.ends_with(" ok")));
}

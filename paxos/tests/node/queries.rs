//! Queries of machines that block or have a parallel reader, failing queries, and read barriers.

use std::{
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};

use bytes::Bytes;
use paxos::{
    Chosen, Group, GroupId, MachineError, Node, ParallelReader, QueryError, Read, ReadError, ReadView, Slot,
    SnapshotSource, StateMachine,
    node::Config,
    router::{MachineId, Router},
    sessions::Sessions,
};
use tokio::{sync::watch, time::sleep};

use crate::{
    cluster::{Cluster, GROUP, config, members, text},
    doubles::{Disk, Network},
    list::List,
};

const STALE: Read = Read::Stale { at_least: Slot::ZERO };

/// A list that several threads share. The query `scan` blocks until [`Database::finish_scans`]; `fail` fails.
#[derive(Clone, Default)]
struct Database(Arc<Inner>);

#[derive(Default)]
struct Inner {
    list: Mutex<List>,
    running_scans: watch::Sender<usize>,
    may_finish: Mutex<bool>,
    finish: Condvar,
}

impl Database {
    fn contents(&self) -> Bytes {
        self.0.list.lock().unwrap().query(Bytes::new())
    }

    fn answer(&self, query: &[u8], contents: Bytes) -> Result<Bytes, QueryError> {
        match query {
            b"fail" => return Err(QueryError::new("asked to fail")),
            b"panic" => panic!("asked to panic"),
            b"scan" => {
                self.0.running_scans.send_modify(|scans| *scans += 1);
                let may_finish = self.0.may_finish.lock().unwrap();
                let limit = Duration::from_secs(30);
                drop(self.0.finish.wait_timeout_while(may_finish, limit, |may| !*may).unwrap());
                self.0.running_scans.send_modify(|scans| *scans -= 1);
            }
            _ => {}
        }
        Ok(contents)
    }

    async fn until_scans_run(&self, count: usize) {
        self.0.running_scans.subscribe().wait_for(|scans| *scans == count).await.unwrap();
    }

    fn finish_scans(&self) {
        *self.0.may_finish.lock().unwrap() = true;
        self.0.finish.notify_all();
    }

    fn serial(&self) -> Machine {
        Machine { database: self.clone(), has_reader: false }
    }

    fn parallel(&self) -> Machine {
        Machine { database: self.clone(), has_reader: true }
    }
}

impl ParallelReader for Database {
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
        Ok(Box::new(View(self, self.contents())))
    }

    fn max_views(&self) -> usize {
        3
    }
}

struct View<'a>(&'a Database, Bytes);

impl ReadView for View<'_> {
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
        self.0.answer(&query, self.1.clone())
    }
}

struct Machine {
    database: Database,
    has_reader: bool,
}

impl StateMachine for Machine {
    fn applied(&self) -> Slot {
        self.database.0.list.lock().unwrap().applied()
    }

    fn may_block(&self) -> bool {
        true
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        self.database.0.list.lock().unwrap().apply(chosen, replies)
    }

    fn query(&self, _: Bytes) -> Bytes {
        unreachable!("the node calls try_query")
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        self.database.answer(&query, self.database.contents())
    }

    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.has_reader.then(|| Arc::new(self.database.clone()) as _)
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.database.0.list.lock().unwrap().snapshot()
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError> {
        assert_eq!(*self.database.0.running_scans.borrow(), 0, "a view is open");
        self.database.0.list.lock().unwrap().restore(upto, from)
    }
}

fn assert_panicked(error: ReadError, message: &str) {
    assert_eq!(error.to_string(), format!("the state machine could not answer: query panicked: {message}"));
    assert!(matches!(error, ReadError::Failed(_)) && paxos::service::Error::from(error).is_internal());
}

fn threaded() -> Config {
    Config { storage_thread: true, ..config() }
}

async fn alone(config: Config, machine: impl StateMachine) -> (Node, Group) {
    let node = Node::spawn(config, Disk::new(1), Network::default().transport()).await.unwrap();
    let group = node.add_group(GROUP, members([1]), machine).await.unwrap();
    (node, group)
}

#[tokio::test]
async fn a_blocking_query_delays_only_its_own_machine() {
    let database = Database::default();
    let (node, group) = alone(threaded(), database.serial()).await;
    let other = node.add_group(GroupId(2), members([1]), List::default()).await.unwrap();
    group.propose(text("a")).await.unwrap();

    let scan = group.query(Read::Linearizable, text("scan"));
    database.until_scans_run(1).await;
    let write = group.propose(text("b"));
    assert_eq!(other.propose(text("x")).await.unwrap(), "1", "both groups share the test's only thread");
    assert_eq!(database.contents(), "a", "the query has exclusive access to the machine");

    database.finish_scans();
    assert_eq!(scan.await.unwrap(), "a");
    assert_eq!(write.await.unwrap(), "2");
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_reader_answers_in_parallel_with_scans_and_with_apply() {
    let database = Database::default();
    let (node, group) = alone(threaded(), Box::new(database.parallel())).await;
    group.propose(text("a")).await.unwrap();

    let scan = group.query(Read::Linearizable, text("scan"));
    let batch = group.query_all(Read::Linearizable, vec![text("scan"), text("get")], usize::MAX);
    database.until_scans_run(2).await;
    assert_eq!(group.propose(text("b")).await.unwrap(), "2");
    assert_eq!(group.query(Read::Linearizable, text("get")).await.unwrap(), "a b");

    database.finish_scans();
    assert_eq!(scan.await.unwrap(), "a");
    assert_eq!(batch.await.unwrap().answers, ["a", "a"], "a batch sees one state");
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_read_expires_while_it_waits_for_a_thread_but_not_while_it_runs() {
    for (has_reader, threads) in [(false, 1), (true, 3)] {
        let database = Database::default();
        let config = Config { read_timeout: Duration::from_millis(500), ..threaded() };
        let (_node, group) = alone(config, Machine { database: database.clone(), has_reader }).await;
        group.propose(text("a")).await.unwrap();
        let scans: Vec<_> = (0..threads).map(|_| group.query(STALE, text("scan"))).collect();
        database.until_scans_run(threads).await;

        assert_eq!(group.query(STALE, text("get")).await, Err(ReadError::ReadersBusy));
        database.finish_scans();
        for scan in scans {
            assert_eq!(scan.await.unwrap(), "a");
        }
    }
}

#[tokio::test]
async fn many_blocking_queries_and_commands_all_complete_in_order() {
    for has_reader in [false, true] {
        let (_node, group) = alone(threaded(), Machine { database: Database::default(), has_reader }).await;
        for round in 1..=20 {
            group.propose(text("x")).await.unwrap();
            let write = group.propose(text("x"));
            let reads: Vec<_> = (0..100).map(|_| group.query(Read::Linearizable, text("get"))).collect();
            for read in reads {
                let seen = read.await.unwrap().len().div_ceil(2);
                assert!(seen == 2 * round - 1 || seen == 2 * round, "{seen} commands in round {round}");
            }
            write.await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_that_fails_or_panics_fails_only_that_read() {
    for has_reader in [false, true] {
        let machine = Sessions::new(Machine { database: Database::default(), has_reader });
        let (_node, group) = alone(config(), machine).await;
        let failed = group.query(STALE, text("fail"));
        let panicked = group.query(STALE, text("panic"));
        let answered = group.query(STALE, text("get"));
        assert_eq!(failed.await, Err(ReadError::Failed("asked to fail".into())));
        assert_panicked(panicked.await.unwrap_err(), "asked to panic");
        assert_eq!(answered.await.unwrap(), "");
        assert_eq!((group.halted(), group.metrics().rejected.failed.get()), (None, 2));
    }
}

#[tokio::test]
async fn a_router_uses_a_reader_for_reads_of_one_machine_and_one_state_for_the_others() {
    let database = Database::default();
    let on_disk = MachineId(1);
    let in_memory = MachineId(2);
    let router = Router::new()
        .machine(on_disk, Sessions::new(database.parallel()))
        .machine(in_memory, List::default());
    let routes = router.routes();
    let to = |machine, bytes: &str| routes.command(machine, bytes.as_bytes()).unwrap();
    let (_node, group) = alone(threaded(), router).await;

    let scan = group.query(STALE, to(on_disk, "scan"));
    database.until_scans_run(1).await;
    group.propose(to(in_memory, "m")).await.unwrap();
    let both = group.query_all(STALE, vec![to(on_disk, "get"), to(in_memory, "get")], usize::MAX);
    let both = both.await.unwrap().answers;
    assert_eq!(both.iter().map(|answer| routes.reply(answer).unwrap()).collect::<Vec<_>>(), ["", "m"]);
    assert!(matches!(group.query(STALE, to(on_disk, "fail")).await, Err(ReadError::Failed(_))));

    database.finish_scans();
    assert_eq!(routes.reply(&scan.await.unwrap()).unwrap(), "");
}

#[tokio::test]
async fn a_restore_waits_for_open_views_and_reads_resume_after_it() {
    let mut config = threaded();
    config.replica.keep_entries = 0;
    // Otherwise the peers would serve the trimmed entries from memory.
    config.replica.max_cache_bytes = 100;
    let mut cluster = Cluster::start_with_snapshots(config).await;
    cluster.group(1).propose(text("a")).await.unwrap();
    let lagging = cluster.follower().await;
    cluster.nodes.remove(&lagging).unwrap().shutdown().await.unwrap();
    let database = Database::default();
    let node = cluster.spawn_node(lagging).await.unwrap();
    cluster.network.cut_off(lagging);
    let group = node.add_group(GROUP, members(1..=3), database.parallel()).await.unwrap();
    let scan = group.query(STALE, text("scan"));
    database.until_scans_run(1).await;

    let missed = group.status().await.replica.last.next();
    for other in cluster.nodes.keys().map(|node| cluster.group(*node)) {
        while other.status().await.replica.trimmed <= missed {
            other.propose(text(&"b".repeat(200))).await.unwrap();
            other.save_snapshot().await.unwrap();
            sleep(Duration::from_millis(50)).await;
        }
    }
    cluster.network.reconnect(lagging);
    while group.status().await.replica.snapshot <= missed {
        assert_eq!(*database.0.running_scans.borrow(), 1, "no snapshot arrived before the scan gave up");
        sleep(Duration::from_millis(10)).await;
    }
    assert!(group.status().await.applied < missed, "the restore waits");

    database.finish_scans();
    scan.await.unwrap();
    let expected = cluster.list(cluster.leader().await).await;
    assert_eq!(group.query(Read::Linearizable, text("get")).await.unwrap(), expected);
}

#[tokio::test]
async fn a_running_query_delays_no_barrier_and_ends_when_the_node_stops() {
    let database = Database::default();
    let (node, group) = alone(threaded(), database.serial()).await;
    group.propose(text("a")).await.unwrap();
    // The entry that records the disk would otherwise wait for the scan, and the barrier for that entry.
    group.membership().wait_for(|members| members.members[0].storage.is_some()).await.unwrap();
    let applied = group.read_barrier().await.unwrap();
    let scan = group.query(STALE, text("scan"));
    database.until_scans_run(1).await;
    assert_eq!(group.read_barrier().await, Ok(applied));

    let stopping = tokio::spawn(node.shutdown());
    assert!(matches!(scan.await, Err(ReadError::Stopped(_))));
    assert!(!stopping.is_finished(), "the machine is still in use");
    database.finish_scans();
    stopping.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn after_a_barrier_the_local_database_holds_every_acknowledged_write() {
    let mut cluster = Cluster::start().await;
    let follower = cluster.follower().await;
    cluster.crash(follower).await;
    let database = Database::default();
    let node = cluster.spawn_node(follower).await.unwrap();
    cluster.network.cut_off(follower);
    let group = node.add_group(GROUP, members(1..=3), database.parallel()).await.unwrap();
    let leader = cluster.group(cluster.leader().await);
    leader.propose(text("a")).await.unwrap();
    let written = leader.status().await.applied;

    assert_eq!(group.read_barrier().await, Err(ReadError::Expired));
    assert_eq!(database.contents(), "");
    cluster.network.reconnect(follower);
    assert!(group.read_barrier().await.unwrap() >= written);
    assert_eq!(database.contents(), "a");
}

#[tokio::test(start_paused = true)]
async fn a_closure_sees_acknowledged_writes_or_the_local_state_as_requested() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let commands = |read| cluster.group(follower).inspect(read, |list: &List| list.commands.clone());
    cluster.group(follower).propose(text("a")).await.unwrap();
    cluster.network.cut_off(follower);
    cluster.group(leader).propose(text("b")).await.unwrap();

    assert_eq!(commands(STALE).await.unwrap(), ["a"]);
    assert_eq!(commands(Read::Linearizable).await, Err(ReadError::Expired));
    cluster.network.reconnect(follower);
    assert_eq!(commands(Read::Linearizable).await.unwrap(), ["a", "b"]);
    assert_eq!(commands(Read::Lease).await.unwrap(), ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn a_closure_that_panics_or_names_another_type_fails_only_that_read() {
    let (_node, group) = alone(config(), Sessions::new(List::default())).await;
    let unwrapped = group.inspect(STALE, |_: &List| ()).await;
    assert!(matches!(unwrapped, Err(ReadError::Failed(why)) if why.contains("not a `node::list::List`")));
    let panicked = group.inspect(STALE, |_: &Sessions<List>| -> u8 { panic!("on purpose") }).await;
    assert_panicked(panicked.unwrap_err(), "on purpose");
    assert_eq!(group.inspect(STALE, Sessions::<List>::sessions).await, Ok(0));
}

#[tokio::test]
async fn slow_closures_on_a_blocking_machine_each_run_once_off_the_runtime() {
    for has_reader in [false, true] {
        let (_node, group) = alone(threaded(), Machine { database: Database::default(), has_reader }).await;
        group.propose(text("a")).await.unwrap();
        // Slow enough that a batch runs out of time and postpones the rest.
        let slow = |machine: &Machine| {
            std::thread::sleep(Duration::from_millis(20));
            (machine.database.contents(), std::thread::current().id())
        };
        for inspected in [(); 5].map(|()| group.inspect(Read::Linearizable, slow)) {
            let (contents, thread) = inspected.await.unwrap();
            assert_eq!(contents, "a");
            assert_ne!(thread, std::thread::current().id());
        }
    }
}

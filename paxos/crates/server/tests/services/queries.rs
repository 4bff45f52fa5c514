//! Queries behind slow ones, and during an election.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    time::Duration,
};

use paxos::{
    service::{Handle, UnavailableCause},
    typed::Service,
};
use paxos_server::{
    kv::{self, Fault, KvService, Table, View},
    sql::{self, SqlMachine, SqlService, sqlx},
    testing::Cluster,
};
use tokio::{task::JoinSet, time::sleep};

const ROWS: Table<(u8, String), u64> = Table::new("rows");

/// The query `true` reads until its scans are over.
struct Scanned;

struct Scans {
    begun: AtomicUsize,
    are_over: AtomicBool,
}

static IN_ENGINE: Scans = Scans { begun: AtomicUsize::new(0), are_over: AtomicBool::new(false) };
static IN_SQLITE: Scans = Scans { begun: AtomicUsize::new(0), are_over: AtomicBool::new(false) };

impl KvService for Scanned {
    type Command = ();
    type Reply = (u64, Vec<String>);
    type Rejection = ();
    type Query = bool;
    type Answer = ();

    fn apply(tx: &mut kv::Transaction, (): ()) -> kv::Outcome<Self> {
        for number in 0..3_000 {
            tx.put_by(ROWS, (1, format!("{number:04}").as_str()), &number)?;
        }
        assert_eq!(tx.get_by(ROWS, (1, "0007"))?, Some(7));
        assert!(tx.delete_by(ROWS, (1, "0000"))?);
        let deleted = tx.delete_range(ROWS, (1, "0002".into())..=(1, "2998".into()))?;
        let left = tx.with_prefix(ROWS, &1).keys().rev().map(|key| Ok(key?.1));
        Ok((deleted, left.collect::<Result<_, Fault>>()?))
    }

    fn query(view: &View, is_scan: bool) -> Result<(), Fault> {
        IN_ENGINE.begun.fetch_add(is_scan.into(), SeqCst);
        for rows in 0.. {
            view.get_by(ROWS, (1, "0001"))?;
            if !is_scan || IN_ENGINE.are_over.load(SeqCst) {
                break;
            }
            std::thread::sleep(Duration::from_millis(if rows > 2_000 { 10 } else { 0 }));
        }
        Ok(())
    }
}

impl SqlService for Scanned {
    type Command = ();
    type Reply = ();
    type Rejection = ();
    type Query = bool;
    type Answer = ();

    const MIGRATIONS: &[&str] = &[];

    async fn apply(_: &mut sql::Transaction, (): ()) -> sql::Outcome<Self> {
        Ok(())
    }

    async fn query(database: &mut sqlx::SqliteConnection, is_scan: bool) -> sqlx::Result<()> {
        IN_SQLITE.begun.fetch_add(is_scan.into(), SeqCst);
        let count = "WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT ?) SELECT count(*) FROM n";
        sqlx::query(count).bind(if is_scan { 50_000 } else { 1 }).fetch_one(database).await?;
        while is_scan && !IN_SQLITE.are_over.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }
}

async fn point_reads_pass<S: Service<Query = bool, Answer = ()>>(handle: Handle<S>, scans: &Scans) {
    let mut slow: JoinSet<_> = (0..16).map(|_| handle.query(&true)).collect();
    while scans.begun.load(SeqCst) < 12 && slow.len() == 16 {
        sleep(Duration::from_millis(10)).await;
        slow.try_join_next();
    }
    let quick = handle.query(&false).await;
    let waiting = slow.join_next().await.unwrap().unwrap();
    scans.are_over.store(true, SeqCst);
    assert_eq!(quick, Ok(()));
    assert_eq!(waiting.unwrap_err().unavailable_cause(), Some(UnavailableCause::ReadersBusy));
    assert!(slow.join_all().await.contains(&Ok(())));
}

#[tokio::test]
#[ignore = "slow"]
async fn scans_of_tables_leave_capacity_for_point_reads() {
    let cluster = Cluster::start_with(|directory| kv::open::<Scanned>(directory, &kv::REDB)).await;
    point_reads_pass(cluster.replica(1).handle(), &IN_ENGINE).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn scans_of_sqlite_leave_capacity_for_point_reads() {
    let cluster = Cluster::<SqlMachine<Scanned>>::start_sql().await;
    point_reads_pass(cluster.replica(1).handle(), &IN_SQLITE).await;
}

#[tokio::test(start_paused = true)]
async fn tables_take_borrowed_keys_delete_ranges_and_list_keys() {
    let cluster = Cluster::start_with(|directory| kv::open::<Scanned>(directory, &kv::MEMORY)).await;
    assert_eq!(cluster.handle().call(&()).await, Ok(Ok((2_997, vec!["2999".into(), "0001".into()]))));
}

#[tokio::test(start_paused = true)]
async fn a_local_query_waits_for_a_leader_as_long_as_a_call() {
    let cluster = Cluster::start_with(|directory| kv::open::<Scanned>(directory, &kv::MEMORY)).await;
    let handle = cluster.replica(1).handle();
    cluster.partition(1);
    assert_eq!(handle.query(&false).await.unwrap_err().unavailable_cause(), Some(UnavailableCause::NoLeader));
    let (answer, ()) = tokio::join!(handle.query(&false), async {
        sleep(Duration::from_secs(7)).await;
        cluster.heal();
    });
    assert_eq!(answer, Ok(()));
}

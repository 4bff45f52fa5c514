//! A node waits for what plain SQLite would wait for.

use std::{path::Path, time::Duration};

use paxos::{
    ClusterId, GroupId, Member, Membership, Node, NodeId, StateMachine,
    node::{Condition, PoisonState},
    service::{Origin, Replica},
    storage::Owner,
};
use paxos_backends::{
    Wal,
    sql::{
        self,
        sqlx::{self, Connection, SqliteConnection},
    },
};
use paxos_transports::Network;

use super::sql::{Shell, run};
use crate::small_disk::SmallDisk;

async fn waits_and_applies_once<T>(
    database: &Path,
    why: &str,
    obstruct: impl AsyncFnOnce() -> T,
    clear: impl FnOnce(T),
) {
    let directory = tempfile::tempdir().unwrap();
    let log = Wal::open(directory.path(), Owner { cluster: ClusterId(1), node: NodeId(1) }).unwrap();
    let node = Node::builder(log, Network::new().transport(NodeId(1))).spawn().await.unwrap();
    let (machine, database) = sql::open::<Shell>(database, sql::Options::default()).unwrap();
    let origin = Origin::Members(Membership::new([Member::voter(NodeId(1), "1")]));
    let replica = Replica::start(&node, GroupId(1), origin, machine).await.unwrap();
    database.migrate(replica.group()).await.unwrap();
    let handle = replica.handle();
    handle.call(&vec![run("INSERT INTO t VALUES (1, 0)")]).await.unwrap().unwrap();

    let obstacle = obstruct().await;
    let command = vec![run("UPDATE t SET k = k + 1, v = zeroblob(100000)")];
    let mut poison = replica.group().poison();
    let operator = async {
        let alarm = poison
            .wait_for(|it| it.as_ref().is_some_and(|it| it.state != PoisonState::Stalled))
            .await
            .unwrap()
            .clone()
            .unwrap();
        assert!(alarm.state == PoisonState::Waiting && alarm.description.contains(why), "{alarm:?}");
        clear(obstacle);
        poison.wait_for(Option::is_none).await.unwrap();
    };
    // On a slow machine, the call times out.
    let _ = tokio::join!(handle.call(&command), operator);
    assert_eq!(handle.query(&"SELECT k FROM t".into()).await.unwrap(), "2");
    database.verify().await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_waits_for_the_write_lock_of_another_program() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let lock = async || {
        let mut other = SqliteConnection::connect(path.to_str().unwrap()).await.unwrap();
        sqlx::raw_sql("BEGIN IMMEDIATE").execute(&mut other).await.unwrap();
        other
    };
    waits_and_applies_once(&path, "locked", lock, drop).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_replica_that_is_elected_while_it_waits_hands_over() {
    let directory = tempfile::tempdir().unwrap();
    let network = Network::new();
    let members = Membership::new([1, 2, 3].map(|id| Member::voter(NodeId(id), id.to_string())));
    let mut nodes = Vec::new();
    for id in [1, 2, 3].map(NodeId) {
        let log = Wal::open(directory.path().join(id.to_string()), Owner { cluster: ClusterId(1), node: id })
            .unwrap();
        let node = Node::builder(log, network.transport(id)).spawn().await.unwrap();
        let path = directory.path().join(format!("{id}.db"));
        let (machine, database) = sql::open::<Shell>(&path, sql::Options::default()).unwrap();
        let origin = Origin::Members(members.clone());
        let replica = Replica::start(&node, GroupId(1), origin, machine).await.unwrap();
        nodes.push((node, replica, database, path));
    }
    let [(_, healthy, database, _), (_, locked, _, path), _] = &nodes[..] else { unreachable!() };
    database.migrate(healthy.group()).await.unwrap();
    let mut other = SqliteConnection::connect(path.to_str().unwrap()).await.unwrap();
    sqlx::raw_sql("PRAGMA busy_timeout = 60000; BEGIN IMMEDIATE").execute(&mut other).await.unwrap();
    healthy.handle().call(&vec![run("INSERT INTO t VALUES (1, 0)")]).await.unwrap().unwrap();
    let group = locked.group();
    let handovers = async {
        while group.condition() != Condition::Waiting {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        for _ in 0..2 {
            while healthy.group().transfer_leadership(group.node()).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            let mut leader = healthy.group().leader();
            leader.wait_for(|it| it.is_some_and(|ballot| ballot.node != group.node())).await.unwrap();
        }
    };
    tokio::time::timeout(paxos_testkit::TIMEOUT, handovers).await.expect("it hands over each time");
    drop(other);
}

#[tokio::test]
#[ignore = "needs tools"]
async fn a_node_waits_for_free_space() {
    let Some(disk) = SmallDisk::mount(4) else { return };
    waits_and_applies_once(&disk.path().join("db"), "full", async || disk.fill(), |()| disk.free()).await;
}

#[test]
#[ignore = "needs tools"]
fn a_restore_can_be_repeated_wherever_the_disk_has_become_full() {
    let Some(disk) = SmallDisk::mount(4) else { return };
    let source =
        super::sql::Replica::new("CREATE TABLE t (k, v); INSERT INTO t VALUES (1, zeroblob(100000))");
    let mut snapshot = Vec::new();
    source.machine.snapshot().unwrap().write_to(&mut snapshot).unwrap();
    let (mut machine, database) =
        sql::open::<Shell>(disk.path().join("db"), sql::Options::default()).unwrap();
    disk.fill();
    let attempts = std::iter::repeat_with(|| machine.restore(source.machine.applied(), &mut &*snapshot));
    let failures = attempts.map_while(Result::err).inspect(|error| {
        assert!(error.text().contains("state is unavailable"), "{error}");
        disk.free_page();
    });
    assert!(failures.count() > 20);
    assert_eq!(machine.digest(), source.machine.digest());
    crate::support::block_on(database.verify()).unwrap();
}

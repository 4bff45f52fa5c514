use std::time::Duration;

use paxos::service::{Error, Machine, Replica};
use paxos_server::testing::Cluster;
use tokio::time::sleep;

use crate::{
    processes::{self, eventually},
    tally::{Command, Command2, Tally, Tally2},
};

async fn upgrade(cluster: &mut Cluster<Tally>, node: u64) -> Replica<Tally2> {
    let replica = cluster.restart_with(node, |_| Ok(Machine::new(Tally2::default()))).await;
    sleep(Duration::from_secs(2)).await;
    replica
}

async fn rejection(replica: &Replica<Tally2>) -> String {
    match replica.handle().call(&Command2::Double).await {
        Err(Error::Rejected(why)) => why.into(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_command_is_rejected_until_all_members_are_upgraded() {
    let mut cluster = Cluster::start(Tally::default()).await;
    let first = upgrade(&mut cluster, 1).await;
    assert_eq!(first.handle().call(&Command2::Add(3)).await, Ok(3));
    assert!(rejection(&first).await.contains("node 2 runs version 1, and node 3 runs version 1"));

    upgrade(&mut cluster, 2).await;
    cluster.kill(3).await;
    sleep(Duration::from_secs(2)).await;
    assert!(rejection(&first).await.contains("but node 3 is unreachable"));
    assert_eq!(cluster.handle().call(&Command::Add(1)).await, Ok(4));

    upgrade(&mut cluster, 3).await;
    assert_eq!(first.handle().call(&Command2::Double).await, Ok(8));
    assert_eq!(cluster.handle().call(&Command::Add(1)).await, Ok(9), "old clients still work");
}

#[tokio::test(start_paused = true)]
async fn the_group_remembers_its_version_while_a_member_is_down() {
    let mut cluster = Cluster::start(Tally::default()).await;
    for node in 1..=3 {
        upgrade(&mut cluster, node).await;
    }
    for _ in 0..40 {
        cluster.handle().call(&Command::Add(1)).await.unwrap();
    }
    cluster.kill(3).await;
    let restarted = cluster.restart_with(1, |_| Ok(Machine::new(Tally2::default()))).await;
    assert_eq!(restarted.handle().call(&Command2::Double).await, Ok(80));
}

#[tokio::test(start_paused = true)]
async fn a_node_can_be_rolled_back_only_until_the_last_one_is_upgraded() {
    let mut cluster = Cluster::start(Tally::default()).await;
    upgrade(&mut cluster, 1).await;
    upgrade(&mut cluster, 2).await;
    cluster.restart(1).await;
    assert_eq!(cluster.replica(1).handle().call(&Command::Add(1)).await, Ok(1));

    upgrade(&mut cluster, 1).await;
    upgrade(&mut cluster, 3).await;
    // A poison command would be paused before at the third start.
    for _ in 0..4 {
        cluster.restart(1).await;
        let group = cluster.replica(1).group().clone();
        let why = group.wait_halted().await;
        assert!(why.contains("this node runs version 1: upgrade it"), "{why}");
        assert!(group.poison().borrow().is_none());
    }
    assert_eq!(upgrade(&mut cluster, 1).await.handle().call(&Command2::Double).await, Ok(2));
}

#[test]
#[ignore = "slow"]
fn an_outdated_node_that_halts_at_startup_is_not_reported_as_catching_up() {
    let mut cluster = processes::Cluster::new("ledger");
    cluster.release = "2";
    cluster.bootstrap("");
    cluster.destroy(3);
    cluster.release = "1";
    cluster.start(3, &cluster.members());
    let status =
        eventually("upgrade it", || cluster.run(&format!("status --endpoints {}", cluster.http(3))).1);
    assert!(!status.contains("catching up with a leader"), "{status}");
}

#[tokio::test]
#[ignore = "needs tools"]
async fn a_program_with_another_sqlite_opens_the_directory_and_the_backup() {
    use paxos_server::sql::sqlx::{self, Connection as _};

    let mut cluster = processes::Cluster::new("ledger");
    let alone = format!("--cluster 1={}", cluster.peer(1));
    cluster.start(1, &alone);
    eventually("1 200", || cluster.get(1, "/0/add"));
    cluster.stop(1);
    // Now the file is as release 0.2.3 leaves it, with SQLite 3.51.
    let mut file =
        sqlx::SqliteConnection::connect(cluster.path("1/ledger.db").to_str().unwrap()).await.unwrap();
    sqlx::raw_sql("DELETE FROM paxos_state WHERE rowid > 1").execute(&mut file).await.unwrap();
    file.close().await.unwrap();
    std::fs::remove_dir_all(cluster.path("1/ledger.db-tmp")).unwrap();
    cluster.ok("backup save backup --data-dir 1");

    cluster.release = "2";
    cluster.start(1, "");
    eventually("2 200", || cluster.get(1, "/0/add"));

    cluster.release = "1";
    cluster.bootstrap("--restore backup");
    eventually("2 200", || cluster.get(3, "/0/add"));
}

use paxos_backends::sql::{self, Error, Outcome, SqlService, Transaction, sqlx};
use paxos_server::testing::Cluster;

pub(crate) struct Notes;

impl SqlService for Notes {
    type Command = String;
    type Reply = ();
    type Rejection = ();
    type Query = ();
    /// Each note's time in milliseconds, and its seed.
    type Answer = Vec<(i64, i64)>;

    const MIGRATIONS: &[&str] =
        &["CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT UNIQUE, at INT, seed INT)"];

    async fn apply(tx: &mut Transaction, text: String) -> Outcome<Self> {
        // A conflict rolls back the whole batch, whose other commands then run again.
        let insert = "INSERT OR ROLLBACK INTO notes VALUES (NULL, ?, round(unixepoch('subsec') * 1000), ?)";
        sqlx::query(insert).bind(text).bind(paxos::service::seed().cast_signed()).execute(tx).await?;
        Ok(())
    }

    async fn query(db: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<Self::Answer> {
        sqlx::query_as("SELECT at, seed FROM notes ORDER BY id").fetch_all(db).await
    }
}

/// Writes ten notes at once, each twice.
async fn write(notes: &sql::Handle<Notes>, round: u64) {
    let calls = (0..20).map(|index| notes.call(&format!("{round} {}", index / 2)));
    let outcomes = calls.collect::<tokio::task::JoinSet<_>>().join_all().await;
    let conflicts = outcomes.iter().filter(|outcome| matches!(outcome, Ok(Err(Error::Sql { .. }))));
    assert_eq!(conflicts.count(), 10, "round {round}: {outcomes:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn sql_reads_the_time_of_its_command_on_every_replica_after_restarts_and_snapshots() {
    let mut cluster = Cluster::<sql::SqlMachine<Notes>>::start_sql().await;
    let notes = cluster.handle();
    let leader = cluster.leader().await;
    let absent = leader % 3 + 1;
    let restarted = (leader + 1) % 3 + 1;
    cluster.kill(absent).await;
    for round in 0..30 {
        write(&notes, round).await;
    }
    cluster.restart(absent).await;
    cluster.restart(restarted).await;
    write(&notes, 30).await;

    let all = notes.query(&()).await.unwrap();
    assert_eq!(all.len(), 310);
    assert!(all.is_sorted_by_key(|(at, _)| *at) && all[0].0 > 1_700_000_000_000 && all[0].0 < all[309].0);
    for node in 1..=3 {
        let replica = cluster.replica(node);
        assert_eq!(replica.handle().query(&()).await.unwrap(), all);
        assert_eq!(*replica.version().borrow(), 1);
        assert!(replica.group().status().await.replica.snapshot > paxos::Slot::ZERO);
    }
}

#[tokio::test]
async fn a_test_gets_the_replica_and_the_shards_that_routes_receive() {
    let mut clusters = [Cluster::<sql::SqlMachine<Notes>>::start_sql().await, Cluster::start_sql().await];
    // The CRC-32C of this key is odd.
    Cluster::shards(&clusters).get("123456789").call(&"note".into()).await.unwrap().unwrap();
    clusters[1].restart(2).await;
    for (cluster, expected) in clusters.iter().zip([0_i64, 1]) {
        let replica = cluster.sql_replica(2);
        let count =
            replica.read(async |db| sqlx::query_scalar("SELECT count(*) FROM notes").fetch_one(db).await);
        assert_eq!(count.await.ok(), Some(expected));
    }
}

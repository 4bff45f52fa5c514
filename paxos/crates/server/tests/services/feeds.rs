//! A service's feed of executed commands, and what a restore does to positions and fencing tokens.

use std::time::Duration;

use paxos::{
    service::{Feed, FeedError, Position},
    typed::{Service, TypedStateMachine},
};
use paxos_backends::sql::{Outcome, SqlService, Transaction, sqlx};
use paxos_server::{Server, testing::Cluster};
use paxos_transports::in_process::Faults;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::embedding::{address, alone, start};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Account<const FEED_BYTES: usize>(u64);

impl<const FEED_BYTES: usize> TypedStateMachine for Account<FEED_BYTES> {
    type Command = i64;
    /// The balance, unless it would be negative.
    type Reply = Option<u64>;
    type Query = ();
    type Answer = ();

    const FEED_BYTES: usize = FEED_BYTES;

    fn apply(&mut self, amount: i64) -> Option<u64> {
        self.0.checked_add_signed(amount).inspect(|balance| self.0 = *balance)
    }

    fn query(&self, (): ()) {}
}

type Large = Account<{ 1 << 20 }>;

async fn next<S: Service>(feed: &mut Feed<S>) -> (S::Command, S::Reply) {
    let change = feed.next().await.unwrap();
    (change.command, change.reply.unwrap())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_command_appears_once_with_its_reply_on_any_node_through_kills() {
    let mut cluster = Cluster::start(Large::default()).await;
    let delay = Duration::from_millis(5)..Duration::from_millis(20);
    cluster.network().set_faults(Faults { delay, ..Faults::default() });
    let account = cluster.handle();
    let calls = tokio::spawn(async move {
        let mut sent = Vec::new();
        for amount in [3, -5].repeat(150) {
            sent.push((amount, account.call(&amount).await.unwrap()));
        }
        sent
    });
    for _ in 0..6 {
        sleep(Duration::from_millis(400)).await;
        let leader = cluster.leader().await;
        cluster.kill(leader).await;
        sleep(Duration::from_millis(1_300)).await;
        cluster.restart(leader).await;
    }
    let sent = calls.await.unwrap();
    let mut position = Position::default();
    assert!(sent.iter().any(|(_, reply)| reply.is_none()));
    for (expected, node) in sent.into_iter().zip((1..=3).cycle()) {
        let mut feed = Feed::new(&cluster.replica(node).handle(), position);
        assert_eq!(next(&mut feed).await, expected);
        position = feed.position().to_string().parse().unwrap();
    }
    assert!(timeout(Duration::from_secs(5), Feed::new(&cluster.handle(), position).next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_falls_behind_gets_a_gap() {
    let cluster = Cluster::start(Account::<1_000>::default()).await;
    let account = cluster.handle();
    let mut slow = Feed::from_end(&account).await.unwrap();
    for _ in 0..20 {
        account.call(&1).await.unwrap();
    }
    assert_eq!(slow.next().await.unwrap_err(), FeedError::Gap(Position::default()));
    let mut fresh = Feed::from_end(&account).await.unwrap();
    account.call(&2).await.unwrap();
    assert_eq!(next(&mut fresh).await, (2, Some(22)));

    let without = Cluster::start(Account::<0>::default()).await;
    assert!(Feed::from_end(&without.handle()).await.unwrap_err().to_string().contains("FEED_BYTES"));
}

struct Names;

impl SqlService for Names {
    type Command = String;
    type Reply = ();
    type Rejection = ();
    type Query = ();
    type Answer = ();

    const MIGRATIONS: &[&str] = &["CREATE TABLE names (name TEXT UNIQUE)"];
    const FEED_BYTES: usize = 1 << 20;

    async fn apply(tx: &mut Transaction, name: String) -> Outcome<Self> {
        sqlx::query("INSERT INTO names VALUES (?)").bind(name).execute(tx).await?;
        Ok(())
    }

    async fn query(_: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sqlite_service_shows_failed_commands_but_no_migrations_and_keeps_them_through_a_crash() {
    let mut cluster = Cluster::<paxos_backends::sql::SqlMachine<Names>>::start_sql().await;
    let names = cluster.handle();
    for name in ["a", "a", "b"] {
        let _ = names.call(&name.into()).await.unwrap();
    }
    let mut feed = Feed::new(&names, Position::default());
    for expected in [("a", true), ("a", false), ("b", true)] {
        let (name, outcome) = next(&mut feed).await;
        assert_eq!((&*name, outcome.is_ok()), expected);
    }
    cluster.kill(1).await;
    cluster.restart(1).await;
    let mut feed = Feed::new(&cluster.replica(1).handle(), Position::default());
    for expected in ["a", "a", "b"] {
        assert_eq!(feed.next().await.unwrap().command, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_feed_of_a_sharded_service_covers_all_shards() {
    let directory = tempfile::tempdir().unwrap();
    let node =
        start(Server::in_memory("account", Large::default()).sharded(3), alone(directory.path(), &address()))
            .await;
    let shards = node.replica();
    let mut feed = shards.feed(|_| Position::default());
    for (index, shard) in shards.all().iter().enumerate().rev() {
        shard.call(&7).await.unwrap();
        let (from, change) = feed.next().await;
        assert_eq!((from, change.unwrap().reply), (index, Some(Some(7))));
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_earlier_positions_undoes_later_ones_and_raises_fencing_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let server = || Server::in_memory("account", Large::default());
    let file = directory.path().join("backup");
    let mut node = start(server(), alone(&directory.path().join("0"), &address())).await;
    node.replica().handle().call(&1).await.unwrap();
    let kept = Feed::from_end(&node.replica().handle()).await.unwrap().position();
    node.admin().backup(&file).await.unwrap();
    node.replica().handle().call(&10).await.unwrap();
    for name in ["1", "2"] {
        let undone = Feed::from_end(&node.replica().handle()).await.unwrap().position();
        let token = *node.replica().group().leader().borrow();
        node.shutdown().await;
        let mut config = alone(&directory.path().join(name), &address());
        config.node.restore = Some(file.clone());
        node = start(server(), config).await;
        let account = node.replica().handle();
        for _ in 0..5 {
            account.call(&2).await.unwrap();
        }
        assert_eq!(next(&mut Feed::new(&account, kept)).await, (2, Some(3)));
        assert_eq!(Feed::new(&account, undone).next().await.unwrap_err(), FeedError::Gap(undone));
        assert!(*node.replica().group().leader().borrow() > token);
    }
    node.shutdown().await;
}

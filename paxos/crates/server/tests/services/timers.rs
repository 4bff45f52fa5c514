//! Timers, outages and fencing tokens.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use paxos::{
    service::{self, Feed, Handle, Position},
    testing::sim,
    typed::TypedStateMachine,
};
use paxos_server::{
    Server,
    sql::{Outcome, SqlService, Transaction, sqlx},
    testing::{Cluster, SqlWorkload},
};
use paxos_testkit::search;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    coordinator::{Command, Coordinator},
    embedding,
    watches::{MINUTE, put, reads, start},
};

const SECOND: Duration = Duration::from_secs(1);

async fn lock(service: &Handle<Coordinator>, ttl: Duration) {
    let lease = service.call(&Command::Grant(ttl)).await.unwrap().ok();
    service.call(&Command::Put { key: "lock".into(), value: String::new(), lease }).await.unwrap().unwrap();
}

async fn time_until_free(service: &Handle<Coordinator>) -> Duration {
    let began = Instant::now();
    timeout(2 * MINUTE, service.wait_for(&"lock".into(), BTreeMap::is_empty)).await.unwrap().unwrap();
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_lease_expires_on_time_with_one_command_after_a_no_op() {
    let (cluster, node) = start().await;
    lock(&cluster.handle(), MINUTE).await;
    let before = cluster.replica(node).group().read_barrier().await.unwrap();
    assert!(time_until_free(&cluster.handle()).await.abs_diff(MINUTE) < Duration::from_millis(5));
    sleep(MINUTE).await;
    assert_eq!(cluster.replica(node).group().read_barrier().await, Ok(before.plus(2)));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_lease_outlasts_every_kind_of_outage() {
    for outage in ["followers", "all", "network", "pause"] {
        let (mut cluster, follower) = start().await;
        lock(&cluster.handle(), MINUTE / 2).await;
        sleep(10 * SECOND).await;
        let dead = match outage {
            "followers" => vec![follower, follower % 3 + 1],
            "all" => vec![1, 2, 3],
            _ => vec![],
        };
        for node in &dead {
            cluster.kill(*node).await;
        }
        if outage == "network" {
            (1..=3).for_each(|node| cluster.partition(node));
        }
        if outage == "pause" {
            tokio::time::advance(MINUTE).await;
        } else {
            sleep(MINUTE).await;
        }
        cluster.heal();
        for node in dead {
            cluster.restart(node).await;
        }
        let held = time_until_free(&cluster.handle()).await;
        assert!((29_990..35_000).contains(&held.as_millis()), "{outage}: {held:?}");
    }
}

#[tokio::test]
async fn after_a_restore_tokens_rise_and_leases_expire() {
    let directory = tempfile::tempdir().unwrap();
    let start = async |name, restore| {
        let mut config = embedding::alone(&directory.path().join(name), &embedding::address());
        config.node.restore = restore;
        embedding::start(Server::in_memory("coordinator", Coordinator::default()), config).await
    };
    let old = start("old", None).await;
    let backup = directory.path().join("backup");
    lock(&old.replica().handle(), 2 * SECOND).await;
    old.admin().backup(&backup).await.unwrap();
    let mut lost = 0;
    for value in 0..100 {
        lost = put(&old.replica().handle(), "key", value).await;
    }
    old.shutdown().await;
    let new = start("new", Some(backup)).await;
    assert!((lost + 1..1 << 53).contains(&put(&new.replica().handle(), "key", 0).await));
    time_until_free(&new.replica().handle()).await;
}

/// Rings at a fixed interval, whatever the time is when its command arrives.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Bell {
    next: Option<(SystemTime, Duration)>,
    rings: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Action {
    Start(Duration),
    Ring(u32),
}

impl TypedStateMachine for Bell {
    type Command = Action;
    type Reply = ();
    type Query = ();
    type Answer = (u32, SystemTime);

    const FEED_BYTES: usize = 32 << 10;

    fn apply(&mut self, action: Action) {
        if let Action::Start(interval) = action {
            self.next = Some((service::now(), interval));
        } else {
            self.rings += 1;
        }
        self.next = self.next.map(|(time, interval)| (time + interval, interval));
    }

    fn query(&self, (): ()) -> Self::Answer {
        (self.rings, service::now())
    }

    fn timer(&self) -> Option<(SystemTime, Action)> {
        self.next
            .map(|(time, interval)| (time, Action::Ring(if interval.is_zero() { 0 } else { self.rings })))
    }
}

#[tokio::test(start_paused = true)]
async fn a_timer_runs_once_although_two_leaders_propose_it() {
    #[cfg(paxos_planted)]
    paxos::planted::plant_by_environment();
    let cluster = Cluster::start(Bell::default()).await;
    cluster.handle().call(&Action::Start(SECOND / 5)).await.unwrap();
    for _ in 0..8 {
        cluster.partition(cluster.leader().await);
        sleep(SECOND * 3 / 2).await;
        cluster.heal();
        sleep(SECOND).await;
    }
    let mut feed = Feed::new(&cluster.handle(), Position::default());
    feed.next().await.unwrap();
    for ring in 0..110 {
        assert_eq!(feed.next().await.unwrap().command, Action::Ring(ring));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_timer_that_never_moves_is_slowed_and_raises_an_alarm() {
    let cluster = Cluster::start(Bell::default()).await;
    cluster.handle().call(&Action::Start(Duration::ZERO)).await.unwrap();
    sleep(MINUTE).await;
    assert!((10_000..10_100).contains(&cluster.handle().query(&()).await.unwrap().0));
    assert_eq!(cluster.replica(cluster.leader().await).group().metrics().alarms.get(), 1);
    assert!(cluster.replica(cluster.leader().await).timer_alarm().unwrap().contains("without moving"));
}

#[tokio::test(start_paused = true)]
async fn a_query_has_the_time_and_a_position_from_which_a_feed_waits() {
    let cluster = Cluster::start(Bell::default()).await;
    let follower = cluster.replica(cluster.leader().await % 3 + 1);
    let bell = follower.handle();
    bell.call(&Action::Start(MINUTE)).await.unwrap();
    let (_, started) = bell.query(&()).await.unwrap();
    sleep(MINUTE * 3 / 2).await;
    let (answer, position) = bell.query_with_position(&()).await.unwrap();
    assert_eq!(answer, (1, started + MINUTE * 3 / 2));
    let before = reads(follower.group());
    assert_eq!(Feed::new(&bell, position).next().await.unwrap().command, Action::Ring(1));
    assert_eq!(reads(follower.group()) - before, 1);
}

/// The bell, next to a part that keeps the default timer.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Tower(Bell, crate::tally::Tally);

impl TypedStateMachine for Tower {
    type Command = Action;
    type Reply = ();
    type Query = ();
    type Answer = u32;

    fn apply(&mut self, action: Action) {
        self.0.apply(action);
    }

    fn query(&self, (): ()) -> u32 {
        self.0.rings
    }

    fn timer(&self) -> Option<(SystemTime, Action)> {
        self.0.timer().filter(|_| self.1.timer().is_none())
    }
}

#[tokio::test(start_paused = true)]
async fn the_timer_of_a_service_with_parts_runs() {
    let cluster = Cluster::start(Tower::default()).await;
    cluster.handle().call(&Action::Start(SECOND)).await.unwrap();
    sleep(SECOND * 5 / 2).await;
    assert_eq!(cluster.handle().query(&()).await, Ok(2));
}

/// A command adds a reminder that is due after some milliseconds, or delivers the first one.
struct Reminders;

impl SqlService for Reminders {
    type Command = Option<u64>;
    type Reply = ();
    type Rejection = ();
    type Query = ();
    /// The fencing tokens of the deliveries.
    type Answer = Vec<i64>;

    const MIGRATIONS: &[&str] =
        &["CREATE TABLE reminders (id INTEGER PRIMARY KEY, due INTEGER, token INTEGER)"];
    const FEED_BYTES: usize = 1 << 20;

    async fn apply(tx: &mut Transaction, delay: Option<u64>) -> Outcome<Self> {
        let statement = if let Some(delay) = delay {
            sqlx::query("INSERT INTO reminders (due) VALUES (?)").bind(millis() + delay.cast_signed())
        } else {
            service::changed("delivered");
            let deliver = "UPDATE reminders SET token = ? WHERE id = (SELECT id FROM reminders WHERE token IS NULL ORDER BY due, id)";
            sqlx::query(deliver).bind(service::fencing_token().cast_signed())
        };
        Ok(statement.execute(tx).await.map(drop)?)
    }

    async fn query(db: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<Vec<i64>> {
        let delivered = "SELECT token FROM reminders WHERE token AND due <= ? ORDER BY due, id";
        sqlx::query_scalar(delivered).bind(millis()).fetch_all(db).await
    }

    fn topic((): &()) -> Option<String> {
        Some("delivered".into())
    }

    async fn timer(db: impl sqlx::SqliteExecutor<'_>) -> sqlx::Result<Option<(SystemTime, Option<u64>)>> {
        let due: Option<u64> =
            sqlx::query_scalar("SELECT min(due) FROM reminders WHERE token IS NULL").fetch_one(db).await?;
        Ok(due.map(|due| (UNIX_EPOCH + Duration::from_millis(due), None)))
    }
}

fn millis() -> i64 {
    service::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64
}

#[tokio::test]
#[ignore = "slow"]
async fn a_sqlite_service_has_timers_watches_and_equal_tokens_through_a_crash() {
    let mut cluster = Cluster::<paxos_server::sql::SqlMachine<Reminders>>::start_sql().await;
    let reminders = cluster.handle();
    for delay in 0..20 {
        reminders.call(&Some(delay * 50)).await.unwrap().unwrap();
    }
    cluster.restart(cluster.leader().await).await;
    let tokens =
        timeout(MINUTE, reminders.wait_for(&(), |tokens| tokens.len() == 20)).await.unwrap().unwrap();
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later));
    for node in 1..=3 {
        assert_eq!(cluster.replica(node).handle().query_with_position(&()).await.unwrap().0, tokens);
    }
}

#[test]
#[ignore = "slow"]
fn a_sqlite_timer_runs_in_the_simulator() {
    let options =
        sim::Options { nodes: Some(3), groups: Some(1), clients: Some(2), ..sim::Options::default() };
    for seed in search::seeds(1..2) {
        let workload = SqlWorkload::<Reminders>::new(|random, _| Some(random.below(9_000)), |_| ());
        assert_eq!(sim::run(seed, &options, &workload).failure, None);
    }
}

/// Its timer returns as many bytes as the last command has said. `version_of` panics at the empty command.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Faulty(Option<usize>);

impl TypedStateMachine for Faulty {
    type Command = String;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn version_of(command: &String) -> u32 {
        assert!(!command.is_empty());
        1
    }

    fn apply(&mut self, bytes: String) {
        self.0 = bytes.parse().ok();
    }

    fn query(&self, (): ()) {}

    fn timer(&self) -> Option<(SystemTime, String)> {
        Some((SystemTime::UNIX_EPOCH, "x".repeat(self.0?)))
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_timer_whose_command_cannot_be_logged_raises_an_alarm_and_blocks_no_call() {
    let cluster = Cluster::start(Faulty::default()).await;
    assert!(matches!(cluster.handle().call(&String::new()).await, Err(service::Error::Rejected(_))));
    let too_large = paxos::node::Config::default().replica.max_command_bytes;
    for (bytes, why) in [(0, "panicked"), (too_large, "bytes")] {
        cluster.handle().call(&bytes.to_string()).await.unwrap();
        sleep(12 * SECOND).await;
        let leader = cluster.replica(cluster.leader().await);
        assert!(leader.timer_alarm().unwrap().contains(why));
        cluster.handle().call(&"none".into()).await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!(leader.timer_alarm(), None);
    }
}

//! Watches, and feeds that wait.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use futures_util::{FutureExt as _, future::join_all};
use paxos::{
    Group, Read,
    internal::service::endpoint,
    service::{Endpoint, Error, Handle, Watch},
};
use paxos_server::{Server, testing::Cluster};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    coordinator::{Command, Coordinator},
    embedding,
};

pub(crate) const MINUTE: Duration = Duration::from_mins(1);

/// Also returns a follower.
pub(crate) async fn start() -> (Cluster<Coordinator>, u64) {
    #[cfg(paxos_planted)]
    paxos::planted::plant_by_environment();
    let cluster = Cluster::start(Coordinator::default()).await;
    let follower = cluster.leader().await % 3 + 1;
    (cluster, follower)
}

pub(crate) async fn put(service: &Handle<Coordinator>, key: &str, value: u64) -> u64 {
    service
        .call(&Command::Put { key: key.into(), value: value.to_string(), lease: None })
        .await
        .unwrap()
        .unwrap()
}

/// The sum of the values.
async fn next(watch: &mut Watch<Coordinator>) -> Result<u64, Error> {
    let found = timeout(MINUTE, watch.next()).await.expect("an answer or an error")?;
    Ok(found.values().map(|entry| entry.value.parse::<u64>().unwrap()).sum())
}

fn wait_for_each(service: &Handle<Coordinator>, count: usize) -> JoinSet<Result<(), Error>> {
    let wait = |key| {
        service.wait_for(&format!("idle/{key}"), |found| !found.is_empty()).map(|found| found.map(drop))
    };
    (0..count).map(wait).collect()
}

/// The linearizable ones.
pub(crate) fn reads(group: &Group) -> u64 {
    group.metrics().read_index_duration.snapshot().count
}

#[tokio::test(start_paused = true)]
async fn a_slow_watch_skips_to_the_final_answer() {
    let service = start().await.0;
    let (service, mut watch) = (service.handle(), service.handle().watch(&"a/".into()));
    assert_eq!(next(&mut watch).await, Ok(0));
    for value in 1..=5 {
        put(&service, "a/b", value).await;
    }
    assert_eq!(next(&mut watch).await, Ok(5));
    put(&service, "other", 1).await;
    assert!(timeout(MINUTE, watch.next()).await.is_err(), "nothing has changed");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_learns_of_a_change_without_waiting_for_a_heartbeat() {
    let (cluster, follower) = start().await;
    let mut watch = cluster.replica(follower).handle().watch(&"key".into());
    let service = cluster.handle();
    let mut applied = cluster.replica(follower % 3 + 1).applied();
    put(&service, "key", 0).await;
    next(&mut watch).await.unwrap();
    for value in 1..=5 {
        assert!(timeout(MINUTE, watch.next()).await.is_err());
        applied.mark_unchanged();
        put(&service, "key", value).await;
        let acknowledged = Instant::now();
        assert_eq!(next(&mut watch).await, Ok(value));
        applied.changed().await.unwrap();
        assert_eq!(acknowledged.elapsed(), Duration::ZERO, "on the paused clock");
    }
}

#[tokio::test(start_paused = true)]
async fn idle_watches_cause_no_reads_and_let_the_group_quiesce() {
    let (cluster, follower) = start().await;
    let replica = cluster.replica(follower);
    let service = cluster.handle();
    let mut waiting = wait_for_each(&replica.handle(), 1_000);
    sleep(MINUTE).await;
    let before = reads(replica.group());
    for value in 0..3 {
        put(&service, "unrelated", value).await;
    }
    sleep(MINUTE).await;
    assert!(before > 0 && reads(replica.group()) == before);
    assert!(replica.group().status().await.replica.resting);
    put(&service, "idle/7", 1).await;
    assert_eq!(waiting.join_next().await.unwrap().unwrap(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_is_cut_off_is_told_and_then_catches_up_from_a_snapshot() {
    for is_leader in [false, true] {
        let (cluster, follower) = start().await;
        let node = if is_leader { cluster.leader().await } else { follower };
        let mut watch = cluster.replica(node).handle().watch(&"a/".into());
        assert_eq!(next(&mut watch).await, Ok(0));
        assert!(timeout(MINUTE, watch.next()).await.is_err());
        cluster.partition(node);
        assert!(matches!(next(&mut watch).await, Err(Error::Unavailable(_))));
        let service = cluster.replica(node % 3 + 1).handle();
        join_all((0..100).map(async |key| put(&service, &format!("a/{key}"), 1).await)).await;
        sleep(Duration::from_secs(1)).await;
        cluster.heal();
        assert_eq!(next(&mut watch).await, Ok(100));
        assert!(cluster.replica(node).group().metrics().snapshot_received_bytes.get() > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_watches_through_failovers_and_a_restart_of_all_nodes() {
    let (mut cluster, _) = start().await;
    let service = cluster.handle();
    let mut watch = cluster.handle().watch(&"key".into());
    assert_eq!(next(&mut watch).await, Ok(0));
    for value in 1..=6 {
        let nodes = if value % 3 == 0 { vec![1, 2, 3] } else { vec![cluster.leader().await] };
        let disturb = async {
            for node in nodes {
                cluster.restart(node).await;
            }
            put(&service, "key", value).await
        };
        assert_eq!(tokio::join!(next(&mut watch), disturb).0, Ok(value));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_watch_too_many_is_rejected_until_another_is_dropped() {
    let (cluster, node) = start().await;
    let service = cluster.replica(node).handle();
    let mut waiting = wait_for_each(&service, 100_001);
    let error = waiting.join_next().await.unwrap().unwrap();
    assert!(matches!(&error, Err(Error::Rejected(why)) if why.contains("100000 watches")), "{error:?}");
    waiting.shutdown().await;
    assert_eq!(service.watch(&"key".into()).next().await, Ok(BTreeMap::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_watches_leave_the_replica_to_other_requests() {
    static SLOW_QUERIES: AtomicU32 = AtomicU32::new(0);

    /// Returns the number of slow queries so far.
    #[derive(Clone, serde::Serialize, serde::Deserialize)]
    struct Reports;

    impl paxos::typed::TypedStateMachine for Reports {
        type Command = ();
        type Reply = ();
        type Query = Option<u32>;
        type Answer = u32;

        fn apply(&mut self, (): ()) {}

        fn query(&self, report: Option<u32>) -> u32 {
            std::thread::sleep(Duration::from_millis(report.map_or(0, |_| 25)));
            SLOW_QUERIES.fetch_add(report.is_some().into(), Relaxed)
        }

        fn may_block(&self) -> bool {
            true
        }
    }

    let directory = tempfile::tempdir().unwrap();
    let node = embedding::start(
        Server::in_memory("reports", Reports),
        embedding::alone(directory.path(), &embedding::address()),
    )
    .await;
    let reports = node.replica().handle();
    let mut watches: JoinSet<_> = (0..300).map(|report| reports.wait_for(&Some(report), |_| true)).collect();
    watches.join_next().await.unwrap().unwrap().unwrap();
    let before = SLOW_QUERIES.load(Relaxed);
    assert!(reports.query(&None).await.unwrap() - before < 100, "the read has waited for the watches");
    reports.call(&()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_cannot_wait_is_polled() {
    struct Plain(std::sync::Arc<dyn Endpoint>);

    #[async_trait::async_trait]
    impl Endpoint for Plain {
        async fn call(&self, command: bytes::Bytes) -> Result<bytes::Bytes, Error> {
            self.0.call(command).await
        }

        async fn query(&self, read: Read, query: bytes::Bytes) -> Result<bytes::Bytes, Error> {
            self.0.query(read, query).await
        }
    }

    let (cluster, _) = start().await;
    let service = Handle::new(Plain(endpoint(&cluster.handle())));
    let mut watch = service.watch(&"key".to_owned());
    assert_eq!(next(&mut watch).await, Ok(0));
    assert_eq!(tokio::join!(next(&mut watch), sleep(MINUTE / 2).then(|()| put(&service, "key", 1))).0, Ok(1));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_sharded_node_has_more_watches_than_requests_in_flight_and_ends_them_when_it_stops() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::in_memory("coordinator", Coordinator::default()).sharded(2);
    let node = embedding::start(server, embedding::alone(directory.path(), &embedding::address())).await;
    let service = node.replica().get("tenant").clone();
    let mut waiting = wait_for_each(&service, 2_000);
    join_all((1..2_000).map(async |key| put(&service, &format!("idle/{key}"), 1).await)).await;
    for _ in 1..2_000 {
        assert_eq!(timeout(MINUTE, waiting.join_next()).await.unwrap().unwrap().unwrap(), Ok(()));
    }
    let lease = service.call(&Command::Grant(Duration::from_millis(300))).await.unwrap().ok();
    let _ = service.call(&Command::Put { key: "lock".into(), value: String::new(), lease }).await.unwrap();
    timeout(MINUTE, service.wait_for(&"lock".into(), BTreeMap::is_empty)).await.unwrap().unwrap();
    assert!(matches!(service.watch(&"x".repeat(20_000)).next().await, Err(Error::Rejected(_))));
    node.shutdown().await;
    assert_eq!(
        waiting.join_all().await,
        [Err(Error::unavailable(paxos::service::UnavailableCause::Stopped, "this node is shutting down"))]
    );
}

#[tokio::test(start_paused = true)]
async fn a_watch_in_a_test_may_be_as_large_as_a_local_one() {
    let (cluster, _) = start().await;
    let key = "k".repeat(100_000);
    put(&cluster.handle(), &key, 1).await;
    assert_eq!(cluster.handle().watch(&key).next().await.unwrap().len(), 1);
}

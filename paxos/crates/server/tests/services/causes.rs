//! What a program, or an HTTP client, can tell from an error.

use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use axum::{http::header::RETRY_AFTER, response::IntoResponse};
use bytes::Bytes;
use paxos::{
    Chosen, MachineError, Persistent, Provenance, QueryError, Read, Reason, Slot, SnapshotSource,
    StateMachine,
    internal::Interpreter,
    node::Condition,
    service::{
        Endpoint, Error, Handle, IdempotencyKey, Machine,
        UnavailableCause::{self, *},
    },
    sessions::Sessions,
    typed::{Service, Typed, TypedStateMachine},
};
use paxos_server::{
    HttpError,
    kv::{self, Fault, KvService, Table, View},
    sql::{self, SqlService, sqlx},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};
use tokio::{task::JoinSet, time::sleep};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Ask {
    Nothing,
    Panic(String),
    Reject(String),
    Undecodable,
    Damaged,
    FullDisk,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Probe;

impl TypedStateMachine for Probe {
    type Command = String;
    type Reply = ();
    type Query = Ask;
    type Answer = ();

    fn apply(&mut self, _: String) {}

    fn query(&self, _: Ask) {}

    fn try_query(&self, ask: Ask) -> Result<(), QueryError> {
        match ask {
            Ask::Nothing => Ok(()),
            Ask::Panic(why) => panic!("{why}"),
            Ask::Reject(why) => Err(QueryError::new(why)),
            Ask::Undecodable => Err(QueryError::internal("a value is not a number")),
            Ask::Damaged => Err(QueryError::damaged("a bad page").context("in a wrapper")),
            Ask::FullDisk => Err(QueryError::unavailable("the disk is full")),
        }
    }
}

struct KvProbe;

impl KvService for KvProbe {
    type Command = String;
    type Reply = ();
    type Rejection = ();
    type Query = Ask;
    type Answer = ();

    fn apply(tx: &mut kv::Transaction, text: String) -> kv::Outcome<Self> {
        Ok(tx.put(Table::<String, String>::new("t"), &"key".into(), &text)?)
    }

    fn query(view: &View, ask: Ask) -> Result<(), Fault> {
        let key = match ask {
            Ask::Panic(why) => panic!("{why}"),
            Ask::Reject(why) => why.repeat(20_000),
            _ => "key".into(),
        };
        view.get(Table::<String, u64>::new("t"), &key).map(drop)
    }
}

struct SqlProbe;

impl SqlService for SqlProbe {
    type Command = String;
    type Reply = ();
    type Rejection = ();
    type Query = Ask;
    type Answer = ();

    const MIGRATIONS: &[&str] = &["CREATE TABLE t (value)"];

    async fn apply(tx: &mut sql::Transaction, text: String) -> sql::Outcome<Self> {
        sqlx::query("INSERT INTO t VALUES (?)").bind(text).execute(tx).await?;
        Ok(())
    }

    async fn query(database: &mut sqlx::SqliteConnection, ask: Ask) -> sqlx::Result<()> {
        let query = match ask {
            Ask::Panic(why) => panic!("{why}"),
            Ask::Reject(path) => sqlx::query_scalar("SELECT json_extract('{}', ?)").bind(path),
            _ => sqlx::query_scalar("SELECT value FROM t"),
        };
        query.fetch_one(database).await.map(|_: i64| ())
    }
}

/// The status, and the seconds in `Retry-After`.
fn over_http(error: Error) -> (u16, Option<u32>) {
    let response = HttpError::from(error).into_response();
    let seconds = response.headers().get(RETRY_AFTER).map(|value| value.to_str().unwrap().parse().unwrap());
    (response.status().as_u16(), seconds)
}

fn local_and_remote<S: Service>(cluster: &Cluster<S>) -> [Handle<S>; 2] {
    [cluster.replica(1).handle(), cluster.handle()]
}

fn conditions<S: Service>(cluster: &Cluster<S>) -> [Condition; 3] {
    [1, 2, 3].map(|node| cluster.replica(node).group().condition())
}

/// The causes of a call, a query and a watch that all fail.
async fn causes<S: Service<Command = String, Query = Ask>>(
    handle: &Handle<S>,
) -> [Option<UnavailableCause>; 3] {
    let mut watch = handle.watch(&Ask::Nothing);
    let (call, query, watched) =
        tokio::join!(handle.call(&String::new()), handle.query(&Ask::Nothing), watch.next());
    [call.err(), query.err(), watched.err()].map(|error| {
        let error = error.unwrap();
        error.unavailable_cause()
    })
}

async fn blames_the_service_or_the_client<S: Service<Command = String, Query = Ask, Answer = ()>>(
    cluster: Cluster<S>,
) {
    assert!(cluster.handle().call(&"text".into()).await.is_ok());
    for handle in local_and_remote(&cluster) {
        for (ask, status) in
            [(Ask::Panic("a bug".into()), 500), (Ask::Undecodable, 500), (Ask::Reject("?".into()), 400)]
        {
            for error in [handle.query(&ask).await.unwrap_err(), handle.watch(&ask).next().await.unwrap_err()]
            {
                assert!(matches!(error, Error::Rejected(_)), "{error:?}");
                assert_eq!(over_http(error), (status, None), "{ask:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_in_memory_gets_500_for_its_own_failure_and_400_for_a_bad_request() {
    blames_the_service_or_the_client(Cluster::start(Probe).await).await;
}

#[tokio::test]
async fn a_key_value_query_gets_500_for_its_own_failure_and_400_for_a_bad_request() {
    blames_the_service_or_the_client(
        Cluster::start_with(|directory| kv::open::<KvProbe>(directory, &kv::LEVELDB)).await,
    )
    .await;
}

#[tokio::test]
async fn a_sqlite_query_gets_500_for_its_own_failure_and_400_for_a_bad_request() {
    blames_the_service_or_the_client(Cluster::<sql::SqlMachine<SqlProbe>>::start_sql().await).await;
}

#[tokio::test(start_paused = true)]
async fn text_from_a_client_imitates_neither_a_kind_nor_a_cause() {
    let cluster = Cluster::start(Probe).await;
    for handle in local_and_remote(&cluster) {
        let Err(Error::Rejected(internal)) = handle.query(&Ask::Undecodable).await else { panic!() };
        let Err(Error::Unavailable(damaged)) = handle.query(&Ask::Damaged).await else { panic!() };
        let Err(Error::Unavailable(full)) = handle.query(&Ask::FullDisk).await else { panic!() };
        // Release 0.2.6 wrote kinds and causes into the text like this.
        let suffixes = ["internal", "withheld", "none"].map(|code| format!("why [paxos:{code}]"));
        let markers = ["d", "u", "o", "i"].map(|kind| format!("why[#{:032x}{kind}]", 7));
        for text in [internal, damaged, full].map(String::from).into_iter().chain(suffixes).chain(markers) {
            let error = handle.query(&Ask::Reject(text.clone())).await.unwrap_err();
            assert!(error.to_string().ends_with(&text), "{error}");
            assert_eq!(over_http(error), (400, None), "{text}");
            assert_eq!(over_http(handle.query(&Ask::Panic(text)).await.unwrap_err()), (500, None));
        }
    }
    assert_eq!(conditions(&cluster), [Condition::Serving; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_query_that_hits_damage_or_a_full_disk_says_so() {
    let cluster = Cluster::start(Probe).await;
    for handle in local_and_remote(&cluster) {
        for (ask, cause) in [(Ask::Damaged, Withheld), (Ask::FullDisk, Waiting)] {
            let error = handle.query(&ask).await.unwrap_err();
            assert_eq!(error.unavailable_cause(), Some(cause), "{error}");
        }
    }
}

#[derive(Default)]
struct Script {
    health: Option<MachineError>,
    /// The error of the first replica that applies a command.
    apply: Option<MachineError>,
    /// The error of the next restore.
    restore: Option<MachineError>,
    restores: usize,
    has_other_interpreter: bool,
}

struct Scripted(Typed<Probe>, Arc<Mutex<Script>>);

impl Service for Scripted {
    type Command = String;
    type Reply = ();
    type Query = Ask;
    type Answer = ();
}

impl StateMachine for Scripted {
    fn applied(&self) -> Slot {
        self.0.applied()
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let error = self.1.lock().unwrap().apply.take_if(|_| !chosen.commands.is_empty());
        error.map_or_else(|| self.0.apply(chosen, replies), Err)
    }

    fn query(&self, query: Bytes) -> Bytes {
        self.0.query(query)
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.0.snapshot()
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let mut script = self.1.lock().unwrap();
        script.restores += 1;
        script.restore.take().map_or_else(|| self.0.restore(upto, from), Err)
    }

    fn health(&self) -> Result<(), MachineError> {
        self.1.lock().unwrap().health.clone().map_or(Ok(()), |error| Err(error.context("a wrapper")))
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        Some(self)
    }
}

/// Its database is empty, so a checkpoint holds the whole state.
impl Persistent for Scripted {
    fn provenance(&mut self) -> Option<Provenance> {
        None
    }

    fn set_provenance(&mut self, _: Provenance) -> Result<(), MachineError> {
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.0.snapshot()
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        self.0.restore(upto, from)
    }

    fn interpreter(&mut self) -> Option<Interpreter> {
        let mut interpreter = Interpreter::new("another interpreter", 2, 0);
        interpreter.declare(1);
        interpreter.check(Slot::ZERO);
        self.1.lock().unwrap().has_other_interpreter.then_some(interpreter)
    }
}

async fn scripted() -> (Cluster<Scripted>, Arc<Mutex<Script>>) {
    let script = Arc::<Mutex<Script>>::default();
    let shared = script.clone();
    let open = move |_: &_| Ok(Machine::from(Sessions::new(Scripted(Typed::new(Probe), shared.clone()))));
    (Cluster::start_with(open).await, script)
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_waits_says_so_through_any_wrapper() {
    let (cluster, script) = scripted().await;
    script.lock().unwrap().health = Some(MachineError::unavailable("the disk is full"));
    sleep(SECOND).await;
    let group = cluster.replica(1).group().clone();
    assert_eq!(group.condition(), Condition::Waiting);
    for handle in local_and_remote(&cluster) {
        assert_eq!(causes(&handle).await, [Some(Waiting); 3]);
    }
    *script.lock().unwrap() = Script::default();
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_withholds_its_state_says_so() {
    let (mut cluster, script) = scripted().await;
    // It can neither be repaired, nor learn that no peer has a better state.
    cluster.kill(2).await;
    cluster.kill(3).await;
    script.lock().unwrap().health = Some(MachineError::damaged("a bad page"));
    let replica = cluster.replica(1);
    let _ = replica.handle().query(&Ask::Nothing).await;
    assert_eq!(replica.group().condition(), Condition::Withheld);
    for handle in local_and_remote(&cluster) {
        assert_eq!(handle.query(&Ask::Nothing).await.unwrap_err().unavailable_cause(), Some(Withheld));
    }
    *script.lock().unwrap() = Script::default();
}

#[tokio::test(start_paused = true)]
async fn a_replica_on_standby_says_so() {
    let (mut cluster, script) = scripted().await;
    script.lock().unwrap().has_other_interpreter = true;
    for node in 1..=3 {
        cluster.restart(node).await;
    }
    sleep(30 * SECOND).await;
    for handle in local_and_remote(&cluster) {
        assert_eq!(causes(&handle).await, [Some(Standby); 3]);
    }
    *script.lock().unwrap() = Script::default();
}

fn kinds() -> [MachineError; 3] {
    [MachineError::damaged("a"), MachineError::unavailable("b"), MachineError::outdated("c")]
}

/// What a wrapper returns that passes on only the text.
fn text_of(error: &MachineError) -> MachineError {
    MachineError::new(error.to_string())
}

async fn lose_the_kind_in_apply(wait: Duration) {
    for error in kinds() {
        let (cluster, script) = scripted().await;
        script.lock().unwrap().apply = Some(text_of(&error));
        let result = cluster.handle().call(&String::new()).await;
        assert!(matches!(result, Ok(()) | Err(Error::Unknown)), "the command was chosen: {result:?}");
        sleep(wait).await;
        let groups = [1, 2, 3].map(|node| cluster.replica(node).group().clone());
        let (halted, others): (Vec<_>, Vec<_>) =
            groups.iter().partition(|group| matches!(group.condition(), Condition::Halted { .. }));
        assert_eq!((halted.len(), script.lock().unwrap().restores), (1, 0), "{error}");
        let poison = halted[0].poison().borrow().clone().unwrap();
        assert!(others[0].skip(&poison.suspects[0], false).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_kind_in_apply_halts_one_replica_and_permits_neither_a_repair_nor_a_skip() {
    lose_the_kind_in_apply(5 * SECOND).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_lost_kind_in_apply_permits_no_late_repair_or_skip() {
    lose_the_kind_in_apply(60 * SECOND).await;
}

async fn fail_the_restore_of_a_repair(wait: Duration) {
    let full = MachineError::unavailable("the disk is full");
    for (error, restores, serving) in [(text_of(&full), 1, 2), (full.context("a wrapper"), 2, 3)] {
        let (cluster, script) = scripted().await;
        let damage = MachineError::damaged("a bad page").context("a wrapper");
        *script.lock().unwrap() = Script { apply: Some(damage), restore: Some(error), ..Script::default() };
        let _ = cluster.handle().call(&String::new()).await;
        sleep(wait).await;
        let found = conditions(&cluster);
        assert_eq!(found.iter().filter(|it| **it == Condition::Serving).count(), serving, "{found:?}");
        assert_eq!(script.lock().unwrap().restores, restores);
    }
}

#[tokio::test(start_paused = true)]
async fn a_repair_repeats_a_restore_only_if_its_error_has_kept_its_kind() {
    fail_the_restore_of_a_repair(15 * SECOND).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_repair_repeats_no_restore_after_the_longest_backoff() {
    fail_the_restore_of_a_repair(120 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn an_error_that_only_quotes_another_kind_halts_the_replica() {
    for quoted in kinds() {
        let (cluster, script) = scripted().await;
        script.lock().unwrap().health = Some(text_of(&quoted));
        sleep(SECOND).await;
        let replica = cluster.replica(1);
        assert_eq!(replica.group().condition(), Condition::Halted { awaits_operator: false });
        assert_eq!(causes(&replica.handle()).await, [Some(Stopped); 3]);
        *script.lock().unwrap() = Script::default();
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_majority_differs_from_a_lagging_replica_and_from_an_unreachable_service() {
    let mut cluster = Cluster::start(Probe).await;
    let handles = local_and_remote(&cluster);
    for handle in &handles {
        let late = handle.query_with(Read::Stale { at_least: Slot(1 << 40) }, &Ask::Nothing).await;
        assert_eq!(late.unwrap_err().unavailable_cause(), Some(TimedOut));
    }
    cluster.kill(2).await;
    cluster.kill(3).await;
    sleep(10 * SECOND).await;
    for handle in &handles {
        assert_eq!(causes(handle).await, [Some(NoLeader); 3]);
    }
    cluster.kill(1).await;
    sleep(10 * SECOND).await;
    assert_eq!(causes(&handles[1]).await, [Some(Unreachable); 3]);
}

#[tokio::test(start_paused = true)]
async fn calls_that_wait_out_a_lost_majority_do_not_blame_overload() {
    for is_remote in [false, true] {
        let cluster = Cluster::start(Probe).await;
        let leader = cluster.leader().await;
        let handle = if is_remote { cluster.handle() } else { cluster.replica(leader).handle() };
        handle.call(&String::new()).await.unwrap();
        (1..=3).for_each(|node| cluster.partition(node));
        let mut calls = JoinSet::new();
        for _ in 0..120 {
            calls.spawn(handle.call(&"x".repeat(1_000)));
            sleep(SECOND / 10).await;
        }
        cluster.heal();
        let causes: Vec<_> =
            calls.join_all().await.into_iter().filter_map(|it| it.err()?.unavailable_cause()).collect();
        assert!(!causes.is_empty() && causes.iter().all(|cause| *cause == NoLeader), "{causes:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_full_queue_is_overload_only_while_there_is_a_leader() {
    let cluster = Cluster::start(Probe).await;
    let handle = cluster.replica(1).handle();
    handle.query(&Ask::Nothing).await.unwrap();
    for expected in [Overloaded, NoLeader] {
        let queries: JoinSet<_> =
            (0..20_000).map(|_| handle.query(&Ask::Reject("x".repeat(4_000)))).collect();
        let causes: Vec<_> =
            queries.join_all().await.into_iter().filter_map(|it| it.err()?.unavailable_cause()).collect();
        assert!(!causes.is_empty() && causes.iter().all(|cause| *cause == expected), "{:?}", causes.first());
        cluster.partition(1);
        sleep(10 * SECOND).await;
    }
}

/// Replies as a group does whose table of idempotency keys is full.
struct FullTable;

#[async_trait]
impl Endpoint for FullTable {
    async fn call(&self, _: Bytes) -> Result<Bytes, Error> {
        Ok(Bytes::from_static(&[0xff, 1]))
    }

    async fn query(&self, _: Read, _: Bytes) -> Result<Bytes, Error> {
        Err(Error::Unavailable("the error of a program that gives no cause".into()))
    }
}

#[tokio::test]
async fn a_full_table_of_keys_has_its_own_cause_and_a_plain_string_has_none() {
    let handle = Handle::<Probe>::new(FullTable);
    let refused = handle.call_with_key(IdempotencyKey::new("key").unwrap(), &String::new()).await;
    assert_eq!(refused.unwrap_err().unavailable_cause(), Some(TooManyKeys));
    assert_eq!(handle.query(&Ask::Nothing).await.unwrap_err().unavailable_cause(), Some(Other));
    assert_eq!(Error::Unknown.unavailable_cause(), None);
}

/// Fails every request, and counts them.
struct Failing(Error, Arc<AtomicUsize>);

#[async_trait]
impl Endpoint for Failing {
    async fn call(&self, _: Bytes) -> Result<Bytes, Error> {
        self.1.fetch_add(1, Relaxed);
        Err(self.0.clone())
    }

    async fn query(&self, _: Read, query: Bytes) -> Result<Bytes, Error> {
        self.call(query).await
    }
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_passes_on_only_text_causes_no_retry_and_invites_none() {
    let overloaded = Error::unavailable(Overloaded, "why [paxos:overloaded]").to_string();
    let reused = "its idempotency key has been used for another command";
    for (sent, status) in [
        (Error::Unavailable(overloaded.into()), 503),
        (Error::Rejected("why [paxos:internal]".into()), 400),
        (Error::Rejected(reused.into()), 400),
        (Error::Rejected(Error::unavailable(NoLeader, "why").to_string().into()), 400),
        (Error::Unknown, 504),
    ] {
        let requests = Arc::<AtomicUsize>::default();
        let handle = Handle::<Probe>::new(Failing(sent.clone(), requests.clone()));
        assert_eq!(causes(&handle).await, [(status == 503).then_some(Other); 3]);
        assert_eq!(requests.load(Relaxed), 3);
        let error =
            handle.call_with_key(IdempotencyKey::new("key").unwrap(), &String::new()).await.unwrap_err();
        assert_eq!((&error, requests.load(Relaxed)), (&sent, 4));
        assert!(!error.is_internal() && !error.is_key_reused());
        assert_eq!(over_http(error), (status, None));
    }
}

#[tokio::test(start_paused = true)]
async fn a_reason_keeps_its_cause_through_its_code_and_through_context() {
    let cluster = Cluster::start(Probe).await;
    let handle = cluster.handle();
    let resend = |why: Reason| Reason::from_code(why.code(), why.to_string()).context("a proxy");
    let Err(Error::Unavailable(full)) = handle.query(&Ask::FullDisk).await else { panic!() };
    assert_eq!(Error::Unavailable(resend(full)).unavailable_cause(), Some(Waiting));
    let Err(Error::Rejected(internal)) = handle.query(&Ask::Undecodable).await else { panic!() };
    assert!(Error::Rejected(resend(internal)).is_internal());
    let key = IdempotencyKey::new("key").unwrap();
    handle.call_with_key(key.clone(), &"a".into()).await.unwrap();
    let Err(Error::Rejected(reused)) = handle.call_with_key(key, &"b".into()).await else { panic!() };
    assert!(Error::Rejected(resend(reused)).is_key_reused());
}

#[test]
fn a_503_has_retry_after_only_if_waiting_helps() {
    let waits = [
        (Overloaded, 1),
        (ReadersBusy, 1),
        (TimedOut, 1),
        (NoLeader, 2),
        (Unreachable, 2),
        (TooManyKeys, 60),
    ];
    let others = [Withheld, Standby, Waiting, Paused, Stopped, Removed, Other].map(|cause| (cause, None));
    for (cause, seconds) in waits.map(|(cause, seconds)| (cause, Some(seconds))).into_iter().chain(others) {
        let error = Error::unavailable(cause, "why");
        assert_eq!(error.unavailable_cause(), Some(cause));
        assert_eq!(HttpError::from(error.clone()).to_string(), "the service is unavailable: why");
        assert_eq!(over_http(error), (503, seconds));
    }
}

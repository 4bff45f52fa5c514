//! Code that is right on one machine fails its author's first test.

use std::{
    cell::Cell,
    cmp::Ordering,
    collections::{BTreeMap, BinaryHeap, HashMap, HashSet, VecDeque},
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, UNIX_EPOCH},
};

use futures_util::future::join_all;
use paxos::{service, typed::TypedStateMachine};
use paxos_server::testing::Cluster;
use serde::{Deserialize, Serialize};

static NEXT_ID: AtomicU64 = AtomicU64::new(0);
/// Stands for a setting that an operator changes while the service runs.
static LIMIT: AtomicU64 = AtomicU64::new(1);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Jobs {
    running: HashMap<u64, String>,
    waiting: BinaryHeap<Tie>,
    queue: VecDeque<u64>,
    notes: BTreeMap<String, String>,
    reads: Cell<u64>,
    #[serde(skip)]
    commands: u64,
}

/// All have the same priority.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Tie(u64);

impl Ord for Tie {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl PartialOrd for Tie {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl TypedStateMachine for Jobs {
    type Command = String;
    type Reply = HashSet<u64>;
    type Query = u64;
    type Answer = ();

    fn apply(&mut self, command: String) -> HashSet<u64> {
        self.running.extend((0..40).map(|job| (job, "worker".into())));
        self.waiting = self.running.keys().copied().map(Tie).collect();
        self.commands += 1;
        let clock = UNIX_EPOCH.elapsed().unwrap();
        match &*command {
            "hash order" => self.queue.extend(self.running.keys()),
            "evict any" => self.running = self.running.drain().skip(20).collect(),
            "heap ties" => self.queue.extend((0..10).map(|_| self.waiting.pop().unwrap().0)),
            "debug text" => _ = self.notes.insert("dump".into(), format!("{:?}", self.running)),
            "nanoseconds" => self.queue.push_back(clock.as_nanos() as u64),
            "seconds" => self.queue.push_back(clock.as_secs() + 3_600),
            "random" => self.queue.push_back(RandomState::new().hash_one(0)),
            "static" => self.queue.push_back(NEXT_ID.fetch_add(1, Relaxed)),
            "setting" => self.queue.push_back(LIMIT.load(Relaxed)),
            "thread" => _ = self.notes.insert("owner".into(), format!("{:?}", thread::current().id())),
            "skipped field" => self.queue.push_back(self.commands),
            "skipped reply" => return [self.commands].into(),
            "grow" => self.queue.extend(0..150_000),
            _ => _ = self.notes.insert("seed".into(), format!("x{:x?}", service::seed())),
        }
        self.running.keys().copied().collect()
    }

    fn query(&self, count: u64) {
        self.reads.update(|reads| reads + count);
    }
}

/// The message with which a test fails.
fn failure(test: impl AsyncFnOnce(&mut Cluster<Jobs>) + Send + 'static) -> Option<String> {
    let run = || {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async { test(&mut Cluster::start(Jobs::default()).await).await });
    };
    thread::spawn(run).join().err().map(|panic| *panic.downcast().unwrap())
}

async fn call(cluster: &Cluster<Jobs>, command: &str) {
    cluster.handle().call(&command.into()).await.unwrap();
}

fn assert_names(message: &str, command: &str, place: &str) {
    let parts = ["after this command", &format!("{command:?}"), place, "usual causes"];
    assert!(parts.iter().all(|part| message.contains(part)), "{command}: {message}");
}

#[test]
fn each_mistake_fails_a_plain_test_with_its_command_and_its_place() {
    for (mistake, place) in [
        ("hash order", "state.queue["),
        ("evict any", "state.running["),
        ("heap ties", "state.queue["),
        ("debug text", "state.notes[\"dump\"]"),
        ("nanoseconds", "state.queue[0]"),
        ("seconds", "state.queue[0]"),
        ("random", "state.queue[0]"),
        ("static", "state.queue[0]"),
        ("setting", "state.queue[0]"),
        ("thread", "state.notes[\"owner\"]"),
        ("skipped field", "state.queue[0] is\n    2 on node"),
        ("skipped reply", "the reply is"),
    ] {
        let message = failure(async move |cluster| {
            call(cluster, "right").await;
            call(cluster, mistake).await;
            LIMIT.fetch_add(1, Relaxed);
        });
        assert_names(&message.expect(mistake), mistake, place);
    }
}

#[test]
fn a_query_that_changes_the_state_fails_the_test() {
    let message = failure(async |cluster| cluster.handle().query(&1).await.unwrap()).unwrap();
    assert!(message.contains("state.reads") && message.contains("after a query"), "{message}");
}

#[derive(Clone, Default, Deserialize)]
#[serde(from = "u64")]
struct SharedCount(Arc<AtomicU64>);

impl From<u64> for SharedCount {
    fn from(count: u64) -> Self {
        Self(Arc::new(count.into()))
    }
}

impl Serialize for SharedCount {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.load(Relaxed).serialize(to)
    }
}

impl TypedStateMachine for SharedCount {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {
        self.0.fetch_add(1, Relaxed);
    }

    fn query(&self, (): ()) {}
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "changes an earlier clone")]
async fn a_state_that_shares_data_with_its_clones_fails_the_test() {
    let cluster = Cluster::start_with(|_| Ok(service::Machine::new(SharedCount::default()))).await;
    cluster.handle().call(&()).await.unwrap();
}

/// Like a `Slab`, it reuses the key that was freed last, but forgets that order in a snapshot.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Seats {
    taken: [bool; 3],
    #[serde(skip)]
    freed: Vec<usize>,
}

#[derive(Serialize, Deserialize)]
enum Seating {
    Take,
    Free(usize),
    Wait,
}

impl TypedStateMachine for Seats {
    type Command = Seating;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Seating) {
        match command {
            Seating::Take => {
                let seat = self.freed.pop().or_else(|| self.taken.iter().position(|is_taken| !is_taken));
                self.taken[seat.unwrap()] = true;
            }
            Seating::Free(seat) => {
                self.taken[seat] = false;
                self.freed.push(seat);
            }
            Seating::Wait => {}
        }
    }

    fn query(&self, (): ()) {}
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "a later replay that went through snapshots")]
async fn a_state_that_behaves_differently_after_a_round_trip_at_one_late_point_fails_the_test() {
    use Seating::{Free, Take, Wait};

    let cluster = Cluster::start(Seats::default()).await;
    let handle = cluster.handle();
    for command in (0..70).map(|_| Wait).chain([Take, Take, Free(0), Free(1), Take]) {
        handle.call(&command).await.unwrap();
    }
}

#[test]
fn the_wrong_command_is_found_among_concurrent_ones() {
    let message = failure(async |cluster| {
        let handle = cluster.handle();
        let commands: Vec<_> =
            (0..20).map(|index| if index == 13 { "random" } else { "right" }.to_owned()).collect();
        join_all(commands.iter().map(|command| handle.call(command))).await;
    });
    assert_names(&message.unwrap(), "random", "state.queue[0]");
}

#[test]
#[ignore = "slow"]
fn a_state_that_is_too_large_for_each_command_is_compared_at_the_end() {
    let message = failure(async |cluster| {
        for command in ["grow", "right", "random", "right"] {
            call(cluster, command).await;
        }
    });
    assert_names(&message.unwrap(), "random", "state.queue[150000]");
}

#[test]
fn hashed_collections_raise_no_alarm_through_restarts_and_snapshots() {
    let message = failure(async |cluster| {
        cluster.kill(1).await;
        for _ in 0..30 {
            call(cluster, "right").await;
        }
        cluster.restart(1).await;
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert_eq!(cluster.replica(1).group().digest_comparison().borrow().as_ref().unwrap().equal.len(), 2);
    });
    assert_eq!(message, None);
}

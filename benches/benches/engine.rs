//! The cost of replication in this engine compared with others, with the log in memory.
//!
//! The protocol alone is compared with OmniPaxos: three replicas of one group on one thread, with batches of
//! 1, 64 and 1,000 commands of 16 bytes. Complete nodes are compared with openraft: three nodes and their callers
//! on two threads. The last part measures the longest call while a large state is overwritten and saved.

#![allow(missing_docs, reason = "criterion's macros make public items")]

use std::{
    cell::LazyCell,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use criterion::{Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use immutable_chunkmap::map::MapS;
use paxos::{Group, GroupId, core::Config, service::Handle, typed::TypedStateMachine};
use paxos_benches::internal::{Counter, Lockstep, Register, Service, Shape, Sum, load, omnipaxos, openraft};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::runtime::{Builder, Runtime};

const KEYS: u64 = 2_000_000;

fn protocols(criterion: &mut Criterion) {
    let command = Bytes::from_static(b"sixteen byte cmd");
    for window in [1_usize, 64, 1_000] {
        let mut group = criterion.benchmark_group(format!("engine: protocol, window {window}"));
        group
            .sample_size(20)
            .warm_up_time(Duration::from_millis(500))
            .measurement_time(Duration::from_secs(2));
        group.throughput(Throughput::Elements(window as u64));
        let mut ours = Lockstep::new(3, &Config::default());
        let leader = ours.leader().expect("a cluster begins with a leader");
        let mut theirs = omnipaxos::Lockstep::new(window);
        ours.propose(leader, window, &command);
        ours.settle();
        theirs.propose(window, &command);
        theirs.settle();
        assert_eq!((ours.answered, theirs.answered), (window as u64, window as u64), "both commit");
        group.bench_function("paxos", |bencher| {
            bencher.iter(|| {
                ours.propose(leader, window, &command);
                ours.settle();
            });
        });
        group.bench_function("OmniPaxos", |bencher| {
            bencher.iter(|| {
                theirs.propose(window, &command);
                theirs.settle();
            });
        });
        group.finish();
    }
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}

/// Times a number of callers that each send a number of requests.
type Subject<'a> = Box<dyn Fn(u64, u64) -> Duration + 'a>;

fn subject<T: Clone + Send + 'static, F, R, E>(
    runtime: &Runtime,
    target: T,
    request: fn(&T) -> F,
) -> Subject<'_>
where
    F: Future<Output = Result<R, E>> + Send + 'static,
{
    Box::new(move |callers, requests| {
        load(runtime, callers, || {
            let target = target.clone();
            async move {
                for _ in 0..requests {
                    assert!(request(&target).await.is_ok());
                }
            }
        })
    })
}

/// A second group on the same nodes, without types or sessions.
async fn untyped_leader(service: &Service<Sum>) -> Group {
    let mut groups = Vec::new();
    for node in &service.nodes {
        groups.push(
            node.add_group(GroupId(2), service.members.clone(), Counter::default())
                .await
                .expect("a new group"),
        );
    }
    groups[0].read_barrier().await.expect("a leader is elected");
    groups.into_iter().find(Group::is_leader).expect("it stays the leader")
}

fn nodes(criterion: &mut Criterion) {
    let runtime = runtime();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let [memory, durable] =
        [None, Some(directory.path())].map(|it| runtime.block_on(Service::<Sum>::start(it)));
    let theirs = openraft::Cluster::start();
    let apart = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let call = |callers, handle| subject(callers, handle, |counter: &Handle<Sum>| counter.call(&1));
    let propose =
        |service| subject(&runtime, runtime.block_on(untyped_leader(service)), |it| it.propose(Bytes::new()));
    let subjects: [(&str, Subject<'_>); _] = [
        ("openraft", Box::new(|callers, requests| theirs.write_empty(callers, requests))),
        (
            "openraft, callers apart",
            Box::new(|callers, requests| theirs.write_from(&apart, callers, requests)),
        ),
        ("Group::propose", propose(&memory)),
        ("Handle::call", call(&runtime, memory.leader.handle())),
        ("Handle::call, callers apart", call(&apart, memory.leader.handle())),
        ("Handle::query", subject(&runtime, memory.leader.handle(), |counter| counter.query(&()))),
        ("Group::propose, WAL and TCP", propose(&durable)),
        ("Handle::call, WAL and TCP", call(&runtime, durable.leader.handle())),
        ("Handle::call, WAL and TCP, remote", call(&runtime, runtime.block_on(durable.connect()))),
    ];
    for (callers, requests) in [(1, 1_000), (64, 500), (1_024, 100)] {
        measure(criterion, &format!("nodes, {callers} callers"), &subjects, callers, requests);
    }
}

fn shapes(criterion: &mut Criterion) {
    let runtime = &runtime();
    let service = runtime.block_on(Service::<Register>::start(None));
    let handle = &service.leader.handle();
    let call = |(name, shape)| {
        (name, subject(runtime, (handle.clone(), shape), |(handle, shape)| handle.call(shape)))
    };
    let query = |(name, shape)| -> (_, Subject<'_>) {
        let run = subject(runtime, handle.clone(), |handle| handle.query(&()));
        let prepared = move |callers, requests| {
            runtime.block_on(handle.call(&shape)).expect("the call is answered");
            run(callers, requests)
        };
        (name, Box::new(prepared))
    };
    for (kibibytes, requests) in [(1, 100), (64, 5)] {
        let length = kibibytes << 10;
        let sized = [
            ("String", Shape::text(length)),
            ("Vec<u8>", Shape::numbers(length)),
            ("Bytes", Shape::bytes(length)),
        ];
        let all = sized.into_iter().chain((kibibytes == 1).then(|| ("order", Shape::order())));
        for (operation, subjects) in
            [("call", all.clone().map(call).collect::<Vec<_>>()), ("query", all.map(query).collect())]
        {
            measure(criterion, &format!("shapes, {operation}, {kibibytes} KiB"), &subjects, 64, requests);
        }
    }
}

fn measure(
    criterion: &mut Criterion,
    title: &str,
    subjects: &[(&str, Subject<'_>)],
    callers: u64,
    requests: u64,
) {
    let mut group = criterion.benchmark_group(format!("engine: {title}"));
    group.sample_size(10).warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(1));
    group.sampling_mode(SamplingMode::Flat).throughput(Throughput::Elements(callers));
    let ratios = LazyCell::new(|| compare(subjects, callers, requests));
    for (name, run) in subjects {
        group.bench_function(*name, |bencher| {
            LazyCell::force(&ratios);
            bencher.iter_custom(|requests| run(callers, requests));
        });
    }
    group.finish();
}

/// Prints the median rate of each subject and its median ratio to the first, from alternating rounds. The first may be
/// followed by variants of it, and then the fastest of them counts.
fn compare(subjects: &[(&str, Subject<'_>)], callers: u64, requests: u64) {
    let rate =
        |(_, run): &(_, Subject<'_>)| (callers * requests) as f64 / run(callers, requests).as_secs_f64();
    let rounds: [Vec<f64>; 9] = std::array::from_fn(|_| subjects.iter().map(rate).collect());
    let median = |of: &dyn Fn(&Vec<f64>) -> f64| {
        let mut all = rounds.each_ref().map(of);
        all.sort_by(f64::total_cmp);
        all[all.len() / 2]
    };
    let variants = (0..subjects.len()).take_while(|index| subjects[*index].0.starts_with(subjects[0].0));
    let best = variants.max_by_key(|index| median(&|round| round[*index]) as u64).unwrap_or(0);
    println!();
    for (index, (name, _)) in subjects.iter().enumerate() {
        let rate = median(&|round| round[index]);
        let ratio = median(&|round| round[index] / round[best]);
        println!("{callers:>5} callers  {name:<34} {rate:>9.0} per second  {ratio:>5.2}x");
    }
}

trait Map: Clone + Default + Serialize + DeserializeOwned + Send + 'static {
    fn set(&mut self, key: String, value: String);
}

impl Map for BTreeMap<String, String> {
    fn set(&mut self, key: String, value: String) {
        self.insert(key, value);
    }
}

impl Map for MapS<String, String> {
    fn set(&mut self, key: String, value: String) {
        self.insert_cow(key, value);
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Store<M>(M);

impl<M: Map> TypedStateMachine for Store<M> {
    type Command = Vec<(String, String)>;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, pairs: Self::Command) {
        pairs.into_iter().for_each(|(key, value)| self.0.set(key, value));
    }

    fn query(&self, (): ()) {}
}

/// The longest call while the leader saves a snapshot of [`KEYS`] keys.
fn longest_call<M: Map>(criterion: &mut Criterion, name: &str) {
    let runtime = runtime();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let set = |service: &Service<Store<M>>, keys: std::ops::Range<u64>| {
        let pairs = keys.map(|key| (format!("key:{key:012}"), format!("{key:0100}"))).collect();
        let began = Instant::now();
        runtime.block_on(service.leader.handle().call(&pairs)).expect("the call is answered");
        began.elapsed()
    };
    let service = LazyCell::new(|| {
        let service = runtime.block_on(Service::start(Some(directory.path())));
        (0..KEYS).step_by(1_000).for_each(|first| _ = set(&service, first..first + 1_000));
        service
    });
    let during_snapshot = |_| {
        let group = service.leader.group().clone();
        let mut longest = Duration::ZERO;
        let saving = runtime.spawn(async move { group.save_snapshot().await });
        while !saving.is_finished() {
            let first = fastrand::u64(..KEYS - 100);
            longest = longest.max(set(&service, first..first + 100));
        }
        assert!(matches!(runtime.block_on(saving), Ok(Ok(_))));
        longest
    };
    let mut group = criterion.benchmark_group("engine: longest call with a large state");
    group.sample_size(10).sampling_mode(SamplingMode::Flat).warm_up_time(Duration::from_millis(1));
    group.bench_function(name, |bencher| bencher.iter_custom(|count| (0..count).map(during_snapshot).sum()));
}

fn large_state(criterion: &mut Criterion) {
    longest_call::<MapS<_, _>>(criterion, "persistent map");
    longest_call::<BTreeMap<_, _>>(criterion, "BTreeMap");
}

criterion_group!(benches, protocols, nodes, shapes, large_state);
criterion_main!(benches);

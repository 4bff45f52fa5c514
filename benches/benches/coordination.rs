//! Watches and timers of the example `coordinator`: three nodes with the WAL and TCP, and their callers, on two threads.

#[path = "../../paxos/crates/server/examples/coordinator/state.rs"]
mod coordinator;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use paxos::service::Handle;
use paxos_benches::internal::Service;
use rustix::time::{ClockId, clock_gettime};
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

use self::coordinator::{Command, Coordinator};

const WATCHES: usize = 10_000;
const LEASES: usize = 100_000;

async fn call(service: &Handle<Coordinator>, command: Command) -> u64 {
    service.call(&command).await.expect("the call is answered").expect("the command is valid")
}

fn put(key: String, lease: Option<u64>) -> Command {
    Command::Put { key, value: "value".into(), lease }
}

/// From an acknowledged write until each node and a remote client have seen it.
async fn latency(service: &Service<Coordinator>) {
    let (sender, mut seen) = mpsc::unbounded_channel();
    let mut watchers = JoinSet::new();
    for handle in
        service.replicas.iter().map(paxos::service::Replica::handle).chain([service.connect().await])
    {
        let mut watch = handle.watch(&"watched".into());
        let sender = sender.clone();
        watch.next().await.expect("the first answer");
        watchers
            .spawn(async move { while watch.next().await.is_ok() && sender.send(Instant::now()).is_ok() {} });
    }
    let mut delays = Vec::new();
    for _ in 0..2_000 {
        sleep(Duration::from_millis(2)).await;
        call(&service.leader.handle(), put("watched".into(), None)).await;
        let acknowledged = Instant::now();
        let mut longest = Duration::ZERO;
        for _ in 0..watchers.len() {
            longest =
                longest.max(seen.recv().await.expect("a sender").saturating_duration_since(acknowledged));
        }
        delays.push(longest);
    }
    delays.sort();
    println!("from a write to its last watcher: median {:.2?}, p99 {:.2?}", delays[1_000], delays[1_980]);
}

/// The CPU time of the process for a fixed number of writes per caller.
async fn cost(service: &Service<Coordinator>, callers: usize) -> f64 {
    let cpu =
        || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).expect("it is positive").as_secs_f64();
    let write = |handle| async move {
        for _ in 0..1_000 {
            call(&handle, put("unrelated".into(), None)).await;
        }
    };
    let before = cpu();
    std::iter::repeat_n(service.leader.handle(), callers)
        .map(write)
        .collect::<JoinSet<()>>()
        .join_all()
        .await;
    cpu() - before
}

async fn idle_watches(
    place: &str,
    handles: &[Handle<Coordinator>],
    [watched, plain]: [&Service<Coordinator>; 2],
) {
    let wait = |key: usize| handles[key % handles.len()].wait_for(&format!("idle/{key}"), |_| false);
    let mut watches: JoinSet<_> = (0..WATCHES).map(wait).collect();
    sleep(Duration::from_secs(2)).await;
    for callers in [1, 64] {
        let mut ratios = [0.0; 11];
        for ratio in &mut ratios {
            *ratio = cost(watched, callers).await / cost(plain, callers).await;
        }
        ratios.sort_by(f64::total_cmp);
        println!(
            "CPU per unrelated write with {WATCHES} watches {place}, {callers} callers: {:.2}x",
            ratios[5]
        );
    }
    assert!(watches.try_join_next().is_none(), "the watches are still waiting");
}

async fn expiry(service: &Service<Coordinator>) {
    let handle = service.leader.handle();
    let leader = service.leader.group().leader();
    let due = Instant::now() + Duration::from_secs(10);
    let lock = |(caller, handle)| async move {
        for key in 0..LEASES / 500 {
            let lease = call(&handle, Command::Grant(due.saturating_duration_since(Instant::now()))).await;
            call(&handle, put(format!("locks/{caller}/{key}"), Some(lease))).await;
        }
    };
    std::iter::repeat_n(handle.clone(), 500).enumerate().map(lock).collect::<JoinSet<()>>().join_all().await;
    // Leases expire in order, and watching all of them would mostly measure the query.
    let last = call(&handle, Command::Grant(due - Instant::now() + Duration::from_millis(100))).await;
    call(&handle, put("last".into(), Some(last))).await;
    for path in ["last", "locks/"] {
        handle.wait_for(&path.into(), BTreeMap::is_empty).await.expect("the group is available");
    }
    println!("{LEASES} leases expire in {:.2?}", due.elapsed());
    assert!(matches!(leader.has_changed(), Ok(false)), "there was an election");
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    // `cargo test --all-targets` runs this too.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let directories =
        [(); 2].map(|()| tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"));
    let service = Service::start(Some(directories[0].path())).await;
    let plain = Service::start(Some(directories[1].path())).await;
    let local: Vec<_> = service.replicas.iter().map(paxos::service::Replica::handle).collect();
    idle_watches("in a remote client", &[service.connect().await], [&service, &plain]).await;
    idle_watches("on all nodes", &local, [&service, &plain]).await;
    latency(&service).await;
    expiry(&service).await;
}

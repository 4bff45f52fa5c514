//! Runs the example `tenants` as a cluster of processes that grows, loses a machine and shrinks.

use std::{
    fs,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::{ClusterId, GroupId};
use paxos_backends::sql::{self, Outcome, SqlService, Transaction, sqlx};
use paxos_transports::client::{self, ClientConfig};

use super::processes::{Cluster, Port, TIMEOUT, eventually};

/// The example's requests.
struct Notes;

impl SqlService for Notes {
    type Command = (String, String);
    type Reply = i64;
    type Rejection = String;
    type Query = String;
    type Answer = i64;

    const MIGRATIONS: &[&str] = &[];

    async fn apply(_: &mut Transaction, _: (String, String)) -> Outcome<Self> {
        unreachable!()
    }

    async fn query(_: &mut sqlx::SqliteConnection, _: String) -> sqlx::Result<i64> {
        unreachable!()
    }
}

fn program(args: &[&str]) -> Command {
    let path = std::env::current_exe().unwrap().ancestors().nth(2).unwrap().join("examples/tenants");
    assert!(path.exists(), "run `cargo build -p paxos-backends --all-features --example tenants` first");
    let mut command = Command::new(path);
    command.args(args);
    command
}

/// Writes until `stop`. Every call must succeed, and take effect exactly once.
async fn write(group: u32, seeds: String, stop: Arc<AtomicBool>) -> i64 {
    let mut config = ClientConfig::new(ClusterId::from_name("tenants"), GroupId(group), seeds.split(','));
    config.options.deadline = TIMEOUT;
    let (notes, mut count): (sql::Handle<Notes>, _) = (client::connect(config).await.unwrap(), 0);
    while !stop.load(Relaxed) {
        count += 1;
        assert_eq!(notes.call(&("tenant".into(), "text".into())).await.unwrap().unwrap(), count);
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(notes.query(&"tenant".into()).await.unwrap(), count);
    count
}

/// Waits until the nodes have these numbers of replicas, in the map and on their disks. Only a standstill times out.
fn wait_for(cluster: &mut Cluster, expected: &[(u64, usize)]) {
    let (mut last, mut is_done) = (Vec::new(), false);
    let console = cluster.processes.values_mut().next().unwrap();
    while !is_done {
        last = eventually(|| {
            let lines = console.report("show");
            let nodes: Vec<_> = lines.iter().filter(|line| line.starts_with("node ")).collect();
            let has = |(line, (id, count)): (&&String, &(u64, usize))| {
                line.starts_with(&format!("node {id} ")) && line.contains(&format!(": {count} replicas"))
            };
            is_done = nodes.len() == expected.len()
                && nodes.iter().zip(expected).all(has)
                && !lines.iter().any(|line| line.contains("moving"));
            let progress: Vec<_> =
                lines.iter().filter_map(|it| Some(it.split_once(" on nodes")?.1.to_owned())).collect();
            if is_done || progress != last { Ok(progress) } else { Err(lines.join("\n")) }
        });
    }
    eventually(|| {
        let on_disk = |id: u64| fs::read_dir(cluster.path(id).join("groups")).map_or(0, Iterator::count);
        let stored: Vec<_> =
            cluster.processes.keys().map(|id| (*id, on_disk(*id))).filter(|it| it.1 > 0).collect();
        if stored == expected { Ok(()) } else { Err(format!("{stored:?}")) }
    });
}

#[test]
fn a_sharded_service_grows_loses_a_machine_and_shrinks_without_a_failed_call() {
    let mut cluster = Cluster::new(program);
    cluster.ports.extend((1..=6).map(|id| (id, Port::reserve())));
    let members = [1, 2, 3].map(|id| format!("{id}={}", cluster.ports[&id].address));
    (1..=3).for_each(|id| cluster.start_with("start", id, &members.each_ref().map(String::as_str)));
    wait_for(&mut cluster, &[(1, 24), (2, 24), (3, 24)]);

    // Node 1 is the only seed, although it loses half of its groups.
    let (runtime, stop) = (tokio::runtime::Runtime::new().unwrap(), Arc::new(AtomicBool::new(false)));
    let seed = cluster.ports[&1].address.clone();
    let writers: Vec<_> =
        (1..=24).map(|group| runtime.spawn(write(group, seed.clone(), stop.clone()))).collect();
    for id in 4..=6 {
        cluster.start("join", id);
        cluster.operate(&format!("add {id} {}", cluster.ports[&id].address), "is already a member");
    }
    wait_for(&mut cluster, &[1, 2, 3, 4, 5, 6].map(|id| (id, 12)));
    for tenant in 'a'..='x' {
        let written = program(&["write", &seed, &tenant.to_string(), "text"]).output().unwrap();
        assert_eq!(written.stdout, b"1\n", "{written:?}");
    }

    cluster.processes.remove(&2);
    for id in [2, 3, 4] {
        cluster.operate(&format!("drain {id}"), "ok");
    }
    wait_for(&mut cluster, &[(1, 24), (5, 24), (6, 24)]);
    stop.store(true, Relaxed);
    assert!(writers.into_iter().all(|writer| runtime.block_on(writer).unwrap() > 1));
}

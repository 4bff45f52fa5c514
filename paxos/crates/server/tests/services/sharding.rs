//! Sharded services: the example `tenants` as processes, and a service in memory within this process.

use std::{
    fs,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::try_join_all;
use paxos::{ClusterId, GroupId, service::Error};
use paxos_server::{
    Admin, Config, Node, Server, Shards,
    sql::{Outcome, SqlMachine, SqlService, Transaction, sqlx},
};
use paxos_testkit::has_tool;
use paxos_transports::client::{self, ClientConfig};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::{
    embedding::{Counter, address},
    processes::{Cluster, eventually},
};

/// The example's requests.
struct Notes;

impl SqlService for Notes {
    type Command = (String, String);
    type Reply = i64;
    type Rejection = String;
    type Query = String;
    type Answer = Vec<String>;

    const MIGRATIONS: &[&str] = &[];

    async fn apply(_: &mut Transaction, _: (String, String)) -> Outcome<Self> {
        unreachable!()
    }

    async fn query(_: &mut sqlx::SqliteConnection, _: String) -> sqlx::Result<Vec<String>> {
        unreachable!()
    }
}

/// Writes to each shard in turn until `stop`, and returns how often. Every call must take effect exactly once.
async fn write_all(seed: String, stop: Arc<AtomicBool>) -> i64 {
    let connect = |group| {
        let mut config = ClientConfig::new(ClusterId::from_name("tenants"), GroupId(group), [&seed]);
        config.options.deadline = Duration::from_mins(1);
        client::connect::<SqlMachine<Notes>>(config)
    };
    let shards = try_join_all((1..=24).map(connect)).await.unwrap();
    let mut rounds = 0;
    while !stop.load(Relaxed) {
        rounds += 1;
        for shard in &shards {
            assert_eq!(shard.call(&("load".into(), "text".into())).await.unwrap().unwrap(), rounds);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    rounds
}

/// Waits until each of `nodes` has `count` shards, in the map and on its disk. Only a standstill times out.
#[track_caller]
pub(crate) fn await_shares(cluster: &Cluster, nodes: &[usize], count: usize) {
    let expected =
        format!("{:?}, at rest", nodes.iter().map(|node| (*node, count, count)).collect::<Vec<_>>());
    let observe = || {
        let shown = cluster.run(&cluster.remote("placement show -o json")).1;
        let shown: Value = serde_json::from_str(&shown).unwrap_or_default();
        let share = |node: &Value| {
            let stored =
                fs::read_dir(cluster.path(&format!("{}/groups", node["id"]))).map_or(0, Iterator::count);
            (node["id"].as_u64().unwrap(), node["replicas"].as_u64().unwrap(), stored)
        };
        let list = |name: &str| shown[name].as_array().into_iter().flatten();
        let is_moving = list("groups").any(|group| !group["activity"].is_null());
        format!(
            "{:?}{}",
            list("nodes").map(share).collect::<Vec<_>>(),
            if is_moving { "" } else { ", at rest" }
        )
    };
    let mut last = String::new();
    while last != expected {
        let changed = || Some(observe()).filter(|now| *now != last).map_or(last.clone(), |now| now + " now");
        last = eventually(" now", changed).replace(" now", "");
    }
}

fn post(cluster: &Cluster, node: usize, tenant: char, text: &str) -> String {
    cluster.curl(&cluster.listen(node), &format!("/{tenant}"), &["-d", text])
}

/// The tenants `a` to `z` are spread over the shards.
#[track_caller]
fn expect_notes(cluster: &Cluster, node: usize, notes: &str) {
    for tenant in 'a'..='z' {
        eventually(&format!("{notes} 200"), || cluster.get(node, &format!("/{tenant}")));
    }
}

fn destroy_a_database(cluster: &Cluster, node: usize) {
    let shard =
        fs::read_dir(cluster.path(&format!("{node}/groups"))).unwrap().next().unwrap().unwrap().path();
    let _ = fs::remove_file(shard.join("tenants.db-wal"));
    fs::write(shard.join("tenants.db"), [7; 8192]).unwrap();
}

pub(crate) fn join(cluster: &mut Cluster, node: usize, flags: &str) {
    cluster.start(node, &format!("--join {} --peer {} {flags}", cluster.peer(1), cluster.peer(node)));
}

#[test]
#[ignore = "slow"]
fn a_sharded_service_grows_loses_a_machine_and_shrinks_without_a_failed_call() {
    let mut cluster = Cluster::new("tenants");
    let runtime = Runtime::new().unwrap();
    cluster.bootstrap("");
    await_shares(&cluster, &[1, 2, 3], 24);
    let admin = Admin::new("tenants", [cluster.http(1)]);
    let stop = Arc::new(AtomicBool::new(false));
    // Node 1 is the only seed, although it loses half of its shards.
    let writer = runtime.spawn(write_all(cluster.peer(1), stop.clone()));
    (4..=6).for_each(|node| join(&mut cluster, node, ""));
    await_shares(&cluster, &[1, 2, 3, 4, 5, 6], 12);
    cluster.expect(&cluster.remote("placement set --sharded off"), 1, "always sharded");
    cluster.expect(&cluster.remote("member remove 2"), 1, "member drain 2");

    cluster.destroy(2);
    for node in [2, 3, 4] {
        cluster.admin(&format!("member drain {node}"));
    }
    await_shares(&cluster, &[1, 5, 6], 24);
    stop.store(true, Relaxed);
    runtime.block_on(async {
        admin.drain(4, Duration::ZERO).await.unwrap();
        let rounds = writer.await.unwrap();
        let shards = admin.connect_shards::<SqlMachine<Notes>>().await.unwrap();
        let notes = try_join_all(shards.all().iter().map(|shard| shard.query(&"load".into()))).await.unwrap();
        assert!(rounds > 1 && notes.len() == 24 && notes.iter().all(|it| it.len().try_into() == Ok(rounds)));
    });
    (3..=4).for_each(|node| cluster.stop(node));
    assert!(cluster.admin("sql compare").ends_with("all 72 replicas are equal"));
}

#[test]
#[ignore = "slow"]
fn a_sharded_service_is_restored_from_a_backup_an_archive_and_the_disks_that_are_left() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::secure("tenants");
    let archive = format!("file://{}", cluster.path("archive").display());
    cluster.bootstrap(&format!("--archive {archive}"));
    join(&mut cluster, 4, &format!("--archive {archive}"));
    await_shares(&cluster, &[1, 2, 3, 4], 18);
    ('a'..='z').for_each(|tenant| assert_eq!(post(&cluster, 4, tenant, "first"), "1 200"));
    assert!(cluster.admin("backup save online").contains("24 shards"));
    cluster.expect("backup verify online", 0, "is valid: 24 shards");
    cluster.expect("sql extract online one.db", 1, "it has 24 shards");
    cluster.ok("sql extract online one.db --group 24");
    ('a'..='z').for_each(|tenant| assert_eq!(post(&cluster, 1, tenant, "second"), "2 200"));
    // Only one shard is written after this time, and its leader lacks some of the others.
    let later = if cfg!(target_os = "linux") { "-d+1 second" } else { "-v+1S" };
    let time = Command::new("date").args(["-u", later, "+%FT%TZ"]).output().unwrap().stdout;
    eventually("The replay", || {
        post(&cluster, 1, '0', "later");
        cluster.run(&format!("archive verify {archive} --to {}", String::from_utf8_lossy(&time))).1
    });
    for node in 1..=4 {
        eventually("[\"first\",\"second\"]", || cluster.get(node, "/z"));
    }
    eventually("[26]", || {
        let listed = cluster.run(&format!("archive log {archive} --contains second")).1;
        format!("[{}]", listed.matches("\"second\"").count())
    });

    (1..=4).for_each(|node| cluster.kill(node));
    cluster.expect("backup save offline --data-dir 1", 1, "add a --data-dir");
    cluster.expect("backup save offline --data-dir 1 --data-dir 2 --data-dir 3", 0, "nodes 1, 2, 3");
    destroy_a_database(&cluster, 3);
    cluster.expect("backup save other --data-dir 1 --data-dir 2 --data-dir 3", 0, "node 3 is unreadable");
    let whole = fs::read(cluster.path("online")).unwrap();
    fs::write(cluster.path("cut"), &whole[..whole.len() / 2]).unwrap();
    let alone = format!("--cluster 1={} --restore cut", cluster.peer(1));
    cluster.destroy(1);
    cluster.expect(&cluster.serve(1, &alone), 1, "truncated");

    let both = "[\"first\",\"second\"]";
    for (source, notes) in [("online", "[\"first\"]"), ("offline", both), (&archive, both)] {
        cluster.bootstrap(&format!("--restore {source}"));
        expect_notes(&cluster, 2, notes);
    }
    await_shares(&cluster, &[1, 2, 3], 24);
    (1..=3).for_each(|node| cluster.start(node, ""));
    expect_notes(&cluster, 3, both);

    cluster.kill(3);
    destroy_a_database(&cluster, 3);
    cluster.start(3, "");
    eventually("all 72 replicas are equal", || cluster.run(&cluster.remote("sql compare")).1);
}

async fn totals(node: &Node<Shards<Counter>>) -> Result<Vec<i64>, Error> {
    try_join_all(node.replica().all().iter().map(|shard| shard.query(&()))).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn keys_keep_their_shard_and_the_number_of_shards_cannot_change() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = Config::new(1, directory.path());
    config.node.cluster = Some([(1, address())].into());
    config.http = Some("127.0.0.1:0".into());
    let server = || Server::in_memory("counter", Counter::default());

    let node = server().sharded(4).start(config.clone()).await.unwrap();
    node.ready().await.unwrap();
    // The CRC-32C of this key is 0xe3069283.
    assert_eq!(node.replica().get("123456789").call(&5).await, Ok(5));
    assert_eq!(totals(&node).await.unwrap(), [0, 0, 0, 5]);
    assert!(node.admin().connect::<Counter>().await.unwrap_err().to_string().contains("connect_shards"));
    node.shutdown().await;

    let other = server().sharded(5).start(config.clone()).await.unwrap_err().to_string();
    assert!(other.contains("has 5 shards, but the data directory has 4"), "{other}");
    let unsharded = server().start(config.clone()).await.unwrap_err().to_string();
    assert!(unsharded.contains("has 0 shards, but the data directory has 4"), "{unsharded}");
    let node = server().sharded(4).start(config).await.unwrap();
    assert_eq!(totals(&node).await.unwrap(), [0, 0, 0, 5]);
    node.shutdown().await;
}

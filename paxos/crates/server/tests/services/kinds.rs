//! One suite for every kind of state.

use std::{
    collections::{BTreeSet, HashSet},
    fmt::Debug,
    fs,
    sync::Mutex,
    time::Duration,
};

use futures_util::future::join_all;
use paxos::{
    NodeId,
    service::{Error, Feed, IdempotencyKey},
    testing::sim,
    typed::Service,
};
use paxos_server::{
    Config, Server, kv,
    sql::sqlx,
    testing::{Cluster, DiskWorkload, Release, SqlWorkload, check_upgrade},
};
use paxos_testkit::{Host, free_ports, has_tool, search};

use crate::{
    processes::{self, eventually},
    totals::{
        Command::{self, Add, Arm, Fire},
        InEngine, InSqlite, Total,
    },
};

fn key(text: &str) -> IdempotencyKey {
    IdempotencyKey::new(text).unwrap()
}

async fn in_a_cluster<
    E: Debug + PartialEq,
    S: Service<Command = Command, Reply = Result<i64, E>, Query = (), Answer = i64>,
>(
    mut cluster: Cluster<S>,
) {
    let handle = cluster.handle();
    let mut feed = Feed::from_end(&handle).await.unwrap();
    let repeats =
        (0..9).map(|index| cluster.replica(1 + index % 3).handle().call_with_key(key("a"), &Add(1)));
    assert!(join_all(repeats).await.iter().all(|reply| *reply == Ok(Ok(1))));
    let reused = handle.call_with_key(key("a"), &Add(2)).await.unwrap_err();
    assert!(matches!(reused, Error::Rejected(_)) && reused.is_key_reused());
    handle.call(&Arm).await.unwrap().unwrap();
    assert_eq!(handle.wait_for(&(), |total| *total > 100).await, Ok(101));
    for command in [Add(1), Arm, Fire] {
        assert_eq!(feed.next().await.unwrap().command, command);
    }

    cluster.kill(3).await;
    join_all((0..99).map(|_| handle.call(&Add(1)))).await;
    assert_eq!(handle.call_with_key(key("b"), &Add(1)).await, Ok(Ok(201)));
    for node in [3, 2, 1] {
        cluster.restart(node).await;
    }
    cluster.replica(1).group().read_barrier().await.unwrap();
    cluster.replica(2).group().adopt_state(NodeId(1)).await.unwrap();
    for node in 1..=3 {
        let local = cluster.replica(node).handle();
        assert_eq!(
            join_all(["a", "b"].map(|text| local.call_with_key(key(text), &Add(1)))).await,
            [Ok(Ok(1)), Ok(Ok(201))]
        );
    }
}

/// Crashes of all nodes, an empty disk, a backup and an archive. The third node gets `third`.
fn as_processes(kind: &'static str, flags: &str, third: &str) {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = processes::Cluster::new("kinds");
    cluster.release = kind;
    let url = format!("file://{}", cluster.path("archive").display());
    let start = |cluster: &mut processes::Cluster, node| {
        let own =
            if node == 3 && !third.is_empty() { third.into() } else { format!("{flags} --archive {url}") };
        cluster.start(node, &format!("{} {own}", cluster.members()));
    };
    let add = |cluster: &processes::Cluster, node, amount: i64, total: i64| {
        let header = format!("Idempotency-Key: \"{amount}\"");
        let reply = eventually(" 200", || {
            cluster.curl(&cluster.listen(node), &format!("/add/{amount}"), &["-H", &header])
        });
        assert_eq!(reply, format!("{{\"Ok\":{total}}} 200"));
    };
    (1..=3).for_each(|node| start(&mut cluster, node));
    cluster.wait_until_healthy();
    eventually("The replay", || cluster.run(&format!("archive verify {url}")).1);
    add(&cluster, 1, 5, 5);
    add(&cluster, 2, 7777, 7782);
    (1..=3).for_each(|node| cluster.kill(node));
    (1..=3).for_each(|node| start(&mut cluster, node));
    add(&cluster, 2, 5, 5);
    cluster.wait_until_healthy();
    cluster.destroy(1);
    start(&mut cluster, 1);
    add(&cluster, 1, 7777, 7782);
    cluster.wait_until_healthy();
    if kind.starts_with("sqlite") {
        cluster.admin("sql compare");
    }
    cluster.admin("backup save backup");
    let listed = eventually("--restore-to", || cluster.run(&format!("archive log {url} --contains 7777")).1);

    let position = listed.rsplit(' ').next().unwrap();
    // The archive of an idle shard reaches that time a little later.
    eventually("(0, ", || format!("{:?}", cluster.run(&format!("archive verify {url} --to {position}"))));
    let point = format!("{url} --restore-to {position}");
    for (source, total) in [("backup", 7782), (&point, 5)] {
        cluster.bootstrap(&format!("{flags} --restore {source}"));
        add(&cluster, 3, 1, total + 1);
        add(&cluster, 3, 5, 5);
    }
}

async fn embedded<R: Clone + Send + Sync + 'static>(
    server: Server<R>,
    engine: &str,
    check: impl AsyncFnOnce(&R),
) {
    let directory = tempfile::tempdir().unwrap();
    let mut config = Config::new(1, directory.path());
    let ports = free_ports(2);
    config.node.cluster = Some([(1, format!("{Host}:{}", ports[0]))].into());
    config.http = Some(format!("{Host}:{}", ports[1]));
    config.state_engine = engine.strip_prefix("--state-engine ").map(Into::into);
    let node = server.start(config).await.unwrap();
    node.ready().await.unwrap();
    check(node.replica()).await;
    node.shutdown().await;
}

const COMMANDS: [Command; 2] = [Add(1), Arm];

macro_rules! suite {
    ($module:ident, $kind:literal, $flags:literal, $cluster:expr, $release:expr, $server:expr) => {
        mod $module {
            use super::*;

            #[tokio::test]
            async fn has_keys_timers_watches_feeds_and_repairs() {
                in_a_cluster($cluster.await).await;
            }

            #[tokio::test]
            #[ignore = "slow"]
            async fn passes_the_check_of_an_upgrade() {
                check_upgrade($release, $release).await.unwrap();
            }

            #[tokio::test]
            async fn runs_inside_another_program() {
                embedded($server, $flags, async |it| assert_eq!(it.handle().call(&Add(3)).await, Ok(Ok(3))))
                    .await;
            }

            #[test]
            #[ignore = "slow"]
            fn is_recovered_and_restored_with_a_witness() {
                as_processes($kind, $flags, "--witness");
            }

            #[test]
            #[ignore = "slow"]
            fn is_recovered_and_restored_in_shards() {
                as_processes(concat!($kind, " shards"), $flags, "");
            }
        }
    };
    ($module:ident, $flags:literal, $engine:expr) => {
        suite!(
            $module,
            "kv",
            $flags,
            Cluster::start_with(|directory| kv::open::<InEngine>(directory, &$engine)),
            Release::on_disk(|directory| kv::open::<InEngine>(directory, &$engine), COMMANDS),
            Server::key_value("kinds", InEngine)
        );
    };
}

suite!(
    a_value,
    "memory",
    "",
    Cluster::start(Total::default()),
    Release::in_memory(Total::default(), COMMANDS),
    Server::in_memory("kinds", Total::default())
);
suite!(
    sqlite,
    "sqlite",
    "",
    Cluster::<paxos_server::sql::SqlMachine<InSqlite>>::start_sql(),
    Release::<paxos_server::sql::SqlMachine<InSqlite>>::sqlite(COMMANDS),
    Server::<paxos_server::sql::SqlReplica<InSqlite>>::sqlite("kinds")
);
suite!(memory_engine, "--state-engine memory", kv::MEMORY);
suite!(leveldb, "--state-engine leveldb", kv::LEVELDB);
suite!(redb, "--state-engine redb", kv::REDB);

#[test]
#[ignore = "slow"]
fn each_state_on_disk_runs_in_the_simulator() {
    let options =
        sim::Options { nodes: Some(3), groups: Some(1), clients: Some(2), ..sim::Options::default() };
    let command = |random: &mut sim::Random, _| COMMANDS[random.index(2)];
    for seed in search::seeds(1..2) {
        for open in
            [|it: &_| kv::open::<InEngine>(it, &kv::REDB), |it: &_| kv::open::<InEngine>(it, &kv::LEVELDB)]
        {
            assert_eq!(sim::run(seed, &options, &DiskWorkload::new(open, command, |_| ())).failure, None);
        }
        assert_eq!(sim::run(seed, &options, &SqlWorkload::<InSqlite>::new(command, |_| ())).failure, None);
    }
}

/// Its commands stay below the interval of checkpoints, which would delete the replies too.
async fn leaves_only_the_last_reply<S: Service<Command = Command>>(cluster: &Cluster<S>) {
    let handle = cluster.replica(1).handle();
    for text in ["a", "b", "c"] {
        handle.call_with_key(key(text).retained_for(Duration::ZERO), &Add(1)).await.unwrap();
    }
    tokio::time::sleep(Duration::from_millis(20)).await;
    handle.call_with_key(key("last"), &Add(1)).await.unwrap();
    handle.call(&Add(1)).await.unwrap();
}

#[tokio::test]
async fn a_reply_leaves_the_database_when_its_key_has_expired() {
    let cluster = Cluster::<paxos_server::sql::SqlMachine<InSqlite>>::start_sql().await;
    leaves_only_the_last_reply(&cluster).await;
    let count = async |file: &mut sqlx::SqliteConnection| {
        sqlx::query_scalar::<_, i64>("SELECT count(*) FROM paxos_replies").fetch_one(file).await
    };
    assert_eq!(cluster.sql_replica(1).database().read(count).await.unwrap(), 1);

    static REPLIES: Mutex<BTreeSet<Vec<u8>>> = Mutex::new(BTreeSet::new());
    struct Observed(Box<dyn kv::Engine>);
    impl kv::Engine for Observed {
        fn view(&self) -> std::io::Result<Box<dyn kv::EngineView>> {
            self.0.view()
        }

        fn commit(&self, batch: &[(&[u8], Option<&[u8]>)]) -> std::io::Result<()> {
            let replies = batch.iter().filter(|(key, value)| key.starts_with(b"\0reply") && value.is_some());
            REPLIES.lock().unwrap().extend(replies.map(|(key, _)| key.to_vec()));
            self.0.commit(batch)
        }
    }
    static ENGINE: kv::EnginePlugin =
        kv::EnginePlugin::new("observed", |directory| Ok(Box::new(Observed((kv::REDB.open)(directory)?))));
    let cluster = Cluster::start_with(|directory| kv::open::<InEngine>(directory, &ENGINE)).await;
    leaves_only_the_last_reply(&cluster).await;
    cluster.replica(1).group().save_snapshot().await.unwrap();
    assert_eq!(REPLIES.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn replicas_differ_if_a_stored_list_has_another_order() {
    struct Shuffling;
    impl kv::KvService for Shuffling {
        type Command = ();
        type Reply = ();
        type Rejection = ();
        type Query = ();
        type Answer = ();

        fn apply(tx: &mut kv::Transaction, (): ()) -> kv::Outcome<Self> {
            let list = Vec::from_iter((0..50).collect::<HashSet<u8>>());
            Ok(tx.put(kv::Table::new("list"), &(), &list)?)
        }

        fn query(_: &kv::View, (): ()) -> Result<(), kv::Fault> {
            Ok(())
        }
    }
    let cluster = Cluster::start_with(|directory| kv::open::<Shuffling>(directory, &kv::MEMORY)).await;
    cluster.stop_comparing();
    cluster.handle().call(&()).await.unwrap().unwrap();
    assert_eq!(cluster.replica(1).group().differences().await.unwrap().sets.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_key_is_retained_for_as_long_as_its_first_use_has_asked() {
    let cluster = Cluster::start(Total::default()).await;
    let key = key("a").retained_for(Duration::from_secs(30));
    for (seconds, total) in [(0, 1), (29, 1), (2, 2)] {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        assert_eq!(cluster.handle().call_with_key(key.clone(), &Add(1)).await, Ok(Ok(total)));
    }
}

#[test]
#[ignore = "slow"]
fn an_imported_state_changes_its_engine_node_by_node_and_survives_a_damaged_file() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = processes::Cluster::new("kinds");
    fs::write(cluster.path("old"), "40").unwrap();
    cluster.bootstrap("--state-engine leveldb --import old");
    for node in 1..=3 {
        cluster.stop(node);
        cluster.start(node, "--state-engine redb");
        cluster.wait_until_healthy();
        assert_eq!(cluster.get(node, "/add/1"), format!("{{\"Ok\":{}}} 200", 40 + node));
    }
    cluster.stop(1);
    cluster.expect(&cluster.serve(1, "--state-engine rocksdb"), 2, "which has redb, leveldb, memory");
    fs::write(cluster.path("1/state/2.redb/state.redb"), [7; 9_000]).unwrap();
    cluster.start(1, "");
    eventually("43 200", || cluster.get(1, "/"));
    assert_eq!(fs::read(cluster.path("1/state/damaged/state.redb")).unwrap(), [7; 9_000]);
    eventually("had a damaged state at this node's start", || cluster.run(&cluster.remote("status")).1);
}

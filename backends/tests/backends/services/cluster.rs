//! Runs both on-disk state machines (SQLite and LevelDB) in a single-process cluster, through the same API.

use std::{collections::BTreeMap, fs, marker::PhantomData, path::Path, time::Duration};

use paxos::{
    Change, ClusterId, FileSnapshots, Group, GroupId, Member, Membership, Node, NodeError, NodeId, Read,
    StateMachine,
    internal::{GroupExt as _, TypedGroup},
    service::Machine,
    sessions::{ClientOptions, SessionClient, Sessions},
    storage::Owner,
    typed::{Service, decode_reply, encode_command},
};
use paxos_backends::{
    Wal,
    sql::{self, MigrationError, Options, SqlMachine, SqlService, sqlx},
};
use paxos_transports::Network;
use tempfile::TempDir;

use super::{
    leveldb::Counters,
    sql::{Shell, Step, like_shell, outside, run},
};

const GROUP: GroupId = GroupId(1);
const TIMEOUT: Duration = Duration::from_mins(1);

/// A machine with one counter, which is 100 in the imported state.
trait Counter: Service + StateMachine + Sized {
    fn open(directory: &Path) -> Machine<Self>;
    async fn import(directory: &Path) -> Machine<Self>;
    fn increment() -> Self::Command;
    async fn read(group: TypedGroup<Self>) -> Option<u64>;
}

impl Counter for SqlMachine<Shell> {
    fn open(directory: &Path) -> Machine<Self> {
        sql::open(directory.join("db"), Options::default()).unwrap().0
    }

    async fn import(directory: &Path) -> Machine<Self> {
        fs::create_dir_all(directory).unwrap();
        outside(&directory.join("db"), "CREATE TABLE t (k, v); INSERT INTO t VALUES (0, 100)").await.unwrap();
        sql::import(directory.join("db"), Options::default()).unwrap().0
    }

    fn increment() -> Vec<Step> {
        vec![run("UPDATE t SET v = v + 1")]
    }

    async fn read(group: TypedGroup<Self>) -> Option<u64> {
        Some(group.query(Read::Linearizable, &"SELECT v FROM t".into()).await.ok()?.parse().unwrap())
    }
}

impl Counter for Counters {
    fn open(directory: &Path) -> Machine<Self> {
        Sessions::new(Self::open(directory)).into()
    }

    async fn import(directory: &Path) -> Machine<Self> {
        Sessions::new(Self::import(directory, 0, 100)).into()
    }

    fn increment() -> u8 {
        0
    }

    async fn read(group: TypedGroup<Self>) -> Option<u64> {
        group.query(Read::Linearizable, &0).await.ok()
    }
}

struct Cluster<M> {
    nodes: BTreeMap<u64, (Node, Group)>,
    network: Network,
    directory: TempDir,
    machine: PhantomData<M>,
}

impl<M: Counter> Cluster<M> {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { nodes: BTreeMap::new(), network: Network::new(), directory, machine: PhantomData }
    }

    /// `part` is `log` or `state`.
    fn path(&self, id: u64, part: &str) -> std::path::PathBuf {
        self.directory.path().join(format!("{id}-{part}"))
    }

    async fn spawn(&self, id: u64) -> Node {
        let directory = self.path(id, "log");
        let node = NodeId(id);
        let log =
            Wal::open(directory.join("wal"), Owner { cluster: ClusterId::from_name("test"), node }).unwrap();
        let snapshots = FileSnapshots::open(directory.join("snapshots")).unwrap();
        Node::builder(log, self.network.transport(node)).snapshots(snapshots).spawn().await.unwrap()
    }

    async fn start(&mut self, id: u64) {
        let node = self.spawn(id).await;
        let group = node.join_group(GROUP, M::open(&self.path(id, "state"))).await.unwrap();
        self.nodes.insert(id, (node, group));
    }

    async fn stop(&mut self, id: u64) {
        self.nodes.remove(&id).unwrap().0.shutdown().await.unwrap();
    }

    async fn bootstrap() -> Self {
        let mut cluster = Self::new();
        let node = cluster.spawn(1).await;
        let group =
            node.bootstrap_group(GROUP, "1", M::import(&cluster.path(1, "state")).await).await.unwrap();
        cluster.nodes.insert(1, (node, group.clone()));
        cluster.expect(100).await;
        for id in [2, 3] {
            cluster.start(id).await;
            let add = Change::AddLearner { node: NodeId(id), address: id.to_string() };
            let added = async {
                // The previous change may still be in progress.
                while group.membership().borrow().member(NodeId(id)).is_none() {
                    let version = group.membership().borrow().version;
                    let _ = group.change_membership(version, vec![add.clone()], false).await;
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::time::timeout(TIMEOUT, added).await.expect("the node was not added");
            group.promote(NodeId(id), TIMEOUT).await.unwrap();
        }
        cluster
    }

    async fn increment(&self, times: u64) {
        let options = ClientOptions { deadline: TIMEOUT, ..ClientOptions::default() };
        let client = SessionClient::new(self.nodes.values().map(|(_, group)| group.clone()), options);
        for _ in 0..times {
            let reply = client.call(encode_command(&M::increment()).unwrap()).await.unwrap();
            decode_reply::<M::Reply>(&reply).unwrap();
        }
    }

    /// Checks the counter on every node, and waits until all nodes are voters and have the same digest.
    async fn expect(&self, value: u64) {
        let settled = async {
            loop {
                let mut states = Vec::new();
                for (id, (_, group)) in &self.nodes {
                    assert_eq!(group.halted(), None, "node {id}");
                    let read = M::read(TypedGroup::new(group.clone())).await;
                    assert!(
                        read.is_none_or(|read| read == value),
                        "node {id} reads {read:?} instead of {value}"
                    );
                    let status = group.status().await;
                    let votes = status.replica.standing == paxos::core::Standing::Voter;
                    states.push(read.and(status.digest).filter(|_| votes));
                }
                if states.iter().all(|digest| digest.is_some() && *digest == states[0]) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, settled).await.expect("the replicas did not converge");
    }
}

async fn members_get_the_imported_state_and_heal_after_losing_their_log_or_database<M: Counter>() {
    let mut cluster = Cluster::<M>::bootstrap().await;
    let mut value = 100;
    for lost in [&[][..], &["state"], &["log"], &["log", "state"]] {
        cluster.increment(3).await;
        cluster.nodes[&3].1.read_barrier().await.unwrap();
        cluster.nodes[&3].1.save_snapshot().await.unwrap();
        cluster.increment(3).await;
        cluster.stop(3).await;
        lost.iter().for_each(|part| fs::remove_dir_all(cluster.path(3, part)).unwrap());
        cluster.increment(3).await;
        cluster.start(3).await;
        value += 9;
        cluster.expect(value).await;
    }
}

async fn imported_state_is_rejected_without_a_bootstrap<M: Counter>() {
    let cluster = Cluster::<M>::new();
    let members = Membership::new([Member::voter(NodeId(1), "1")]);
    let node = cluster.spawn(1).await;
    let added = node.add_group(GROUP, members, M::import(&cluster.path(1, "state")).await).await;
    assert!(matches!(&added, Err(NodeError::ForeignState(why)) if why.contains("bootstrap")), "{added:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn sqlite_members_get_the_imported_state_and_heal_after_losing_their_log_or_database() {
    members_get_the_imported_state_and_heal_after_losing_their_log_or_database::<SqlMachine<Shell>>().await;
}

#[tokio::test]
async fn leveldb_members_get_the_imported_state_and_heal_after_losing_their_log_or_database() {
    members_get_the_imported_state_and_heal_after_losing_their_log_or_database::<Counters>().await;
}

#[tokio::test]
async fn imported_state_of_either_kind_is_rejected_without_a_bootstrap() {
    imported_state_is_rejected_without_a_bootstrap::<SqlMachine<Shell>>().await;
    imported_state_is_rejected_without_a_bootstrap::<Counters>().await;
}

#[tokio::test]
async fn a_sqlite_replica_whose_file_was_altered_repairs_itself() {
    let mut cluster = Cluster::<SqlMachine<Shell>>::bootstrap().await;
    cluster.expect(100).await;
    // Until they have been compared, two copies of the imported file are no independent majority.
    for (_, group) in cluster.nodes.values() {
        let mut comparisons = group.digest_comparison();
        let agreed = comparisons.wait_for(|latest| latest.as_ref().is_some_and(|it| it.equal.len() == 2));
        group.compare_digests();
        tokio::time::timeout(TIMEOUT, agreed).await.unwrap().unwrap();
    }
    // Only a scan finds the alteration, so they must have agreed on one. Any but the first comparison can include it.
    for node in [1, 2] {
        assert_eq!(cluster.nodes[&node].1.differences().await.unwrap().sets, [[1, 2, 3].map(NodeId)]);
    }
    // Until its first checkpoint, a node restarts from the snapshot that it has fetched, which would undo the change.
    cluster.nodes[&3].1.save_snapshot().await.unwrap();
    cluster.stop(3).await;
    let file = cluster.path(3, "state").join("db");
    let trigger =
        outside(&file, "SELECT sql FROM sqlite_schema WHERE name = 'paxos_update_t'").await.unwrap();
    outside(&file, &format!("DROP TRIGGER paxos_update_t; UPDATE t SET v = 0; {trigger}")).await.unwrap();
    fs::remove_file(file.with_file_name("db-tmp/checksums")).unwrap();
    cluster.increment(1).await;
    cluster.start(3).await;
    let mut comparisons = cluster.nodes[&3].1.digest_comparison();
    let verified = comparisons.wait_for(|latest| latest.as_ref().is_some_and(|it| it.equal.len() == 2));
    tokio::time::timeout(TIMEOUT, verified).await.unwrap().unwrap();
    assert!(cluster.nodes[&3].1.last_repair().is_some());
    cluster.expect(101).await;
}

/// The next release of [`Shell`], whose last migration is wrong.
struct Upgraded;

impl SqlService for Upgraded {
    like_shell!();

    const MIGRATIONS: &[&str] = &["UPDATE t SET v = v * 2", "UPDATE t SET v = 0; DROP TABLE missing"];
}

#[tokio::test]
async fn a_timed_migration_gives_all_replicas_the_time_of_its_proposer() {
    struct Stamping;

    impl SqlService for Stamping {
        like_shell!();

        const MIGRATIONS: &[&str] = &["UPDATE t SET v = unixepoch()"];
    }

    let cluster = Cluster::<SqlMachine<Shell>>::bootstrap().await;
    // The handle only supplies the scripts.
    let (_machine, database) = sql::open::<Stamping>(cluster.path(4, "state"), Options::default()).unwrap();
    database.migrate_at(&cluster.nodes[&1].1, 7_000).await.unwrap();
    cluster.expect(7).await;
}

#[tokio::test]
async fn the_words_of_a_script_decide_neither_its_rules_nor_the_advice() {
    struct Worded;

    impl SqlService for Worded {
        like_shell!();

        // Only the later rules accept `random()`.
        const MIGRATIONS: &[&str] =
            &["CREATE TABLE set_time AS SELECT random() AS v", "UPDATE t SET v = unixepoch()"];
    }

    let mut cluster = Cluster::<SqlMachine<Shell>>::bootstrap().await;
    cluster.stop(3).await;
    let (machine, database) =
        sql::open::<Worded>(cluster.path(3, "state").join("db"), Options::default()).unwrap();
    let node = cluster.spawn(3).await;
    let group = node.join_group(GROUP, machine).await.unwrap();
    let error = database.migrate(&group).await.unwrap_err();
    assert!(
        matches!(&error, MigrationError::Failed { version: 2, reason } if reason.contains("migrate_at")),
        "{error}"
    );
    cluster.nodes.insert(3, (node, group));
}

#[tokio::test]
async fn the_first_upgraded_node_migrates_all_replicas_exactly_once() {
    let mut cluster = Cluster::<SqlMachine<Shell>>::bootstrap().await;
    for (id, value) in [(3, 201), (2, 202)] {
        cluster.stop(id).await;
        let (machine, database) =
            sql::open::<Upgraded>(cluster.path(id, "state").join("db"), Options::default()).unwrap();
        let node = cluster.spawn(id).await;
        let group = node.join_group(GROUP, machine).await.unwrap();
        let error = database.migrate(&group).await.unwrap_err();
        assert!(
            matches!(&error, MigrationError::Failed { version: 2, reason } if reason.contains("missing")),
            "{error}"
        );
        cluster.nodes.insert(id, (node, group));
        cluster.increment(1).await;
        cluster.expect(value).await;
    }
}

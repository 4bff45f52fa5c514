//! Nodes inside another program, and the Rust API for administration.

use std::{convert::Infallible, fs, path::Path, time::Duration};

use paxos::{
    ClusterId, Group, Read,
    internal::TypedGroup,
    service::Error,
    typed::{Typed, TypedStateMachine},
};
use paxos_server::{Config, Exit, GROUP, Node, Secret, Server};
use paxos_testkit::{HOST, free_ports};
use paxos_transports::client::{self, ClientConfig};
use tokio::sync::mpsc;

const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Counter(i64);

impl TypedStateMachine for Counter {
    type Command = i64;
    type Reply = i64;
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, add: i64) -> i64 {
        self.0 += add;
        self.0
    }

    fn query(&self, (): ()) -> i64 {
        self.0
    }
}

pub(crate) fn address() -> String {
    format!("{HOST}:{}", free_ports(1)[0])
}

pub(crate) fn alone(directory: &Path, peer: &str) -> Config {
    let mut config = Config::new(1, directory);
    (config.http, config.password) = (Some("127.0.0.1:0".into()), Some(Secret("secret".into())));
    config.node.cluster = Some([(1, peer.into())].into());
    config
}

pub(crate) async fn start<R: Clone + Send + Sync + 'static>(server: Server<R>, config: Config) -> Node<R> {
    let node = server.start(config).await.unwrap();
    tokio::time::timeout(TIMEOUT, node.ready()).await.unwrap().unwrap();
    node
}

#[tokio::test]
async fn a_cluster_is_moved_to_another_node_from_rust_and_its_leader_task_follows() {
    let directory = tempfile::tempdir().unwrap();
    let peers = [address(), address()];
    let (leaders, mut seen) = mpsc::unbounded_channel();
    let server = |leaders: mpsc::UnboundedSender<u64>| {
        Server::in_memory("counter", Counter::default()).leader_task(move |_, token| {
            let _ = leaders.send(token.node.0);
            async { Ok::<_, Infallible>(()) }
        })
    };
    let first = start(server(leaders.clone()), alone(&directory.path().join("1"), &peers[0])).await;
    assert_eq!((first.replica().handle().call(&5).await, seen.recv().await), (Ok(5), Some(1)));
    let mut config = alone(&directory.path().join("2"), &peers[1]);
    (config.node.id, config.node.cluster) = (2, None);
    (config.node.join, config.node.peer) = (vec![peers[0].clone()], Some(peers[1].clone()));
    let second = start(server(leaders), config).await;

    let admin = second.admin();
    assert!(admin.clone().with_password(Secret("wrong".into())).remove(1).await.is_err());
    assert_eq!(admin.demote(7).await.unwrap_err().exit, Exit::NotFound);
    admin.promote(2, TIMEOUT).await.unwrap();
    admin.transfer_leadership(2).await.unwrap();
    while seen.recv().await != Some(2) {}
    admin.remove(1).await.unwrap();
    first.shutdown().await;
    assert_eq!((admin.leader().await.unwrap(), admin.members().await.unwrap().len()), (2, 1));
    assert_eq!(admin.connect::<Counter>().await.unwrap().call(&2).await, Ok(7));
    second.shutdown().await;
}

#[tokio::test]
async fn any_state_machine_is_imported_backed_up_and_restored() {
    let directory = tempfile::tempdir().unwrap();
    let peer = address();
    let path = |name| directory.path().join(name);
    let server = || {
        let initial =
            |state: &Path| fs::read_to_string(state.join("initial")).map_or(0, |it| it.parse().unwrap());
        Server::state_machine("counter", move |state| Ok(Typed::new(Counter(initial(state)))))
            .import_with(|source, state| fs::copy(source, state.join("initial")).map(drop))
    };
    let typed = |node: &Node<Group>| TypedGroup::<Counter>::new(node.replica().clone());
    fs::write(path("old"), "40").unwrap();
    let mut config = alone(&path("imported"), &peer);
    config.import = Some(path("old"));
    let node = start(server(), config).await;
    assert_eq!(typed(&node).propose(&2).await.unwrap(), 42);
    node.admin().backup(path("backup")).await.unwrap();
    node.shutdown().await;

    let mut config = alone(&path("restored"), &peer);
    config.node.restore = Some(path("backup"));
    for _ in 0..2 {
        let node = start(server(), config.clone()).await;
        assert_eq!(typed(&node).query(Read::Linearizable, &()).await.unwrap(), 42);
        node.shutdown().await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_remote_handle_never_carries_its_session_into_a_restored_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let peer = address();
    let server = || Server::in_memory("counter", Counter::default());
    let backup = directory.path().join("backup");
    let remote = ClientConfig::new(ClusterId::from_name("counter"), GROUP, [&peer]).with_password("secret");
    let connect = || client::connect::<Counter>(remote.clone());
    let node = start(server(), alone(&directory.path().join("old"), &peer)).await;
    node.admin().backup(&backup).await.unwrap();
    let old = connect().await.unwrap();
    assert_eq!(old.call(&1).await, Ok(1));
    node.shutdown().await;

    let mut config = alone(&directory.path().join("new"), &peer);
    config.node.restore = Some(backup);
    let _node = start(server(), config).await;
    // This session has the same id as the old one, and a reply for its next sequence number.
    let new = connect().await.unwrap();
    assert_eq!((new.call(&10).await, new.call(&10).await), (Ok(10), Ok(20)));
    let result = old.call(&1).await;
    assert!(matches!(&result, Err(Error::Unavailable(why)) if why.contains("after a restore")), "{result:?}");
}

#[tokio::test]
async fn a_task_that_panics_fails_its_node() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::in_memory("counter", Counter::default()).task(async |_| panic!("a bug"));
    let node = server.start(alone(directory.path(), &address())).await.unwrap();
    assert!(node.failed().await.text.contains("a bug"));
}

#[tokio::test]
async fn a_handle_serves_nothing_until_a_majority_has_the_restored_data() {
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let peers = [address(), address(), address()];
    let server = || Server::in_memory("counter", Counter::default());
    let old = start(server(), alone(&directory.path().join("old"), &address())).await;
    old.replica().handle().call(&7).await.unwrap();
    old.admin().backup(&backup).await.unwrap();
    let restored = |id: u64| {
        let mut config = alone(&directory.path().join(id.to_string()), "");
        config.node.id = id;
        config.node.cluster = Some((1..).zip(peers.clone()).collect());
        config.node.restore = Some(backup.clone());
        config
    };

    let first = server().start(restored(1)).await.unwrap();
    let counter = first.replica().handle();
    let group = first.replica().group();
    group.read_barrier().await.unwrap();
    assert!(matches!(counter.query(&()).await, Err(Error::Unavailable(_))));
    assert!(matches!(group.propose("any".into()).await, Err(paxos::ProposeError::Stopped(_))));

    let _second = start(server(), restored(2)).await;
    assert_eq!(counter.call(&1).await, Ok(8));
}

#[tokio::test]
async fn a_running_node_rewrites_the_files_that_it_can_and_reports_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = alone(directory.path(), &address());
    config.node.scrub_interval = Duration::from_millis(50);
    let node = start(Server::in_memory("counter", Counter::default()), config).await;
    node.replica().handle().call(&7).await.unwrap();
    let slot = node.replica().group().save_snapshot().await.unwrap();
    let wait = async |holds: &dyn Fn(String) -> bool| {
        let poll = async {
            while !holds(node.status().await.alarms.concat()) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, poll).await.unwrap();
    };

    let snapshot = format!("snapshots/group-1/{:020}.snapshot", slot.0);
    let files =
        ["counter.json", "log/identity", "log/last-commit", &snapshot].map(|it| directory.path().join(it));
    files.iter().for_each(|file| fs::write(file, "").unwrap());
    wait(&|alarms| alarms.is_empty() && files.iter().all(|file| file.metadata().unwrap().len() > 0)).await;

    fs::remove_dir_all(directory.path().join("log/wal")).unwrap();
    wait(&|alarms| alarms.contains("could not restart") && alarms.contains("log/wal has been deleted")).await;
    fs::remove_dir_all(directory.path().join("log")).unwrap();
    wait(&|alarms| alarms.contains("log has been deleted")).await;
}

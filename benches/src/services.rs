//! A typed service on three nodes in one process.

use std::{
    path::Path,
    time::{Duration, Instant, SystemTime},
};

use paxos::{
    ClusterId, GroupId, Member, Membership, Node, NodeId,
    node::Config,
    service::{Handle, Machine, Origin, Replica},
    snapshot::{FileSnapshots, MemorySnapshots},
    storage::Owner,
    typed::TypedStateMachine,
};
use paxos_backends::{Memory, Wal};
use paxos_transports::{
    Network, Tcp, TcpConfig,
    client::{self, ClientConfig, ServerConfig},
};
use tokio::{runtime::Runtime, task::JoinSet, time::sleep};

const GROUP: GroupId = GroupId(1);

/// The counter of the README.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct Sum(i64);

impl TypedStateMachine for Sum {
    type Command = i64;
    type Reply = i64;
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, add: i64) -> i64 {
        self.0 = self.0.saturating_add(add);
        self.0
    }

    fn query(&self, (): ()) -> i64 {
        self.0
    }
}

pub struct Service<S> {
    pub leader: Replica<S>,
    pub replicas: Vec<Replica<S>>,
    pub members: Membership,
    pub nodes: Vec<Node>,
}

impl<S: TypedStateMachine + Default> Service<S> {
    /// With a `directory`, the nodes use the WAL and TCP. Without one, they use only memory.
    pub async fn start(directory: Option<&Path>) -> Self {
        let network = Network::new();
        let mut nodes = Vec::new();
        let mut members = Vec::new();
        let mut servers = Vec::new();
        // With tokio's clock paused, the system's would seem to jump.
        let date = SystemTime::now();
        let began = tokio::time::Instant::now();
        for id in [1, 2, 3].map(NodeId) {
            let owner = Owner { cluster: ClusterId::from_name("service"), node: id };
            let node = if let Some(directory) = directory.map(|all| all.join(id.to_string())) {
                let tcp = Tcp::bind(TcpConfig::new("127.0.0.1:0")).expect("a free port");
                members.push(Member::voter(id, tcp.local_addr().to_string()));
                servers.push(tcp.accept_clients(ServerConfig::default()).expect("the defaults are valid"));
                let snapshots = FileSnapshots::open(directory.join("snapshots")).expect("a new store");
                Node::builder(Wal::open(directory, owner).expect("a new log"), tcp)
                    .snapshots(snapshots)
                    .spawn()
                    .await
            } else {
                members.push(Member::voter(id, "in this process"));
                let config = Config { storage_thread: false, seed: Some(1), ..Config::default() };
                Node::builder(Memory::volatile(owner), network.transport(id))
                    .config(config)
                    .snapshots(MemorySnapshots::new())
                    .wall_clock(move || date + began.elapsed())
                    .spawn()
                    .await
            };
            nodes.push(node.expect("the node starts"));
        }
        let members = Membership::new(members);
        let mut replicas = Vec::new();
        for node in &nodes {
            let replica =
                Replica::start(node, GROUP, Origin::Members(members.clone()), Machine::new(S::default()));
            replicas.push(replica.await.expect("the group starts"));
        }
        servers.iter().zip(&replicas).for_each(|(server, replica)| server.serve_replica(replica));
        loop {
            sleep(Duration::from_secs(1)).await;
            if let Some(leader) =
                replicas.iter().find(|it| it.group().is_leader() && *it.version().borrow() > 0)
            {
                return Self { leader: leader.clone(), replicas, members, nodes };
            }
        }
    }

    /// A handle as another process has it. The nodes must use TCP.
    pub async fn connect(&self) -> Handle<S> {
        let seeds = self.members.members.iter().map(|member| member.address.clone());
        client::connect(ClientConfig::new(ClusterId::from_name("service"), GROUP, seeds))
            .await
            .expect("a node answers")
    }
}

/// Runs `count` callers to their end, and returns the elapsed time.
pub fn load<F: Future<Output = ()> + Send + 'static>(
    runtime: &Runtime,
    count: u64,
    caller: impl Fn() -> F,
) -> Duration {
    let began = Instant::now();
    runtime.block_on(async { (0..count).map(|_| caller()).collect::<JoinSet<()>>().join_all().await });
    began.elapsed()
}

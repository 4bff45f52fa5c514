//! Clients of the leaders on three whole nodes. All run on one thread and on a paused clock, so no
//! timer fires while they are busy, and their cost does not depend on the machine.

use std::time::Duration;

use bytes::Bytes;
use paxos::{
    ClusterId, Group, GroupId, Member, Membership, Node, NodeId, Read, core::Lease, node::Config,
    storage::Owner,
};
use paxos_backends::Memory;
use paxos_transports::Network;
use tokio::{
    runtime::{Builder, Runtime},
    time::sleep,
};

use crate::cluster::counter::Counter;

pub(crate) struct WholeNodes {
    /// One for each group.
    leaders: Vec<Group>,
    _nodes: Vec<Node>,
    runtime: Runtime,
}

impl WholeNodes {
    pub(crate) fn start(groups: u32) -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime can be built");
        let (leaders, nodes) = runtime.block_on(start_nodes(groups));
        Self { leaders, _nodes: nodes, runtime }
    }

    /// Each of `clients` clients reads once.
    pub(crate) fn read(&self, read: Read, clients: u64) {
        let leader = &self.leaders[0];
        let query = Bytes::from_static(b"sixteen byte key");
        self.runtime.block_on(async {
            let waiting = (0..clients).filter(|_| leader.try_query(read, &query).is_none());
            for answer in waiting.map(|_| leader.query(read, query.clone())).collect::<Vec<_>>() {
                answer.await.expect("the read is answered");
            }
        });
    }

    /// Each of `clients` clients writes once. They are spread evenly over the groups.
    pub(crate) fn write(&self, clients: usize) {
        let propose = |leader: &Group| leader.propose(Bytes::from_static(b"sixteen byte cmd"));
        self.runtime.block_on(async {
            for reply in self.leaders.iter().cycle().take(clients).map(propose).collect::<Vec<_>>() {
                reply.await.expect("the command is applied");
            }
        });
    }
}

async fn start_nodes(groups: u32) -> (Vec<Group>, Vec<Node>) {
    let network = Network::new();
    let ids = [1, 2, 3].map(NodeId);
    let mut nodes = Vec::new();
    let members = Membership::new(ids.map(|id| Member::voter(id, "in this process")));
    let mut config = Config { storage_thread: false, seed: Some(1), ..Config::default() };
    config.replica.lease = Some(Lease { duration: Duration::from_millis(400), max_drift_permille: 10 });
    // A quiesced group holds no lease.
    config.replica.rest_after_heartbeats = 0;
    for id in ids {
        let storage = Memory::volatile(Owner { cluster: ClusterId::from_name("readers"), node: id });
        let node =
            Node::spawn(config.clone(), storage, network.transport(id)).await.expect("the node starts");
        for group in (0..groups).map(GroupId) {
            node.add_group(group, members.clone(), Counter::default()).await.expect("the group starts");
        }
        nodes.push(node);
    }
    sleep(Duration::from_secs(3)).await;
    let leaders: Vec<_> = nodes.iter().flat_map(Node::groups).filter(Group::is_leader).collect();
    assert_eq!(leaders.len(), groups as usize, "every group has elected a leader");
    (leaders, nodes)
}

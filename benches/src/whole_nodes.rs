//! Clients that read from the leader of three whole nodes. All run on one thread and on a paused clock, so no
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

use crate::cluster::Counter;

pub(crate) struct Readers {
    leader: Group,
    _nodes: Vec<Node>,
    runtime: Runtime,
}

impl Readers {
    pub(crate) fn start() -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime can be built");
        let (leader, nodes) = runtime.block_on(start_nodes());
        Self { leader, _nodes: nodes, runtime }
    }

    /// Each of `clients` clients reads once.
    pub(crate) fn read(&self, read: Read, clients: u64) {
        let query = Bytes::from_static(b"sixteen byte key");
        self.runtime.block_on(async {
            let waiting = (0..clients).filter(|_| self.leader.try_query(read, &query).is_none());
            for answer in waiting.map(|_| self.leader.query(read, query.clone())).collect::<Vec<_>>() {
                answer.await.expect("the read is answered");
            }
        });
    }
}

async fn start_nodes() -> (Group, Vec<Node>) {
    let (network, ids, mut nodes) = (Network::new(), [1, 2, 3].map(NodeId), Vec::new());
    let members = Membership::new(ids.map(|id| Member::voter(id, "in this process")));
    let mut config = Config { storage_thread: false, seed: Some(1), ..Config::default() };
    config.replica.lease = Some(Lease { duration: Duration::from_millis(400), max_drift_permille: 10 });
    // A quiesced group holds no lease.
    config.replica.rest_after_heartbeats = 0;
    for id in ids {
        let storage = Memory::volatile(Owner { cluster: ClusterId::from_name("readers"), node: id });
        let node =
            Node::spawn(config.clone(), storage, network.transport(id)).await.expect("the node starts");
        node.add_group(GroupId(0), members.clone(), Counter::default()).await.expect("the group starts");
        nodes.push(node);
    }
    sleep(Duration::from_secs(3)).await;
    let leader = nodes.iter().flat_map(Node::groups).find(Group::is_leader);
    (leader.expect("a leader is elected"), nodes)
}

//! A replicated counter in one process: three nodes, a crash, and a count that survives it.
//!
//! `cargo run -p paxos --example counter`. For a complete server, see `paxos/crates/server/examples/`.

use std::error::Error;

use paxos::{
    ClusterId, GroupId, Member, Membership, MemorySnapshots, Node, NodeId,
    service::{Handle, Machine, Origin, Replica},
    storage::Owner,
    typed::TypedStateMachine,
};
use paxos_backends::Memory;
use paxos_transports::Network;

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl TypedStateMachine for Counter {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, add: u64) -> u64 {
        self.0 = self.0.saturating_add(add);
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

async fn start(network: &Network, id: NodeId) -> Result<(Node, Handle<Counter>), Box<dyn Error>> {
    let members = Membership::new([1, 2, 3].map(|id| Member::voter(NodeId(id), "in this process")));
    let log = Memory::volatile(Owner { cluster: ClusterId::from_name("counter"), node: id });
    let node = Node::builder(log, network.transport(id)).snapshots(MemorySnapshots::new()).spawn().await?;
    let machine = Machine::new(Counter::default());
    let replica = Replica::start(&node, GroupId(1), Origin::Members(members), machine).await?;
    Ok((node, replica.handle()))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let network = Network::new();
    let (crashing, first) = start(&network, NodeId(1)).await?;
    let (_second, second) = start(&network, NodeId(2)).await?;
    let (_third, third) = start(&network, NodeId(3)).await?;

    println!("node 1 adds 5: the sum is {}", first.call(&5).await?);
    println!("node 1 crashes");
    drop(crashing);
    println!("node 2 adds 10: the sum is {}", second.call(&10).await?);
    println!("node 3 reads {}", third.query(&()).await?);
    Ok(())
}

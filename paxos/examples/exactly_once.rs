//! Exactly-once commands: a remote `Handle` retries on other nodes when its node is killed, and no command is applied
//! twice.
//!
//! `cargo run -p paxos --example exactly_once`

use std::{error::Error, time::Duration};

use paxos::{
    ClusterId, GroupId, Member, Membership, Node, NodeId,
    service::{self, Handle, Machine, Origin, Replica},
    storage::Owner,
    typed::TypedStateMachine,
};
use paxos_backends::Memory;
use paxos_transports::{
    Tcp, TcpConfig,
    client::{self, ClientConfig, ServerConfig},
};
use tokio::{task::JoinSet, time::sleep};

/// An account, whose balance reveals both duplicated and lost payments.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Account {
    balance: u64,
}

impl TypedStateMachine for Account {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, pay_in: u64) -> u64 {
        self.balance = self.balance.saturating_add(pay_in);
        self.balance
    }

    fn query(&self, (): ()) -> u64 {
        self.balance
    }
}

const GROUP: GroupId = GroupId(1);
const PAYMENTS: u64 = 2_000;

async fn pay(account: Handle<Account>, payments: u64) -> Result<(), service::Error> {
    for _ in 0..payments {
        account.call(&1).await?;
        sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let cluster = ClusterId::from_name("exactly once");
    let transports =
        (0..3).map(|_| Tcp::bind(TcpConfig::new("127.0.0.1:0"))).collect::<Result<Vec<_>, _>>()?;
    let addresses: Vec<_> = transports.iter().map(|tcp| tcp.local_addr().to_string()).collect();
    let members =
        Membership::new((1..).zip(&addresses).map(|(id, address)| Member::voter(NodeId(id), address)));
    let mut nodes = Vec::new();
    for (id, tcp) in (1..).zip(transports) {
        let clients = tcp.accept_clients(ServerConfig::default())?;
        let node = Node::builder(Memory::volatile(Owner { cluster, node: NodeId(id) }), tcp).spawn().await?;
        let machine = Machine::new(Account::default());
        clients
            .serve_replica(&Replica::start(&node, GROUP, Origin::Members(members.clone()), machine).await?);
        nodes.push(node);
    }

    let account = client::connect::<Account>(ClientConfig::new(cluster, GROUP, addresses)).await?;
    let payers: JoinSet<_> = (0..20).map(|_| pay(account.clone(), PAYMENTS / 20)).collect();
    account.wait_for(&(), |balance| *balance >= PAYMENTS / 4).await?;
    println!("the leader is killed with payments in flight");
    nodes.retain(|node| !node.group(GROUP).is_some_and(|group| group.is_leader()));
    payers.join_all().await.into_iter().collect::<Result<(), _>>()?;
    let balance = account.query(&()).await?;
    println!("{PAYMENTS} payments of 1 were acknowledged; the balance is {balance}");
    assert_eq!(balance, PAYMENTS);
    for node in nodes {
        node.shutdown().await?;
    }
    Ok(())
}

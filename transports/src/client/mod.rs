//! A client for processes outside the cluster, and the [`Server`] that answers it on each node.
//!
//! The client connects to the nodes' ordinary [`Tcp`](crate::Tcp) addresses. It finds the leader, follows
//! membership changes, and retries through failovers. Every command takes effect exactly once.
//!
//! [`connect`] returns the usual [`Handle`](paxos::service::Handle) of a service. [`Client`]
//! is the lower level, for any group that runs a machine with [sessions](paxos::sessions).
//!
//! ```
//! use paxos::{ClusterId, GroupId, Member, Membership, Node, NodeId};
//! use paxos::service::{Machine, Origin, Replica};
//! use paxos_transports::client::{self, ClientConfig, ServerConfig};
//! use paxos_transports::{Tcp, TcpConfig};
//! # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! # struct Counter(i64);
//! # impl paxos::typed::TypedStateMachine for Counter {
//! #     type Command = i64; type Reply = i64; type Query = (); type Answer = i64;
//! #     fn apply(&mut self, add: i64) -> i64 { self.0 = self.0.saturating_add(add); self.0 }
//! #     fn query(&self, (): ()) -> i64 { self.0 }
//! # }
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = ClusterId::from_name("example");
//! # let storage = paxos_backends::Memory::volatile(paxos::storage::Owner { cluster, node: NodeId(1) });
//!
//! // On each node:
//! let tcp = Tcp::bind(TcpConfig::new("127.0.0.1:0"))?;
//! let address = tcp.local_addr().to_string();
//! let server = tcp.accept_clients(ServerConfig::default())?;
//! let node = Node::builder(storage, tcp).spawn().await?;
//! let members = Membership::new([Member::voter(NodeId(1), &address)]);
//! let machine = Machine::new(Counter::default());
//! server.serve_replica(&Replica::start(&node, GroupId(1), Origin::Members(members), machine).await?);
//!
//! // In the client process:
//! let config = ClientConfig::new(cluster, GroupId(1), [address]);
//! let counter = client::connect::<Counter>(config).await?;
//! assert_eq!(counter.call(&5).await?, 5);
//! assert_eq!(counter.query(&()).await?, 5);
//! # Ok(node.shutdown().await?)
//! # }
//! ```
//!
//! # Security
//!
//! A client connection carries only commands and queries for one group. It cannot carry peer messages or
//! change the membership. If the nodes have a [password](crate::tcp::Security::with_password), a client needs it too
//! ([`ClientConfig::with_password`]), and could then also open a peer connection. To give clients less than that, or on
//! an untrusted network, require TLS between the nodes and use [`ServerConfig::with_tls`]. A client then needs only its
//! certificate, which is not accepted as a peer's.
//!
//! All clients have the same rights, and are trusted not to interfere with each other's sessions.

mod config;
mod connection;
mod framing;
mod handle;
mod protocol;
mod queries;
mod routing;
mod server;
mod watches;

#[cfg(fuzzing)]
pub use self::protocol::fuzz;
pub(crate) use self::server::{Accepted, is_client};
pub use self::{
    config::{ClientConfig, ServerConfig},
    handle::{Client, ConnectError, connect},
    server::Server,
};

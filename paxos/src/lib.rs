//! Strongly consistent, highly available replicated services, built on Multi-Paxos.
//!
//! Write a service as a deterministic [`StateMachine`] that turns commands into replies. This crate runs a
//! replica of it on each of several nodes, agrees on the order of the commands, and makes each command
//! durable on a majority before replying. The service stays available while a minority of the nodes is down.
//!
//! Storage and networking are pluggable through the [`Storage`] and [`Transport`] traits. `paxos-backends`
//! provides in-memory, write-ahead log, LevelDB and SQLite storage, and `paxos-transports` provides
//! in-process and TCP transports. The conformance suites in [`testing`] check your own implementations.
//!
//! ```toml
//! [dependencies]
//! # `paxos` on crates.io is another project: depend on this repository, by path or by git URL.
//! paxos = { path = "../paxos/paxos" }
//! paxos-backends = { path = "../paxos/backends", features = ["wal"] }
//! paxos-transports = { path = "../paxos/transports", features = ["tcp"] }
//! serde = { version = "1", features = ["derive"] }
//! tokio = { version = "1", features = ["full"] }
//! ```
//!
//! # Example: three nodes
//!
//! ```
//! use paxos::{ClusterId, GroupId, Member, Membership, Node, NodeId, Read, node, storage::Owner};
//! use paxos::typed::{Typed, TypedGroup, TypedStateMachine};
//! use paxos_backends::Memory;
//! use paxos_transports::Network;
//!
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(i64);
//!
//! impl TypedStateMachine for Counter {
//!     type Command = i64;
//!     type Reply = i64;
//!     type Query = ();
//!     type Answer = i64;
//!
//!     fn apply(&mut self, add: i64) -> i64 {
//!         self.0 += add;
//!         self.0
//!     }
//!
//!     fn query(&self, (): ()) -> i64 {
//!         self.0
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = ClusterId::from_name("example");
//! let members = Membership::new([1, 2, 3].map(|id| Member::voter(NodeId(id), "in this process")));
//! let network = Network::new();
//! let (mut nodes, mut counters) = (Vec::new(), Vec::new());
//! for id in [1, 2, 3].map(NodeId) {
//!     let storage = Memory::volatile(Owner { cluster, node: id });
//!     let node = Node::spawn(node::Config::default(), storage, network.transport(id)).await?;
//!     let group = node.add_group(GroupId(1), members.clone(), Typed::new(Counter::default())).await?;
//!     counters.push(TypedGroup::<Counter>::new(group));
//!     nodes.push(node);
//! }
//! assert_eq!(counters[0].propose(&5).await?, 5); // any node forwards to the leader
//! assert_eq!(counters[1].propose(&2).await?, 7);
//! network.isolate(NodeId(1)); // one of three nodes may fail
//! assert_eq!(counters[2].propose(&1).await?, 8);
//! assert_eq!(counters[1].query(Read::Linearizable, &()).await?, 8); // sees every acknowledged write
//! for node in nodes {
//!     node.shutdown().await?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`node`] | the tokio driver: [`Node`], [`Group`], proposals, reads, status (default feature `runtime`) |
//! | [`typed`] | typed commands and replies instead of bytes |
//! | [`sessions`] | exactly-once semantics: clients can retry a command on any node after any failure |
//! | [`router`] | several state machines in one group, addressed by machine id |
//! | [`metrics`] | counters, gauges and histograms in the Prometheus text format |
//! | [`storage`], [`transport`], [`StateMachine`] | the pluggable traits and their contracts |
//! | [`snapshot`] | the snapshot format and snapshot stores |
//! | [`replay`] | offline recovery of the state from one node's storage after a loss of quorum |
//! | [`wire`], [`record`] | the network frame format and the on-disk record format |
//! | [`core`](mod@core) | the protocol as a deterministic `no_std` state machine, without IO, clocks or threads |
//! | [`peers`], [`address_book`] | the failure detector and peer addresses that the groups of a node share (`no_std`) |
//! | [`testing`] | conformance suites for the traits and a seeded cluster simulator (feature `testing`) |
//!
//! The manual is in `paxos/book/` in the repository. Start with `paxos/book/library/service.md`.
//!
//! # Guarantees
//!
//! An acknowledged command is durable on a majority of the voters, is applied exactly once and in the same
//! order on every replica, and is visible to every [`Read::Linearizable`] that starts afterwards. Every
//! proposal completes exactly once: with its reply, with an error that guarantees that it was not applied, or
//! with [`ProposeError::Unknown`].
//!
//! Any minority of the voters may crash, hang or be partitioned at any time, and messages may be lost,
//! duplicated or reordered. Byzantine faults are not tolerated.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(feature = "std")]
extern crate std;

pub mod address_book;
pub mod core;
#[cfg(feature = "std")]
#[doc(hidden)]
pub mod directory;
mod error;
#[cfg(feature = "runtime")]
mod host;
pub mod peers;
#[cfg(paxos_planted)]
pub mod planted;
#[cfg(not(paxos_planted))]
mod planted;
pub mod snapshot;
mod types;

#[cfg(feature = "runtime")]
mod identity;
#[cfg(feature = "runtime")]
pub mod metrics;
#[cfg(feature = "runtime")]
pub mod node;
#[cfg(feature = "std")]
mod persistent;
#[cfg(feature = "std")]
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
mod poison;
#[cfg(feature = "std")]
pub mod record;
#[cfg(feature = "std")]
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
mod recovery;
#[cfg(feature = "runtime")]
mod relay;
#[cfg(feature = "std")]
pub mod replay;
#[cfg(feature = "runtime")]
pub mod router;
#[cfg(feature = "std")]
pub mod sessions;
#[cfg(feature = "std")]
mod state_machine;
#[cfg(feature = "std")]
pub mod storage;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "std")]
pub mod transport;
#[cfg(feature = "runtime")]
pub mod typed;
#[cfg_attr(not(feature = "std"), allow(dead_code))]
mod varint;
#[cfg(feature = "std")]
pub mod wire;

#[cfg(feature = "runtime")]
pub use self::node::{Group, Node, NodeError, Read};
pub use self::{
    error::*,
    snapshot::{MalformedHeader, Origins, SnapshotHeader},
    types::*,
};
#[cfg(feature = "std")]
pub use self::{
    persistent::{Persistent, Provenance},
    snapshot::{FileSnapshots, MemorySnapshots, SnapshotError, SnapshotStore},
    state_machine::*,
    storage::{Storage, StorageError},
    transport::{Transport, TransportError},
};

/// For [`forward_state_machine!`], whose callers need not depend on `bytes`.
#[cfg(feature = "std")]
#[doc(hidden)]
pub use bytes::Bytes as __Bytes;

/// Runs the examples in the README as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
pub struct Readme;

/// Runs the examples in the manual as doctests.
#[cfg(all(doctest, feature = "testing"))]
#[doc = include_str!("../book/library/service.md")]
pub struct Manual;

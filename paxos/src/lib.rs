//! Strongly consistent, highly available replicated services, built on Multi-Paxos.
//!
//! Write a service as a deterministic state machine, and run it with the crate `paxos-server`, which adds the
//! storage, snapshots, TLS, backups and a command line. This is a complete server, with `serde` as its only other
//! dependency:
//!
//! ```ignore
//! use paxos::{service::Handle, typed::TypedStateMachine};
//! use paxos_server::axum::{Json, Router, extract::State, routing::post};
//! use paxos_server::{HttpError, Server};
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
//!         self.0 = self.0.saturating_add(add); // a panic would halt every replica
//!         self.0
//!     }
//!
//!     fn query(&self, (): ()) -> i64 {
//!         self.0
//!     }
//! }
//!
//! async fn next(counter: State<Handle<Counter>>) -> Result<Json<i64>, HttpError> {
//!     Ok(Json(counter.call(&1).await?)) // exactly once, through failovers
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     Server::in_memory("counter", Counter::default()) // durable through the log
//!         .routes(|replica| Router::new().route("/next", post(next)).with_state(replica.handle()))
//!         .main()
//! }
//! ```
//!
//! `cargo run -- demo` starts three nodes, and `curl -X POST 127.0.0.1:7001/next` calls the first.
//!
//! This crate runs a replica on each node, agrees on the order of the commands, and makes each command durable on
//! a majority before replying. The service stays available while a minority of the nodes is down.
//!
//! Storage and networking are pluggable through the [`Storage`] and [`Transport`] traits. `paxos-backends`
//! provides in-memory, write-ahead log, LevelDB and SQLite storage, and `paxos-transports` provides
//! in-process and TCP transports. Check your own with the conformance suites in [`testing`], and register them
//! as [`plugins`].
//!
//! The manual is in `paxos/book/` in the repository, beginning with `paxos/book/library/service.md`. The crate named
//! `paxos` on crates.io is another project, so depend on this one by path or by git URL.
//!
//! # For authors of services
//!
//! Send commands and queries through a [`service::Handle`]. The other handles and clients are for state machines with
//! their own formats.
//!
//! | module | contents |
//! |---|---|
//! | [`service`] | one handle with exactly-once commands, the time in `apply`, and rolling upgrades |
//! | [`typed`] | the traits of a service with typed commands |
//! | [`node`] | [`Node`] and [`Group`]: membership, leadership, status, and requests as bytes |
//! | [`placement`] | more data than one machine holds: many groups, each on a few nodes, moved and repaired automatically |
//! | [`StateMachine`], [`sessions`], [`router`] | the lower level: your own formats, exactly-once retries, and several machines in one group |
//! | [`comparison`] | digests and listings of a hand-written machine's state, by which replicas are compared |
//! | [`snapshot`], [`replay`] | snapshot stores, and offline recovery from one node's storage |
//! | [`metrics`], [`alarm`] | counters, gauges and histograms in the Prometheus text format, and problems that need an operator |
//!
//! # For authors of plug-ins
//!
//! | module | contents |
//! |---|---|
//! | [`storage`], [`transport`] | the traits and their contracts |
//! | [`plugins`] | registration, after which `paxos-server`, `kvstore` and the benchmarks can use an implementation |
//! | [`record`], [`wire`] | ready-made formats for log records and network frames |
//! | [`directory`] | making the files of a store durable |
//! | [`testing`] | conformance suites for the traits, and a seeded cluster simulator (feature `testing`) |
//!
//! # For authors of drivers
//!
//! These are `no_std`, and public so that you can write a driver for another runtime.
//!
//! | module | contents |
//! |---|---|
//! | [`core`](mod@core) | the protocol as a deterministic state machine, without IO, clocks or threads |
//! | [`peers`], [`address_book`] | the failure detector and the peer addresses that the groups of a node share |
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
#[cfg(feature = "runtime")]
pub mod alarm;
mod cause;
#[cfg(feature = "runtime")]
mod cluster;
pub mod core;
#[cfg(feature = "std")]
pub mod directory;
mod error;
#[cfg(feature = "runtime")]
mod host;
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "runtime")]
pub mod metrics;
#[cfg(feature = "runtime")]
pub mod node;
pub mod peers;
#[cfg(feature = "std")]
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
pub mod placement;
#[cfg(paxos_planted)]
pub mod planted;
#[cfg(not(paxos_planted))]
mod planted;
#[cfg(feature = "std")]
pub mod plugins;
#[cfg(feature = "std")]
pub mod record;
#[cfg(feature = "std")]
mod recovery;
#[cfg(feature = "std")]
pub mod replay;
#[cfg(feature = "runtime")]
pub mod router;
#[cfg(feature = "runtime")]
pub mod service;
#[cfg(feature = "std")]
pub mod sessions;
pub mod snapshot;
#[cfg(feature = "std")]
mod state_machine;
#[cfg(feature = "std")]
pub mod storage;
mod support;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "std")]
pub mod transport;
#[cfg(feature = "runtime")]
pub mod typed;
mod types;
mod varint;
#[cfg(feature = "std")]
pub mod wire;

#[cfg(feature = "runtime")]
pub use self::node::{Group, Node, NodeError, Read};
pub use self::{
    cause::Reason,
    error::*,
    snapshot::{MalformedHeader, Origins, SnapshotHeader},
    types::*,
};
#[cfg(feature = "std")]
pub use self::{
    snapshot::{FileSnapshots, MemorySnapshots, SnapshotError, SnapshotStore},
    state_machine::*,
    storage::{Storage, StorageError},
    transport::{Transport, TransportError},
};

//! Turns a replicated [service](paxos::service) into a production server, with configuration, TLS, membership
//! changes, backups, metrics and a web page.
//!
//! ```no_run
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
//! | start with | to |
//! |---|---|
//! | [`Server`] | define the program: its state, routes, tasks, flags and subcommands |
//! | `Server::key_value` (feature `kv`) | keep the state in a key-value engine, such as LevelDB or redb |
//! | `Server::sqlite` (feature `sql`) | keep the state in a SQLite database |
//! | [`Server::embed`] | run a [`Node`] inside a program that has its own `main` |
//! | [`Server::sharded`] | hold more data than fits on one machine |
//! | [`Server::plugins`] | use your own storage backend or transport |
//! | [`Server::routes`] (feature `http2`) | serve gRPC |
//! | [`node`] | serve another protocol than HTTP, or run your own state machines |
//! | [`Admin`] | administer a cluster from Rust |
//! | `testing::Cluster` (feature `testing`) | test a service on three nodes in one process |
//!
//! Routes and tasks send commands through the [`paxos::service::Handle`] of the replica that they receive.
//!
//! The manual describes the program in `paxos/book/library/server.md`, and its operation in
//! `paxos/book/operations/`.

// Each module of `paxos-server` imports only those listed before it.
//
// | module | job |
// |---|---|
// | `duration`, `failure`, `program`, `tasks`, `terminal` | durations in flags, exit codes, the program's name, tasks that drain, and output |
// | `net`, `platform` | listeners and TLS; the clock, threads, sockets and stores, which a simulation replaces |
// | `archive` | the object store, its format, and the uploader |
// | `restore` | the phases of a restore, its sources, and the replay of an archive |
// | `state`, `draining` | the state of a node, from which its probes, its archiving and its admission follow |
// | `error`, `config`, `state_file`, `manifest`, `introduction` | why a node cannot start, its settings, and what it records and advertises |
// | `backup` | backup formats, and the walk over the directories of stopped nodes |
// | `admin`, `http` | the status and administrative requests, on both sides; the operators' port and the web page |
// | `members` | the members' addresses for clients |
// | `cluster` | bootstrap, join, discovery, automatic membership, and the promotions that complete a restore |
// | `node` | startup and shutdown, around an `Application`; the witness |
// | `service` | the application of a typed service |
// | `server`, `cli` | the builder, and the command line |
// | `internal` | what only `kvstore` uses |

pub mod admin;
mod archive;
pub mod backup;
pub mod cli;
mod cluster;
mod config;
mod draining;
mod duration;
mod error;
mod failure;
mod http;
mod http_error;
mod idempotency;
#[doc(hidden)]
pub mod internal;
mod introduction;
#[cfg(feature = "kv")]
pub mod kv;
mod last_start;
mod manifest;
mod members;
pub mod net;
pub mod node;
mod node_context;
pub mod platform;
mod program;
mod restore;
mod server;
mod service;
mod shards;
#[cfg(feature = "sql")]
pub mod sql;
mod state;
mod state_file;
mod tasks;
mod terminal;
#[cfg(feature = "testing")]
pub mod testing;

pub use axum;
pub use clap;
pub use paxos_backends::Backend;

#[cfg(all(fuzzing, feature = "archive"))]
pub use self::archive::fuzz as fuzz_archive;
#[cfg(fuzzing)]
pub use self::backup::file::fuzz_backup;
pub use self::{
    admin::Admin,
    archive::{ArchiveAccess, ArchiveConfig},
    config::{Automatic, Config, NodeConfig},
    draining::Draining,
    failure::{Exit, Failure},
    http_error::HttpError,
    idempotency::Idempotency,
    members::{Member, Members},
    net::{CertificateError, Certificates, PeerTls, Secret, SecretError},
    node::Node,
    program::Program,
    restore::RestorePoint,
    server::Server,
    shards::{GROUP, ShardFeed, Shards},
};

/// Runs the examples in the README as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../../README.md")]
pub struct Readme;

/// Runs the examples in the manual as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../book/library/service.md")]
pub struct Manual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/calls.md")]
pub struct CallsManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/effects.md")]
pub struct EffectsManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/versions.md")]
pub struct VersionsManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/large.md")]
pub struct LargeStatesManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/lower-level.md")]
pub struct LowerLevelManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/server.md")]
pub struct ServerManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/extending.md")]
pub struct ExtendingManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/sessions.md")]
pub struct SessionsManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/sqlite.md")]
pub struct SqliteManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/key-value.md")]
pub struct KeyValueManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/placement.md")]
pub struct ShardingManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/testing.md")]
pub struct TestingManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/coordination.md")]
pub struct CoordinationManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/grpc.md")]
pub struct GrpcManual;

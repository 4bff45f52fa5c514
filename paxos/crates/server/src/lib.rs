//! Turns a replicated [service](paxos::service) into a production server, with configuration, TLS, membership
//! changes, backups, metrics and a web page.
//!
//! ```no_run
//! # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! # struct Counter(i64);
//! # impl paxos::typed::TypedStateMachine for Counter {
//! #     type Command = i64; type Reply = i64; type Query = (); type Answer = i64;
//! #     fn apply(&mut self, add: i64) -> i64 { self.0 = self.0.saturating_add(add); self.0 }
//! #     fn query(&self, (): ()) -> i64 { self.0 }
//! # }
//! fn main() -> std::process::ExitCode {
//!     paxos_server::Server::in_memory("counter", Counter::default()).main()
//! }
//! ```
//!
//! | start with | to |
//! |---|---|
//! | [`Server`] | define the program: its state, routes, tasks, flags and subcommands |
//! | [`Server::start`] | run a [`Node`] inside a program that has its own `main` |
//! | [`Server::sharded`] | hold more data than fits on one machine |
//! | [`node`] | serve another protocol than HTTP, or run your own state machines |
//! | [`Admin`] | administer a cluster from Rust |
//! | `testing::Cluster` (feature `testing`) | test a service on three nodes in one process |
//!
//! Routes and tasks send commands through the [`paxos::service::Handle`] of the replica that they receive.
//!
//! The manual describes the program in `paxos/book/library/server.md`, and its operation in
//! `paxos/book/operations/`.

#![forbid(unsafe_code)]

pub mod admin;
mod archive;
pub mod backup;
pub mod cli;
mod cluster;
mod config;
mod duration;
mod error;
mod failure;
mod http;
mod http_error;
mod manifest;
pub mod net;
pub mod node;
pub mod platform;
mod program;
mod restore;
mod server;
mod service;
mod shards;
#[cfg(feature = "sql")]
pub mod sql;
mod tasks;
pub mod terminal;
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
    failure::{Exit, Failure},
    http_error::HttpError,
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
#[doc = include_str!("../../../book/library/server.md")]
pub struct ServerManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/extending.md")]
pub struct ExtendingManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/sqlite.md")]
pub struct SqliteManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/placement.md")]
pub struct ShardingManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/testing.md")]
pub struct TestingManual;

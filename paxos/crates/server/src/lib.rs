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
//! | [`Admin`] | administer a cluster from Rust |
//! | `testing::Cluster` (feature `testing`) | test a service on three nodes in one process |
//!
//! The manual describes the program in `paxos/book/library/server.md`, and its operation in
//! `paxos/book/library/operating.md`.

#![forbid(unsafe_code)]

pub mod admin;
mod backup;
mod cli;
#[doc(hidden)]
pub mod common;
mod config;
mod data_dir;
mod definition;
mod http_error;
mod node;
mod server;
mod sharding;
#[cfg(feature = "sql")]
pub mod sql;
mod state;
#[cfg(feature = "testing")]
pub mod testing;

pub use {axum, clap, paxos_backends::Backend};

#[doc(inline)]
pub use self::common::{
    archive::{ArchiveAccess, ArchiveConfig},
    failure::{Exit, Failure},
    net::{CertificateError, Certificates, PeerTls, Secret, SecretError},
    node::{Automatic, NodeConfig},
    restore::RestorePoint,
};
pub use self::{
    admin::Admin, config::Config, http_error::HttpError, node::Node, server::Server, sharding::Shards,
    state::GROUP,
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
#[doc = include_str!("../../../book/library/sqlite.md")]
pub struct SqliteManual;

#[cfg(doctest)]
#[doc = include_str!("../../../book/library/placement.md")]
pub struct ShardingManual;

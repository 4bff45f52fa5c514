//! Test support for `kvstore`: clusters of real processes, Redis as an oracle, small clients, and workloads whose
//! histories are checked. It includes all of `paxos-testkit`.
//!
//! It does not depend on `kvstore`, so a change to the store does not rebuild it.

#![allow(missing_docs, reason = "not published; items are documented where the name does not suffice")]

mod cluster;
pub mod oracle;
mod process;
mod redis_server;
pub mod wire;
#[cfg(feature = "workloads")]
pub mod workloads;

pub use cluster::Cluster;
pub use paxos_testkit::*;
pub use process::{kvstore, program, run};
pub use redis_server::RedisServer;

//! Test support for `kvstore`: clusters of real processes, Redis as an oracle, small clients, and workloads whose
//! histories are checked.
//!
//! It does not depend on `kvstore`, so a change to the store does not rebuild it.

#![allow(missing_docs, reason = "not published; items are documented where the name does not suffice")]

pub mod accidents;
mod addresses;
mod cluster;
pub mod http;
pub mod manual;
pub mod oracle;
mod process;
mod processes;
mod redis_server;
mod tools;
mod wait;
pub mod wire;
#[cfg(feature = "workloads")]
pub mod workloads;

pub use addresses::{HOST, Host, free_port_block, free_ports};
pub use cluster::Cluster;
pub use process::{is_alive, kvstore, program, run, signal, wait_for_end, with_timeout};
pub use processes::Processes;
pub use redis_server::RedisServer;
pub use tools::{has_tool, missing, skip};
pub use wait::{TIMEOUT, eventually, throughout};

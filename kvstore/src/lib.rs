//! A replicated key-value store that ordinary Redis clients use unchanged.
//!
//! Most users run the `kvstore` program, and need only the manual, which is in `paxos/book/` in the
//! repository. To embed a node in another program, start a [`node::Node`], and reach it with any Redis client:
//!
//! ```no_run
//! use kvstore::node::{Config, Error, Node};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let mut config = Config::new(1, "kvstore-data");
//!     config.cluster = Some([(1, "127.0.0.1:7101".to_owned())].into());
//!     let node = Node::start(config).await?;
//!     println!("Redis clients connect to {}", node.addresses().resp);
//!
//!     let outcome = tokio::select! {
//!         outcome = node.stop_requested() => outcome,
//!         _ = tokio::signal::ctrl_c() => Ok(()),
//!     };
//!     node.shutdown().await;
//!     outcome
//! }
//! ```
//!
//! To build `kvstore` with your own backend or transport, call [`cli::main_with`].
//!
//! | Module | Contents |
//! |---|---|
//! | [`node`], [`settings`] | a node and its configuration |
//! | [`net`] | certificates and the login of the process, and a small Redis client |
//! | [`admin`] | the JSON of `KV.STATUS`, and of the results of administrative commands |
//! | [`backup`] | reading and writing backup files |
//! | [`cli`] | the command line |
//!
//! [`engine`], [`resp`], [`lua`] and [`rdb`] are the crates of the state machine, the Redis protocol, the script
//! interpreter and Redis' dump format. The modules above use a few of their types.

#![forbid(unsafe_code)]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]

pub mod admin;
pub mod backup;
pub mod cli;
mod cluster;
mod coordinator;
pub mod net;
pub mod node;
mod planted;
mod platform;
mod program;
mod server;
mod services;
pub mod settings;
#[cfg(all(test, feature = "wal", feature = "fjall"))]
mod simulation;
mod values;

pub use {kvstore_engine as engine, kvstore_lua as lua, kvstore_rdb as rdb, kvstore_resp as resp};

//! A replicated key-value store that ordinary Redis clients use unchanged.
//!
//! | module | what it holds |
//! |---|---|
//! | [`cli`] | the command line: flags, subcommands and the load generator |
//! | [`node`] | one node, which another program can embed: configuration, data directory, startup and shutdown |
//! | [`server`] | connections, pipelines, routing to groups, [the table of all commands](server::commands) |
//! | [`engine`] | the replicated state machine: data types, commands, their log encoding, and hash slots |
//! | [`resp`] | the Redis protocol |
//! | [`lua`] | the language of scripts |
//! | [`backup`] | all keys in a file, and a new cluster made of it |
//! | [`rdb`] | the snapshots of Redis, and what collections are made of |
//! | [`docs`] | the manual: [operating](docs::operating), [recovery](docs::recovery), [Redis' clients](docs::redis), [speed](docs::performance) |
//! | [`net`] | addresses, listeners, TLS and a Redis client |
//! | [`http`] | health checks, metrics and the web page |
//! | [`output`] | standard output and error, which nobody waits for |

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "the server still uses the former paths of the engine")]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]

#[cfg(not(any(feature = "wal", feature = "leveldb", feature = "sqlite", feature = "memory")))]
compile_error!(
    "kvstore needs a storage backend: enable at least one of the features `wal`, `leveldb`, `sqlite` and `memory`"
);

pub mod backup;
pub mod cli;
mod compat;
pub mod docs;
pub mod http;
mod input;
pub mod net;
pub mod node;
pub mod output;
pub mod server;

#[doc(hidden)]
#[allow(deprecated, reason = "these are the paths of earlier releases")]
pub use compat::{bench, client, command, commands, machine, shards, tls};

#[deprecated = "the page is `docs::performance`"]
pub use docs::performance;
#[doc(inline)]
pub use {kvstore_engine as engine, kvstore_lua as lua, kvstore_rdb as rdb, kvstore_resp as resp};

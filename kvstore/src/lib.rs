//! A replicated key-value store that ordinary Redis clients use unchanged.
//!
//! | module | what it holds |
//! |---|---|
//! | [`cli`] | the command line: `serve`, `demo`, the verbs that talk to a cluster |
//! | [`server`] | connections, pipelines, routing to groups, [the table of all commands](server::commands) |
//! | [`machine`] | the replicated state, [the commands that it carries out](machine::operations), and their form on the log |
//! | [`commands`] | what a command is to clients |
//! | [`resp`] | the Redis protocol |
//! | [`lua`] | the language of scripts |
//! | [`backup`] | all keys in a file, and a new cluster made of it |
//! | [`rdb`] | the snapshots of Redis, and what collections are made of |
//! | [`shards`] | which group serves which key |
//! | [`docs`] | the manual: [operating](docs::operating), [recovery](docs::recovery), [Redis' clients](docs::redis), [speed](docs::performance) |
//! | [`tls`] | certificates, and the doors where they are asked for |
//! | [`http`], [`client`], [`bench`](mod@bench) | the operators' HTTP, a client, a load generator |
//! | [`output`] | standard output and error, which nobody waits for |

#![forbid(unsafe_code)]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]

#[cfg(not(any(feature = "wal", feature = "leveldb", feature = "sqlite", feature = "memory")))]
compile_error!("kvstore needs a storage backend: enable at least one of the features `wal`, `leveldb`, `sqlite` and `memory`");

pub mod backup;
pub mod bench;
pub mod cli;
pub mod client;
pub mod commands;
pub mod docs;
pub mod http;
mod input;
pub mod machine;
pub mod output;
pub mod server;
pub mod shards;
pub mod tls;

#[deprecated = "the page is `docs::performance`"]
pub use docs::performance;
#[doc(inline)]
pub use {kvstore_lua as lua, kvstore_rdb as rdb, kvstore_resp as resp};

/// Former paths.
#[deprecated = "see `commands`, `machine::codec` and `server::commands`"]
pub mod command {
    pub use crate::{
        commands::{Command, Keys},
        machine::codec,
        server::commands as table,
    };
}

/// Whether this address, `host:port`, stands for all of a machine: one can listen there, but nobody can be reached.
pub(crate) fn is_everywhere(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    ip.is_ok_and(|ip| ip.to_canonical().is_unspecified())
}

/// Whether an address, as far as it shows, is reached from its own machine only.
pub(crate) fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    ip.map_or(host == "localhost", |ip| ip.to_canonical().is_loopback())
}

/// Whether this is `host:port`.
pub(crate) fn is_address(text: &str) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && is_port(port))
}

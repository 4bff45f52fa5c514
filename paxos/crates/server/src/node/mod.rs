//! The life of a node, and the two ways to extend it.
//!
//! | to | use |
//! |---|---|
//! | serve a protocol other than HTTP | [`Server::listen`](crate::Server::listen), with [`Ports`] |
//! | run your own state machines, in your own files | [`Server::application`](crate::Server::application), with an [`Application`] |
//!
//! `paxos/book/library/extending.md` describes both.
//!
//! # Startup and shutdown
//!
//! A node validates the configuration, binds the client ports, starts answering the HTTP probes, and reads the data
//! directory's manifest, which records the node's id, its cluster, the backend and the number of groups. A manifest
//! that contradicts the configuration is an error, so a directory is never used for another node or cluster; only
//! addresses may change.
//!
//! Without a manifest, the node gets its cluster id in one of three ways:
//!
//! - An initial member derives it from `--cluster`, and checks that no other listed node has a different one.
//! - With `--join`, the node asks a running node.
//! - With `--restore`, the node with the lowest id loads the backup under a new random cluster id, and the others
//!   join it.
//!
//! The node then binds its peer port, opens and locks the log and the snapshots, writes the manifest, starts its
//! groups, and serves, without waiting for a majority. A background task sends the membership changes that the node
//! needs for itself: being added as a learner, updating its address, and being promoted after a restore.
//!
//! In a shutdown, leadership is handed over, clients get the replies to commands already received, background tasks
//! stop, and the store is closed. The operators' port closes last, so that `/readyz` reports the shutdown.

mod application;
mod commit_indexes;
mod consensus;
mod definition;
mod directory;
mod erasing;
mod joining;
mod layout;
mod lifecycle;
mod monitor;
mod open_files;
pub(crate) mod page;
mod peer_password;
mod ports;
mod pressure;
mod refused_peers;
mod renewal;
mod routes;
mod running;
mod self_check;
mod sharding;
mod stages;
mod start;
mod witness;

pub use self::{
    application::Application,
    layout::Layout,
    lifecycle::Node,
    ports::{Clients, Port, Ports},
    running::Running,
    sharding::ShardHost,
    stages::{Opening, Starting},
};
pub(crate) use self::{
    definition::{Definition, Extras},
    directory::clear,
    erasing::{ReplicaCell, erase},
    layout::Kind,
    ports::DRAIN_TIMEOUT,
    routes::administration,
    witness::Witness,
};
pub use crate::config::Exposure;

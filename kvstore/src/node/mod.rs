//! One node of a cluster: what `kvstore serve` runs, for embedding in another program.
//!
//! [The crate's first page](crate) has an example.
//!
//! A node runs on the caller's Tokio runtime and logs through `tracing`. It affects the process in two ways:
//! it raises the soft limit of open files to make room for clients, and it reloads certificates on `SIGHUP`
//! if any are installed. Certificates, and the login with which a node calls other nodes, are process-wide:
//! see [`net`](crate::net).

mod application;
mod config;
mod error;
mod groups;
mod host;
mod lifecycle;
mod listeners;
mod open_files;
mod restore;
mod scrub;
mod serving;
mod sharding;
mod stranded;
mod values;

pub use kvstore_blobs::Engine as ValueStorage;
pub use paxos_server::{ArchiveAccess, ArchiveConfig, Automatic, NodeConfig, RestorePoint};

pub(crate) use self::{application::server, config::DEFAULT_RESP, serving::Serving};
pub use self::{config::Config, error::Error, lifecycle::Node, listeners::Addresses};

//! Starts a node: checks its settings and its data directory, and bootstraps, restores or joins its cluster.
//!
//! A program describes the node in a [`Setup`], finds its cluster with [`Launch`], starts [`consensus`] and its
//! groups, and then runs the [`MembershipTask`].

mod bootstrap;
mod config;
pub mod consensus;
mod directory;
mod discovery;
mod error;
mod launch;
mod listeners;
mod manifest;
mod membership;
pub mod offline;
mod restore;
mod setup;
mod tasks;

pub(crate) use self::discovery::probe;
pub use self::{
    config::{NodeConfig, check_advertised, check_count, check_listener, storage_engine},
    directory::check_data_directory,
    error::{ConfigError, MAX_GROUPS, StartError},
    launch::{Launch, MAX_PEER_CONNECTIONS},
    listeners::BoundService,
    manifest::Manifest,
    membership::{MembershipTask, Promotion},
    setup::{BackupIdentity, Setup},
    tasks::Tasks,
};

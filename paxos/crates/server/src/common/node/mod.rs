//! Starts a node: checks its settings and its data directory, and bootstraps, restores or joins its cluster.
//!
//! A program describes the node in a [`Setup`], finds its cluster with [`Launch`], starts [`consensus`] and its
//! groups, and then runs the [`MembershipTask`].
//!
//! | with | pure decisions | their execution |
//! |---|---|---|
//! | `--discover` | `census` | `rendezvous` |
//! | `--voters` | `planner` | `agent`, `rebuild` |

mod activity;
mod agent;
mod automatic;
mod bootstrap;
mod census;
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
mod rebuild;
mod rendezvous;
mod restore;
mod setup;
mod tasks;

pub use self::{
    activity::Activity,
    automatic::Automatic,
    config::{
        NodeConfig, check_advertised, check_count, check_distinct, check_listener, require_tcp,
        storage_engine,
    },
    directory::check_data_directory,
    error::{ConfigError, MAX_GROUPS, Mismatch, StartError},
    launch::{Launch, MAX_PEER_CONNECTIONS},
    listeners::BoundService,
    manifest::Manifest,
    membership::{MembershipTask, Promotion},
    setup::{BackupIdentity, Setup},
    tasks::Tasks,
};
pub(crate) use self::{automatic::MAX_INITIAL_MEMBERS, discovery::probe, rendezvous::Rendezvous};

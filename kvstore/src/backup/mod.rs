//! Backups: all keys of a cluster in one file, from which a new cluster of any size can be restored.
//!
//! [`Reader`] and [`Writer`] implement the file format, which every later version can read.
//! [`save_directory`] backs up the data directory of a stopped node. A running cluster is backed up with
//! `KV.BACKUP`, and [`NodeConfig::restore`](crate::node::NodeConfig::restore) bootstraps a cluster from the file.

pub(crate) mod export;
pub(crate) mod fingerprint;
mod format;
pub(crate) mod logged;
mod merge;
mod offline;
mod replay;
pub(crate) mod states;

pub use self::{
    format::{FileError, GroupHeader, Header, Reader, Record, Writer},
    offline::{DirectoryError, Source, save_directory},
};
pub(crate) use self::{
    merge::{merge, merged_header},
    offline::save_directories,
    replay::{replay_machines, replay_states},
    states::{
        Selection, begin_history, describe, read_states_through, restore_machine, save_snapshots, write,
    },
};

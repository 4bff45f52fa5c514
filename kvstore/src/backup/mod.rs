//! Backups: all keys of a cluster in one file, from which a new cluster of any size can be restored.
//!
//! [`Reader`] and [`Writer`] implement the file format, which every later version can read.
//! `kvstore backup save` writes such a file, and [`NodeConfig::restore`](crate::node::NodeConfig::restore) bootstraps
//! a cluster from it.
//!
//! ```no_run
//! let mut backup = kvstore::backup::Reader::open(std::fs::File::open("backup")?)?;
//! while let Some(record) = backup.record()? {
//!     println!("{}: {} bytes", record.key.escape_ascii(), record.value.len());
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub(crate) mod export;
pub(crate) mod fingerprint;
mod format;
pub(crate) mod logged;
mod merge;
mod offline;
mod replay;
pub(crate) mod states;

pub use self::format::{FileError, GroupHeader, Header, Reader, Record, Writer};
pub(crate) use self::{
    merge::{merge, merged_header},
    offline::save_directories,
    replay::{replay_machines, replay_states},
    states::{
        Selection, begin_history, describe, read_states_through, restore_machine, save_snapshots, write,
    },
};

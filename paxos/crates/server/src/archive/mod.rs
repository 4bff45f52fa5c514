//! Continuous backup to an object store; see `paxos/book/internals/archive.md`.
//!
//! A [`Store`] holds one [`History`] for each bootstrap of a cluster. For each group, a history has *bases*, which
//! are snapshots, and *segments* of applied entries. A [`Catalog`] derives from their names what can be restored.
//! The [`Archiver`] writes them.
//!
//! Apart from the archiver, all calls block. They may be made from any thread, because requests run on a runtime
//! of their own. Times are in milliseconds since the Unix epoch.

mod backup;
mod catalog;
mod chronology;
mod config;
mod disputes;
mod entries;
mod error;
#[cfg(all(fuzzing, feature = "archive"))]
pub mod fuzz;
mod history;
mod object;
mod runtime;
mod segment;
mod shortfall;
#[cfg_attr(not(feature = "archive"), path = "no_store.rs")]
mod store;
mod upload;

pub use self::config::{ArchiveAccess, ArchiveConfig};
pub(crate) use self::{
    backup::{BackupUpload, open_backup},
    catalog::{Catalog, Plan, Range, Target},
    chronology::{Anachronism, overrule_late_times},
    entries::Entries,
    error::Error,
    history::{Base, History, Manifest},
    object::Object,
    segment::{Digest, Entry},
    shortfall::Shortfall,
    store::Store,
    upload::{ArchiveReport, Archiver},
};

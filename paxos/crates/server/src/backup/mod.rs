//! Backups in an application's own format.
//!
//! The server finds the files and URLs, shows the progress, and decides when a backup is loaded. A [`BackupFormat`]
//! reads and writes the bytes. A service needs none of this: its backup is a snapshot of each group.

pub(crate) mod file;
mod format;
mod rescue;
mod salvage;
pub(crate) mod stream;

pub(crate) use self::format::NoBackups;
pub(crate) use self::salvage::with_replaced_states;
#[doc(hidden)]
pub use self::{format::poison_caveat, rescue::rescue_caveat};
pub use self::{
    format::{BackupFormat, OpenMachine, Summary},
    salvage::{Directory, DirectoryError, Salvage, Salvaged},
};
pub use crate::restore::{Archive, Source};

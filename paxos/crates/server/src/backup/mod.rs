//! Backups in an application's own format.
//!
//! The server finds the files and URLs, shows the progress, and decides when a backup is loaded. A [`BackupFormat`]
//! reads and writes the bytes. A service needs none of this: its backup is a snapshot of each group.

pub(crate) mod file;
mod format;
pub(crate) mod rescue;
mod salvage;
pub(crate) mod stream;

pub use self::{
    format::{BackupFormat, OpenMachine, Summary},
    salvage::{Directory, DirectoryError, Salvage, Salvaged},
};
pub(crate) use self::{
    format::{NoBackups, poison_caveat},
    rescue::rescue_caveat,
    salvage::with_replaced_states,
};
pub use crate::restore::{Archive, Source};

//! The backups of a service: one snapshot of each of its state machines, with a header and checksums.

mod format;
mod offline;
mod replay;
mod stream;

pub use self::format::BackupHeader;
pub(crate) use self::{
    format::{Reader, open, restore, verify},
    offline::save_directories,
    replay::ReplayMachines,
    stream::{receive, send},
};

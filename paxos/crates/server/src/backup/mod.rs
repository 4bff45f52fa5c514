//! The backups of a service: one snapshot of its state machine, with a header and checksums.

mod format;
mod offline;
mod replay;
mod stream;

pub use self::format::BackupHeader;
pub(crate) use self::{
    format::{Reader, open, restore},
    offline::save_directory,
    replay::ReplayMachine,
    stream::{receive, send},
};

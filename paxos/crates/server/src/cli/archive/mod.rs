//! `archive`: inspects a continuous backup.

pub(super) mod list;
pub(super) mod log;
mod options;
pub(super) mod verify;

pub(super) use self::options::{AccessOptions, ArchiveOptions, SourceOptions};

//! The operations of `kvstore backup`.

mod chunks;
mod download;
mod format;
mod sharded;

pub(crate) use self::{
    download::download,
    format::{Backups, keys},
};

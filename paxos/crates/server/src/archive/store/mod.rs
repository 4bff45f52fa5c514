//! Named objects under a URL, which are compressed, checksummed and optionally encrypted.

mod connect;
mod container;
mod keys;
mod location;
mod objects;
mod transfer;

pub(crate) use self::objects::Store;
pub(super) use self::objects::{Reader, Writer};

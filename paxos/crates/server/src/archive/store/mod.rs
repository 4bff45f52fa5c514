//! Named objects under a URL, which are compressed, checksummed and optionally encrypted.

mod connect;
mod container;
mod credentials;
mod keys;
mod location;
mod objects;
mod transfer;

#[cfg(fuzzing)]
pub use self::container::fuzz_container;
pub(crate) use self::objects::Store;
pub(super) use self::objects::{Reader, Writer};

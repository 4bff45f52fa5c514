//! A streaming reader for the RDB files of Redis (6 and later) and Valkey.
//!
//! ```no_run
//! use std::{fs::File, io::BufReader};
//!
//! let mut snapshot = kvstore_rdb::Snapshot::open(BufReader::new(File::open("dump.rdb")?))?;
//! while let Some(key) = snapshot.key()? {
//!     println!("{}: {:?}", key.name.escape_ascii(), key.value);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! This crate is a part of `kvstore`, and exports what that needs. Only the items in this page's example, and the types
//! that `kvstore`'s own API uses, are stable. Any release may change the others.
//!
//! An RDB file starts with a magic string and a version. Keys and their values follow, interleaved with
//! opcodes that apply to the keys after them, such as the database number or an expiry time. The file ends
//! with a checksum of everything before it.
//!
//! It is not a third-party library, because `DUMP` and `RESTORE` run inside the state machine, so their bytes,
//! their errors and their memory limits are replicated behavior. They must not change with a dependency's version.

#![forbid(unsafe_code)]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]

mod error;
pub mod extras;
pub mod functions;
pub mod packed;
mod packs;
pub mod part;
mod reader;
mod snapshot;
mod value;
pub mod write;

pub use self::{
    error::RdbError,
    packs::Dialect,
    snapshot::{FUNCTION_LIBRARY, Key, Snapshot, read_whole_dump},
    value::Value,
};

#[cfg(test)]
mod tests;

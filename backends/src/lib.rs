//! Storage backends for the `paxos` crate, each behind a cargo feature.
//!
//! With `paxos-server` or `kvstore`, enable the backend's feature on that crate, and pass `--storage NAME`. Any other
//! program calls [`open`]:
//!
//! ```
//! use paxos::{ClusterId, NodeId, storage::Owner};
//! use paxos_backends::Backend;
//!
//! let owner = Owner { cluster: ClusterId::from_name("orders"), node: NodeId(1) };
//! let backend: Backend = "memory".parse()?;
//! let storage = paxos_backends::open(backend, "data".as_ref(), owner)?;
//! # drop(storage);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | backend | feature | survives | for |
//! |---|---|---|---|
//! | [`Memory`] | `memory` (default) | nothing | tests, and services that can afford to lose all data |
//! | `Wal` | `wal` | `kill -9`, power failure | the highest speed: a purpose-built log |
//! | `LevelDb` | `leveldb` | `kill -9`, power failure | files in a well-known format |
//! | `Sqlite` | `sqlite` | `kill -9`, power failure | data that any SQLite tool can inspect |
//!
//! [`open`] selects one of these, or a [plug-in](paxos::plugins), at run time. Every backend here keeps many groups in one
//! store, uses a single sync for a whole write batch, verifies each record's checksum, and reports damaged,
//! missing and stale records. A directory belongs to one node of one cluster, is open in one process at a
//! time, and is readable only by the user who owns it.
//!
//! These backends store the log. To replicate a service whose own state is a SQLite database, see the module
//! `sql` (feature `sql`, not `sqlite`), whose callers use a `sql::Handle`.
//!
//! A full disk is not fatal: a batch that does not fit is returned to the caller
//! ([`NoRoom`](paxos::StorageError::NoRoom)), reads continue, and the store can still be opened. The
//! exception is that `sqlite` and `leveldb` fail if another program uses up the space after they have checked
//! for it and before they write.

mod backend;
mod built_in;
#[cfg(any(feature = "leveldb", feature = "sqlite", feature = "wal"))]
mod durable;
#[cfg(any(feature = "leveldb", feature = "sqlite", feature = "wal"))]
mod files;
#[cfg(feature = "kv")]
pub mod kv;
#[cfg(feature = "leveldb")]
mod leveldb;
#[cfg(feature = "memory")]
mod memory;
mod names;
mod selection;
#[cfg(feature = "sql")]
pub mod sql;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "wal")]
mod wal;

#[cfg(feature = "leveldb")]
pub use self::leveldb::LevelDb;
#[cfg(feature = "memory")]
pub use self::memory::{Memory, MemoryDisk};
#[cfg(feature = "sqlite")]
pub use self::sqlite::Sqlite;
#[cfg(feature = "wal")]
pub use self::wal::{Wal, WalOptions};
pub use self::{
    backend::{Backend, UnknownBackend},
    selection::open,
};

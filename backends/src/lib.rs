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
//! These backends store the log. Two modules store a service's own state instead, with any of them as the log:
//!
//! | module | feature | the state is in |
//! |---|---|---|
//! | `kv` | `kv` | a key-value engine: memory, LevelDB (with `leveldb`), redb (with `redb`) or a plug-in |
//! | `sql` | `sql`, not `sqlite` | a SQLite database |
//!
//! A full disk is not fatal: a batch that does not fit is returned to the caller
//! ([`NoRoom`](paxos::StorageError::NoRoom)), reads continue, and the store can still be opened. The
//! exception is that `sqlite` and `leveldb` fail if another program uses up the space after they have checked
//! for it and before they write.

#[doc(hidden)]
pub mod internal;
#[cfg(feature = "kv")]
pub mod kv;
mod log;
#[cfg(any(feature = "sql", feature = "verified-redb"))]
mod page_checksums;
#[cfg(feature = "sql")]
pub mod sql;
#[cfg(feature = "verified-redb")]
mod verified_redb;

#[cfg(feature = "leveldb")]
pub use self::log::LevelDb;
#[cfg(feature = "sqlite")]
pub use self::log::Sqlite;
#[cfg(feature = "wal")]
pub use self::log::Wal;
pub use self::log::{Backend, UnknownBackend, open};
#[cfg(feature = "memory")]
pub use self::log::{Memory, MemoryDisk};

//! The implementations of [`Storage`](paxos::Storage), which keep a node's log: `memory`, `wal`, `leveldb` and `sqlite`.
//!
//! `durable` has what the last three share, and `selection` opens a backend by its name.

mod backend;
mod built_in;
#[cfg(any(feature = "leveldb", feature = "sqlite", feature = "wal"))]
mod durable;
#[cfg(any(feature = "leveldb", feature = "sqlite", feature = "wal"))]
pub(crate) mod files;
#[cfg(feature = "leveldb")]
pub(crate) mod leveldb;
#[cfg(feature = "memory")]
mod memory;
mod names;
pub(crate) mod selection;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "wal")]
pub(crate) mod wal;

#[cfg(feature = "leveldb")]
pub use self::leveldb::LevelDb;
#[cfg(feature = "memory")]
pub use self::memory::{Memory, MemoryDisk};
#[cfg(feature = "sqlite")]
pub use self::sqlite::Sqlite;
#[cfg(feature = "wal")]
pub use self::wal::Wal;
pub use self::{
    backend::{Backend, UnknownBackend},
    selection::open,
};

//! Replicates a service whose state is in a key-value engine (feature `kv`).
//!
//! Implement [`KvService`], and [`open`] a directory with an engine. The manual has a tutorial and the limits:
//! `paxos/book/library/key-value.md`.
//!
//! Commands change a buffer in memory, which a thread commits to the engine in large batches. The log makes the rest durable.

mod allowance;
mod base;
#[cfg(feature = "testing")]
mod conformance;
mod contents;
mod engine;
mod fault;
mod generation;
mod generations;
mod import;
mod key;
mod layers;
#[cfg(feature = "leveldb")]
mod leveldb;
mod lock;
mod machine;
mod memory;
mod record;
#[cfg(feature = "redb")]
mod redb;
pub(crate) mod selection;
mod service;
mod snapshot;
mod store;
mod transaction;
mod verified;
mod view;

#[cfg(feature = "testing")]
pub use self::conformance::check_engine;
#[cfg(feature = "leveldb")]
pub use self::leveldb::LEVELDB;
#[cfg(feature = "redb")]
pub use self::redb::REDB;
pub use self::{
    engine::{Engine, EnginePlugin, EngineView, Scan, Visit},
    fault::{Error, Fault},
    import::Import,
    key::{AsKey, Key, StartsWith},
    machine::{Handle, KvMachine},
    memory::MEMORY,
    selection::open,
    service::{KvService, Outcome},
    transaction::Transaction,
    view::{Keys, Range, Table, View},
};

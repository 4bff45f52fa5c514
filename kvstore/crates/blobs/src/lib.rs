//! Storage for the values that `kvstore` keeps on disk: immutable blobs under ids that are never reused.
//!
//! ```
//! use kvstore_blobs::{BlobId, BlobStore, MemoryBlobs};
//!
//! let store = MemoryBlobs::new();
//! let id = BlobId::new(0, 1);
//! store.put(&[(id, b"value")])?;
//! store.sync()?;
//! assert_eq!(store.get(id)?.as_deref(), Some(&b"value"[..]));
//! # std::io::Result::Ok(())
//! ```
//!
//! | Store | Feature | |
//! |---|---|---|
//! | [`MemoryBlobs`] | | for tests: simulates crashes and disk faults |
//! | `FjallBlobs` | `fjall` | an LSM tree with key-value separation; the default of `kvstore` |
//! | `RedbBlobs` | `redb` | a copy-on-write B-tree in one file |
//!
//! To add an engine, implement [`BlobStore`], check it with [`conformance`], register it as a [`BlobPlugin`],
//! and compare it with the others using `paxos_benches::blobs`.

pub mod conformance;
mod engine;
#[cfg(any(feature = "fjall", feature = "redb"))]
mod files;
#[cfg(feature = "fjall")]
mod fjall;
mod memory;
mod plugin;
#[cfg(feature = "redb")]
mod redb;
mod store;

#[cfg(feature = "fjall")]
pub use self::fjall::FjallBlobs;
#[cfg(feature = "redb")]
pub use self::redb::RedbBlobs;
pub use self::{
    engine::{Engine, UnknownEngine},
    memory::{MemoryBlobs, Operation},
    plugin::{BlobPlugin, OpenBlobs},
    store::{BlobId, BlobStore, ids},
};

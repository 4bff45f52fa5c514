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

mod memory;
mod store;

pub use memory::{MemoryBlobs, Operation};
pub use store::{BlobId, BlobStore, ids};

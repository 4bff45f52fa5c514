//! `kvstore::shards`, which is now part of [`kvstore_engine`].

pub use kvstore_engine::{HASH_SLOTS, Shards, hash_slot, tagged_slot};

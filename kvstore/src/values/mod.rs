//! Values on disk (`--value-cache`): the store's place in the data directory, and its statistics.
//!
//! The engine decides which values are in memory. `node::values` opens, maintains and repairs the store.

mod directory;
mod store;

pub(crate) use self::{
    directory::{ABANDONED, DAMAGED, ValueDirectory},
    store::{ValueCacheReport, ValueStore},
};

//! The memory that a key is charged for.
//!
//! The charge models the allocations that hold the key, but depends only on its content and not on its
//! current layout. All replicas therefore report the same usage, and fill up at the same log position.
//! From cluster version 5 on, replies depend on it, so a change to it needs a new cluster version.

use super::{
    chunks::CHUNK_BYTES, kind::Kind, record::Record, size_class::allocation, string::MAX_FLAT_BYTES,
};

/// A record's entry in its hash slot, with its share of the tree's nodes and spare capacity.
const SLOT_ENTRY_BYTES: usize = 32;

/// The reference count and the header that precede the key.
const RECORD_HEAD_BYTES: usize = 28;

const EXPIRY_BYTES: usize = 8;

/// The allocations that a long string or a large collection needs regardless of its size.
const LARGE_VALUE_BYTES: usize = 256;

/// A chunk's allocation, and its entry in a branch.
const CHUNK_FOOTPRINT: usize = 4_096 + 20;

/// A collection within these limits shares the allocation of its key.
const MAX_PACKED_ROWS: usize = 64;
const MAX_PACKED_BYTES: usize = 4 << 10;

/// A typical leaf of a table is three quarters full.
const LEAF_ROWS: usize = 48;
const LEAF_BYTES: usize = 3 << 10;

/// A leaf's header, its spare capacity and its entry in a branch.
const LEAF_OVERHEAD_BYTES: usize = 200;

impl Record {
    /// The bytes that this key counts for in `used_memory`, including its entries in the indexes.
    #[inline]
    pub(crate) fn footprint(&self) -> u64 {
        let key = self.key().len();
        let value = self.value_bytes();
        let kind = self.kind();
        let (expiry, expiry_index) = match self.expires_at() {
            Some(_) => (EXPIRY_BYTES, table_footprint(1, 2 + EXPIRY_BYTES + key)),
            None => (0, 0),
        };
        let head = RECORD_HEAD_BYTES + expiry + key;
        let record = match kind {
            Kind::String if value <= MAX_FLAT_BYTES => allocation(head + value),
            Kind::String => head + LARGE_VALUE_BYTES + value.div_ceil(CHUNK_BYTES) * CHUNK_FOOTPRINT,
            _ => match self.element_count() {
                ..=MAX_PACKED_ROWS if value <= MAX_PACKED_BYTES => {
                    allocation(head + 2 * kind.tables() + value)
                }
                members if kind == Kind::Zset => {
                    head + LARGE_VALUE_BYTES + table_footprint(2 * members, value)
                }
                rows => head + LARGE_VALUE_BYTES + table_footprint(rows, value),
            },
        };
        (SLOT_ENTRY_BYTES + record + expiry_index) as u64
    }

    /// Approximates [`footprint`](Self::footprint), usually without a cache miss.
    pub(super) fn approximate_footprint(&self) -> u64 {
        match self.inline_bytes() {
            0 => self.footprint(),
            bytes => (SLOT_ENTRY_BYTES + allocation(size_of::<usize>() + bytes)) as u64,
        }
    }
}

/// On average, size classes add an eighth to the leaves.
fn table_footprint(rows: usize, bytes: usize) -> usize {
    let overhead = (rows * LEAF_OVERHEAD_BYTES / LEAF_ROWS).max(bytes * LEAF_OVERHEAD_BYTES / LEAF_BYTES);
    bytes + bytes / 8 + overhead
}

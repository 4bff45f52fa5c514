//! A key that may be evicted.

use super::record::Record;

/// Identifies a key without its name, so that sampling does not have to read the record's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Victim {
    pub(crate) database: u8,
    pub(crate) slot: u16,
    pub(crate) hash: u64,
}

impl Victim {
    pub(crate) const BYTES: usize = 11;

    /// The form in which [`EVICT`](crate::op::EVICT) takes it.
    pub fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [self.database; Self::BYTES];
        bytes[1..3].copy_from_slice(&self.slot.to_le_bytes());
        bytes[3..].copy_from_slice(&self.hash.to_le_bytes());
        bytes
    }

    pub(crate) const fn decode([database, low, high, hash @ ..]: [u8; Self::BYTES]) -> Self {
        Self { database, slot: u16::from_le_bytes([low, high]), hash: u64::from_le_bytes(hash) }
    }
}

/// A key that may be evicted.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The key.
    pub victim: Victim,
    /// The memory that evicting it frees, approximately.
    pub bytes: u64,
    /// The policy evicts the candidates with the highest values first.
    pub coldness: u64,
}

impl Candidate {
    pub(super) fn of(database: u8, slot: u16, record: &Record) -> Self {
        let victim = Victim { database, slot, hash: record.hash };
        Self { victim, bytes: record.approximate_footprint(), coldness: 0 }
    }
}

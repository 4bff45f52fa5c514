//! Tracks the progress of a snapshot transfer, for all stores.

use alloc::format;

use super::{Chunk, Received, SnapshotError};
use crate::types::{GroupId, Slot};

/// The first `bytes` bytes of a snapshot of `total` bytes have been stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) upto: Slot,
    pub(super) total: u64,
    pub(super) bytes: u64,
}

impl Progress {
    /// Whether the chunk belongs to this snapshot.
    pub(super) fn is_of(&self, upto: Slot, chunk: &Chunk) -> bool {
        (self.upto, self.total) == (upto, chunk.total)
    }

    /// Whether the chunk starts where the stored bytes end, and so must be appended. Other chunks are
    /// ignored.
    pub(super) fn continues(
        &self,
        group: GroupId,
        offset: u64,
        chunk: &Chunk,
    ) -> Result<bool, SnapshotError> {
        let remaining = self.total.saturating_sub(self.bytes);
        if offset == self.bytes && chunk.data.len() as u64 > remaining {
            return Err(SnapshotError::Damaged {
                group,
                upto: self.upto,
                detail: format!("a peer sent more than its {} bytes", self.total),
            });
        }
        Ok(offset == self.bytes)
    }

    /// The progress to report, or `None` if all bytes have arrived.
    pub(super) fn unfinished(&self) -> Option<Received> {
        (self.bytes < self.total).then_some(Received::UpTo(self.bytes))
    }
}

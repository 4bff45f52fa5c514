//! Merges the writes of several groups into one storage write.

use std::{mem, vec::Vec};

use super::{super::load::Range, Write};
use crate::types::{WriteBatch, WriteOp};

#[derive(Default)]
pub(super) struct Merged {
    pub(super) writes: Vec<Write>,
    pub(super) bytes: usize,
    pub(super) sync: bool,
}

impl Merged {
    pub(super) fn add(&mut self, write: Write) {
        self.bytes += write.ops.iter().map(WriteOp::entry_bytes).sum::<usize>();
        self.sync |= write.sync;
        self.writes.push(write);
    }

    pub(super) fn changes(&self, range: &Range) -> bool {
        self.writes.iter().any(|write| changes(&write.ops, range))
    }

    /// Takes all operations, sorted by group so that the store visits each group once.
    pub(super) fn take_batch(&mut self) -> WriteBatch {
        self.writes.sort_by_key(|write| write.group);
        let mut ops = Vec::with_capacity(self.writes.iter().map(|write| write.ops.len()).sum());
        for write in &mut self.writes {
            ops.append(&mut write.ops);
        }
        self.bytes = 0;
        WriteBatch { sync: mem::take(&mut self.sync), ops }
    }
}

/// Whether `ops` affect a read of `range`. Trims do not, since trimmed entries are never read.
pub(super) fn changes(ops: &[WriteOp], range: &Range) -> bool {
    ops.iter().filter(|op| op.group() == range.group).any(|op| match op {
        WriteOp::Accept { slot, .. } => (range.first..=range.last).contains(slot),
        WriteOp::RemoveGroup { .. } => true,
        WriteOp::HardState { .. } | WriteOp::Trim { .. } => false,
    })
}

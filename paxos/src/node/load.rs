//! Reading entries back from the store.

use std::{boxed::Box, string::String, vec::Vec};

use crate::types::{Accepted, GroupId, Slot};

/// What a read has found.
#[derive(Default)]
pub(super) struct Loaded {
    /// The entries, up to the first damaged slot.
    pub(super) entries: Vec<(Slot, Accepted)>,
    /// The run of damaged slots behind them.
    pub(super) damaged: Vec<Slot>,
    /// What the store said of it.
    pub(super) why: String,
}

impl Loaded {
    /// The last slot that was read or found damaged.
    pub(super) fn last(&self) -> Option<Slot> {
        self.entries.last().map(|(slot, _)| *slot).max(self.damaged.last().copied())
    }
}

/// What to read: at least the first entry of these slots, further ones within the bytes.
#[derive(Clone, Copy)]
pub(super) struct Range {
    pub(super) group: GroupId,
    pub(super) first: Slot,
    pub(super) last: Slot,
    pub(super) max_bytes: usize,
}

/// A read, answered by a call; not at all if the store has failed.
pub(super) struct Load {
    pub(super) range: Range,
    pub(super) done: Box<dyn FnOnce(Loaded) + Send>,
}

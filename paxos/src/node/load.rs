//! Reading entries back from the store.

use std::{boxed::Box, string::String, vec::Vec};

use crate::types::{Accepted, GroupId, Slot};

/// The result of a log read.
#[derive(Default)]
pub(super) struct Loaded {
    /// The entries, up to the first damaged slot.
    pub(super) entries: Vec<(Slot, Accepted)>,
    /// The consecutive damaged slots after `entries`.
    pub(super) damaged: Vec<Slot>,
    /// The store's description of the damage.
    pub(super) why: String,
}

impl Loaded {
    /// The last slot that was read or found damaged.
    pub(super) fn last(&self) -> Option<Slot> {
        self.entries.last().map(|(slot, _)| *slot).max(self.damaged.last().copied())
    }
}

/// The slots to read. The first entry is always returned, and further ones up to `max_bytes`.
#[derive(Clone, Copy)]
pub(super) struct Range {
    pub(super) group: GroupId,
    pub(super) first: Slot,
    pub(super) last: Slot,
    pub(super) max_bytes: usize,
}

/// A log read. `done` receives the result, and is never called if the store has failed.
pub(super) struct Load {
    pub(super) range: Range,
    pub(super) done: Box<dyn FnOnce(Loaded) + Send>,
}

//! Reading entries back from the store.

use std::boxed::Box;

use crate::{
    host::Loaded,
    types::{GroupId, Slot},
};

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

//! What the initial state of a typed service reveals about the cost of its digests and snapshots.

use std::{boxed::Box, vec};

use super::{
    TypedStateMachine,
    codec::{self, SHALLOW},
    digest,
};

const MAX_INITIAL_BYTES: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(super) struct Profile<M> {
    /// The digest is not that of the whole state, so it is cheaper than a clone.
    pub(super) has_own_digest: bool,
    /// The initial state, if it is small. It can stand in for any state that `is_same` does not distinguish from it, which
    /// by default is every state.
    pub(super) initial: Option<Box<M>>,
}

impl<M: TypedStateMachine> Profile<M> {
    pub(super) fn of(initial: &M) -> Self {
        let fits = |bytes| codec::write(initial, &mut vec![0; bytes][..], SHALLOW).is_ok();
        let is_small = fits(1 << 10) || fits(MAX_INITIAL_BYTES);
        Self { has_own_digest: has_own_digest(initial), initial: is_small.then(|| Box::new(initial.clone())) }
    }
}

pub(super) fn has_own_digest(initial: &impl TypedStateMachine) -> bool {
    initial.digest().is_none_or(|own| Some(own) != digest(initial))
}

//! The value of one setting that can change while the node runs.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// A value that can change at any time. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tuned(Arc<AtomicU64>);

impl Tuned {
    pub(crate) fn new(value: u64) -> Self {
        Self(Arc::new(AtomicU64::new(value)))
    }

    /// The current value.
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Changes the value, with immediate effect.
    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }
}

//! Tracks which of a group's writes are durable.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crate::core::PersistId;

/// The value of `awaited` while the group is not waiting for a write.
const NOTHING: u64 = u64::MAX;

/// The last durable write, published by the storage thread. The group checks it whenever it runs, and is
/// woken only for a write that it awaits.
#[derive(Debug)]
pub(super) struct Durable {
    upto: AtomicU64,
    awaited: AtomicU64,
}

impl Durable {
    pub(super) const fn new() -> Self {
        Self { upto: AtomicU64::new(0), awaited: AtomicU64::new(NOTHING) }
    }

    /// The last durable write. All earlier writes are durable too.
    pub(super) fn upto(&self) -> PersistId {
        PersistId(self.upto.load(SeqCst))
    }

    /// Marks all writes up to `upto` as durable. Returns whether the group must be woken.
    pub(super) fn advance(&self, upto: PersistId) -> bool {
        self.upto.store(upto.0, SeqCst);
        let awaited = self.awaited.load(SeqCst);
        // If the exchange fails, the group has called `wake_for` again and has seen the new `upto`.
        awaited <= upto.0 && self.awaited.compare_exchange(awaited, NOTHING, SeqCst, SeqCst).is_ok()
    }

    /// Sets the write to wake the group for. Returns `true` if it is already durable, in which case the group
    /// must not wait for a wakeup.
    pub(super) fn wake_for(&self, write: Option<PersistId>) -> bool {
        let awaited = write.map_or(NOTHING, |write| write.0);
        self.awaited.store(awaited, SeqCst);
        self.upto.load(SeqCst) >= awaited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_woken_once_and_only_for_the_write_that_it_waits_for() {
        let durable = Durable::new();
        assert!(!durable.advance(PersistId(1)), "no write is awaited");
        assert!(durable.wake_for(Some(PersistId(1))), "the write is already durable");
        assert!(!durable.wake_for(Some(PersistId(3))));
        assert!(!durable.advance(PersistId(2)));
        assert!(durable.advance(PersistId(4)));
        assert!(!durable.advance(PersistId(5)), "the group was already woken");
        assert!(!durable.wake_for(None));
        assert!(!durable.advance(PersistId(6)));
        assert_eq!(durable.upto(), PersistId(6));
    }
}

//! What the readers of the applied log need from a replica.

use alloc::vec::Vec;

use super::{PersistId, Replica};
use crate::{
    snapshot::Origins,
    types::{Entry, Slot},
};

/// Where a run of chosen entries is.
pub(crate) enum Tail {
    Cached(Vec<Entry>),
    /// The store has the chosen entries up to this slot. Above it, the store may still hold other values.
    Stored(Slot),
}

impl Replica {
    /// The last slot that has been emitted for the state machine, and the duplicate filter after it.
    pub(crate) const fn origins(&self) -> (Slot, &Origins) {
        (self.base.applying.applied(), self.base.applying.origins())
    }

    pub(crate) const fn trimmed(&self) -> Slot {
        self.base.log.trimmed()
    }

    /// Writes the commit index with a sync. Once that write is durable, the chosen entries survive a restart
    /// even if a snapshot covers them.
    pub(crate) fn sync_commit_index(&mut self) -> PersistId {
        self.base.needs_flush = true;
        self.base.log.write_hard_state()
    }

    /// The start of `first..=last`, which must be chosen and not trimmed.
    pub(crate) fn tail(&self, first: Slot, last: Slot, max_bytes: usize) -> Tail {
        let log = &self.base.log;
        if first < log.first_in_memory() {
            return Tail::Stored(last.min(log.first_in_memory().previous()));
        }
        Tail::Cached(log.run(first, last.next(), max_bytes).map(|accepted| accepted.entry.clone()).collect())
    }
}

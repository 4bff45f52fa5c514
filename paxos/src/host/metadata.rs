//! One group's small records in the snapshot store.

use std::sync::{Arc, Mutex, MutexGuard, Weak};

use super::store;
use crate::{
    snapshot::{Metadata, SnapshotError, SnapshotStore},
    support::unwind::lock,
    types::GroupId,
};

/// Orders the writes of a group's [`Metadata`], and rejects them once the group has stopped.
pub(crate) struct GroupMetadata {
    pub(super) group: GroupId,
    /// Weak, because a group's handles may outlive the node, and the store locks its directory.
    store: Option<Weak<dyn SnapshotStore>>,
    is_open: Mutex<bool>,
}

impl GroupMetadata {
    pub(crate) fn new(store: Option<&Arc<dyn SnapshotStore>>, group: GroupId) -> Arc<Self> {
        let store = store.filter(|store| store.metadata().is_some()).map(Arc::downgrade);
        Arc::new(Self { group, store, is_open: Mutex::new(true) })
    }

    pub(super) const fn has_store(&self) -> bool {
        self.store.is_some()
    }

    /// Blocks while another thread writes.
    pub(super) fn lock(&self) -> Locked<'_> {
        Locked { metadata: self, is_open: lock(&self.is_open) }
    }

    /// Waits for the current write, and prevents all further ones.
    pub(super) fn close(&self) {
        *lock(&self.is_open) = false;
    }
}

pub(super) struct Locked<'a> {
    metadata: &'a GroupMetadata,
    is_open: MutexGuard<'a, bool>,
}

impl Locked<'_> {
    /// `None` if there is no store, or it is closed.
    pub(super) fn store(&self) -> Option<Arc<dyn SnapshotStore>> {
        self.metadata.store.as_ref().filter(|_| *self.is_open)?.upgrade()
    }

    pub(super) fn write(&self, kind: Metadata, bytes: &[u8]) -> Result<(), SnapshotError> {
        // Without a store, a replica can still follow skips: its peers repeat them after a restart.
        if !self.metadata.has_store() {
            return Ok(());
        }
        let store = self.store();
        let records = store.as_deref().and_then(SnapshotStore::metadata);
        let records = records.ok_or_else(|| SnapshotError::Stopped("its store is closed".into()))?;
        store::call(|| records.write_metadata(self.metadata.group, kind, bytes))
    }
}

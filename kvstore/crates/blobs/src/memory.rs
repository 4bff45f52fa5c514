//! A blob store in memory that can simulate crashes and disk faults.

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;

use crate::{BlobId, BlobStore};

/// A method of [`BlobStore`], for [`MemoryBlobs::fail`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// [`BlobStore::put`].
    Put,
    /// [`BlobStore::get`].
    Get,
    /// [`BlobStore::delete`].
    Delete,
    /// [`BlobStore::sync`].
    Sync,
    /// [`BlobStore::list`].
    List,
}

/// A blob store for tests. Clones share their contents, so a test can keep one to inject faults.
#[derive(Clone, Default)]
pub struct MemoryBlobs(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    blobs: BTreeMap<BlobId, Bytes>,
    /// For each id that changed since the last sync, what it held at that sync.
    undo: BTreeMap<BlobId, Option<Bytes>>,
    failing: Vec<Operation>,
    reads: u64,
}

impl State {
    /// Returns the previous contents.
    fn replace(&mut self, id: BlobId, blob: Option<Bytes>) -> Option<Bytes> {
        match blob {
            Some(blob) => self.blobs.insert(id, blob),
            None => self.blobs.remove(&id),
        }
    }

    fn write(&mut self, id: BlobId, blob: Option<Bytes>) {
        let previous = self.replace(id, blob);
        self.undo.entry(id).or_insert(previous);
    }
}

impl MemoryBlobs {
    /// An empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of blobs.
    pub fn len(&self) -> usize {
        self.state().blobs.len()
    }

    /// Whether the store holds no blob.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of successful calls of [`BlobStore::get`].
    pub fn reads(&self) -> u64 {
        self.state().reads
    }

    /// Undoes every put and delete since the last sync, as a power failure may.
    pub fn crash(&self) {
        let mut state = self.state();
        for (id, blob) in std::mem::take(&mut state.undo) {
            state.replace(id, blob);
        }
    }

    /// Makes every call of `operation` fail without effect, until [`heal`](Self::heal).
    pub fn fail(&self, operation: Operation) {
        self.state().failing.push(operation);
    }

    /// Ends all failures that [`fail`](Self::fail) started.
    pub fn heal(&self) {
        self.state().failing.clear();
    }

    /// Flips one bit of a blob. Returns `false` if the blob is missing or empty.
    pub fn corrupt(&self, id: BlobId) -> bool {
        let mut state = self.state();
        let Some(blob) = state.blobs.get_mut(&id).filter(|blob| !blob.is_empty()) else { return false };
        let mut damaged = blob.to_vec();
        damaged[blob.len() / 2] ^= 1;
        *blob = damaged.into();
        true
    }

    /// Removes a blob permanently, as a faulty engine might. Returns whether it existed.
    pub fn lose(&self, id: BlobId) -> bool {
        let mut state = self.state();
        state.undo.remove(&id);
        state.blobs.remove(&id).is_some()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self, operation: Operation) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state();
        if state.failing.contains(&operation) {
            return Err(io::Error::other(format!("injected failure of {operation:?}")));
        }
        Ok(state)
    }
}

impl fmt::Debug for MemoryBlobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryBlobs").field("len", &self.len()).finish()
    }
}

impl BlobStore for MemoryBlobs {
    fn put(&self, blobs: &[(BlobId, &[u8])]) -> io::Result<()> {
        let mut state = self.begin(Operation::Put)?;
        for &(id, blob) in blobs {
            state.write(id, Some(Bytes::copy_from_slice(blob)));
        }
        Ok(())
    }

    fn get(&self, id: BlobId) -> io::Result<Option<Bytes>> {
        let mut state = self.begin(Operation::Get)?;
        state.reads += 1;
        Ok(state.blobs.get(&id).cloned())
    }

    fn delete(&self, ids: &[BlobId]) -> io::Result<()> {
        let mut state = self.begin(Operation::Delete)?;
        for &id in ids {
            state.write(id, None);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.begin(Operation::Sync)?.undo.clear();
        Ok(())
    }

    fn list(&self, from: BlobId, limit: usize) -> io::Result<Vec<BlobId>> {
        let state = self.begin(Operation::List)?;
        let group = state.blobs.range(from..=BlobId::new(from.group, u64::MAX));
        Ok(group.map(|(&id, _)| id).take(limit).collect())
    }

    fn disk_usage(&self) -> io::Result<u64> {
        Ok(self.state().blobs.values().map(|blob| blob.len() as u64).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: BlobId = BlobId::new(0, 1);
    const NEW: BlobId = BlobId::new(0, 2);

    #[test]
    fn it_conforms() {
        crate::conformance::check(&MemoryBlobs::new());
    }

    #[test]
    fn a_crash_undoes_what_was_not_synced() {
        let store = MemoryBlobs::new();
        store.put(&[(OLD, b"old")]).unwrap();
        store.sync().unwrap();
        store.delete(&[OLD]).unwrap();
        store.put(&[(NEW, b"new")]).unwrap();
        store.crash();
        assert_eq!(store.get(OLD).unwrap().unwrap(), "old");
        assert_eq!(store.get(NEW).unwrap(), None);
    }

    #[test]
    fn a_failed_sync_makes_nothing_durable() {
        let store = MemoryBlobs::new();
        store.put(&[(NEW, b"new")]).unwrap();
        store.fail(Operation::Sync);
        assert!(store.sync().is_err());
        store.crash();
        store.heal();
        store.sync().unwrap();
        assert!(store.is_empty());
    }

    #[test]
    fn blobs_can_be_corrupted_and_lost() {
        let store = MemoryBlobs::new();
        store.put(&[(OLD, b"old"), (NEW, b"new")]).unwrap();
        assert!(store.corrupt(OLD) && store.lose(NEW));
        assert_eq!(store.get(OLD).unwrap().unwrap(), "omd");
        assert_eq!(store.get(NEW).unwrap(), None);
    }
}

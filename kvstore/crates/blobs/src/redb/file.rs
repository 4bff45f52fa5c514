//! The file under a redb database, which stays readable when the disk is full.
//!
//! After one failed write, redb fails every read that misses its cache. [`File`] therefore hides the failure
//! from redb: it stops changing the file, which leaves it as a crash would, and keeps the remaining writes in
//! memory. The store checks for the failure around each transaction, so these writes are limited to one
//! transaction and redb's write buffer.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs, io,
    path::Path,
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard},
};

use redb::{BackendError, StorageBackend, backends::FileBackend};

const PAGE_BYTES: u64 = 4096;

/// Clones share the file.
#[derive(Clone, Debug)]
pub(super) struct File(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    disk: Box<dyn StorageBackend>,
    unwritten: RwLock<Option<Unwritten>>,
}

/// The changes since the first failure.
#[derive(Debug)]
struct Unwritten {
    error: io::Error,
    len: u64,
    /// The bytes on disk that are still part of the file.
    disk_len: u64,
    /// By offset.
    pages: BTreeMap<u64, Vec<u8>>,
}

impl File {
    /// Opens or creates the file, and locks it.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = fs::File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        // Some file systems have no locks.
        if matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, "another process has the store open"));
        }
        Ok(Self::new(FileBackend::new(file)))
    }

    pub(super) fn new(disk: impl StorageBackend) -> Self {
        Self(Arc::new(Shared { disk: Box::new(disk), unwritten: RwLock::default() }))
    }

    /// Fails if any write has failed.
    pub(super) fn check(&self) -> io::Result<()> {
        match &*self.unwritten() {
            Some(Unwritten { error, .. }) => Err(io::Error::new(error.kind(), error.to_string())),
            None => Ok(()),
        }
    }

    fn unwritten(&self) -> RwLockReadGuard<'_, Option<Unwritten>> {
        self.0.unwritten.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes a change on disk, or in memory if that or an earlier change has failed.
    fn change(
        &self,
        on_disk: impl FnOnce(&dyn StorageBackend) -> Result<(), BackendError>,
        in_memory: impl FnOnce(&mut Unwritten, &dyn StorageBackend) -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        let disk = &*self.0.disk;
        // Holding the lock keeps this change from reaching the disk after a failure has been recorded.
        let earlier = self.unwritten();
        let error = match earlier.is_none().then(|| on_disk(disk)) {
            Some(Err(BackendError::Io(error))) => Some(error),
            Some(result) => return result,
            None => None,
        };
        drop(earlier);
        let mut unwritten = self.0.unwritten.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(error) = error.filter(|_| unwritten.is_none()) {
            let len = disk.len()?;
            *unwritten = Some(Unwritten { error, len, disk_len: len, pages: BTreeMap::new() });
        }
        unwritten.as_mut().map_or(Ok(()), |unwritten| in_memory(unwritten, disk))
    }
}

/// Splits `len` bytes at `offset` at the page boundaries. Yields each page's offset, the start within that
/// page, and the range within the `len` bytes.
fn split(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let end = offset + len as u64;
    (offset - offset % PAGE_BYTES..end).step_by(PAGE_BYTES as usize).map(move |page| {
        let from = page.max(offset);
        let to = end.min(page + PAGE_BYTES);
        (page, (from - page) as usize, (from - offset) as usize..(to - offset) as usize)
    })
}

/// Reads from a disk that is followed by zeros from `disk_len` on.
fn read_padded(
    disk: &dyn StorageBackend,
    disk_len: u64,
    offset: u64,
    out: &mut [u8],
) -> Result<(), BackendError> {
    let (stored, zeros) = out.split_at_mut(disk_len.saturating_sub(offset).min(out.len() as u64) as usize);
    zeros.fill(0);
    if stored.is_empty() { Ok(()) } else { disk.read(offset, stored) }
}

impl Unwritten {
    fn read(&self, disk: &dyn StorageBackend, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        read_padded(disk, self.disk_len, offset, out)?;
        for (page, start, range) in split(offset, out.len()) {
            if let Some(page) = self.pages.get(&page) {
                out[range.clone()].copy_from_slice(&page[start..start + range.len()]);
            }
        }
        Ok(())
    }

    fn write(&mut self, disk: &dyn StorageBackend, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        for (page, start, range) in split(offset, data.len()) {
            let bytes = match self.pages.entry(page) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let mut bytes = vec![0; PAGE_BYTES as usize];
                    read_padded(disk, self.disk_len, page, &mut bytes)?;
                    entry.insert(bytes)
                }
            };
            bytes[start..start + range.len()].copy_from_slice(&data[range]);
        }
        self.len = self.len.max(offset + data.len() as u64);
        Ok(())
    }

    /// `len` is a multiple of the page size.
    fn set_len(&mut self, len: u64) {
        self.len = len;
        self.disk_len = self.disk_len.min(len);
        self.pages.retain(|page, _| *page < len);
    }
}

impl StorageBackend for File {
    fn len(&self) -> Result<u64, BackendError> {
        self.unwritten().as_ref().map_or_else(|| self.0.disk.len(), |unwritten| Ok(unwritten.len))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        match &*self.unwritten() {
            Some(unwritten) => unwritten.read(&*self.0.disk, offset, out),
            None => self.0.disk.read(offset, out),
        }
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let in_memory = |unwritten: &mut Unwritten, _: &dyn StorageBackend| {
            unwritten.set_len(len);
            Ok(())
        };
        self.change(|disk| disk.set_len(len), in_memory)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.change(StorageBackend::sync_data, |_, _| Ok(()))
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.change(|disk| disk.write(offset, data), |unwritten, disk| unwritten.write(disk, offset, data))
    }
}

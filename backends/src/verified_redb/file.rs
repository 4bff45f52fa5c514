//! The backend between redb and its file.

use std::{
    io,
    ops::Bound,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use redb::{BackendError, StorageBackend};

use super::{
    expectations::{Expectations, Expected},
    format::{HEADER_BYTES, Header, PAGE_BYTES},
};

/// Fails a read with [`InvalidData`](io::ErrorKind::InvalidData) unless the page is the one that redb means. Clones share the file.
#[derive(Clone, Debug)]
pub struct VerifiedFile(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    disk: Box<dyn StorageBackend>,
    path: PathBuf,
    state: Mutex<State>,
    damage: OnceLock<String>,
}

#[derive(Debug)]
struct State {
    /// As it was read or last written.
    header: Header,
    pages: Expectations,
}

impl VerifiedFile {
    /// `disk` is the file at `path`, which no other process may have open.
    pub fn new(disk: impl StorageBackend, path: &Path) -> Result<Self, BackendError> {
        let mut header = Header([0; HEADER_BYTES]);
        if disk.len()? >= HEADER_BYTES as u64 {
            disk.read(0, &mut header.0)?;
        }
        let mut pages = Expectations::new(path.with_extension("scratch"));
        header.roots().into_iter().flatten().for_each(|root| pages.set(root.offset, Expected::linked(root)));
        let state = Mutex::new(State { header, pages });
        let this = Self(Arc::new(Shared {
            disk: Box::new(disk),
            path: path.into(),
            state,
            damage: OnceLock::new(),
        }));
        if header.has_damaged_version() { Err(this.reject(0)) } else { Ok(this) }
    }

    /// Fails once a page has been damaged. redb itself reports that only to the first reader.
    pub fn check(&self) -> io::Result<()> {
        self.0.damage.get().map_or(Ok(()), |why| Err(io::Error::new(io::ErrorKind::InvalidData, why.clone())))
    }

    pub(super) fn reject(&self, offset: u64) -> BackendError {
        let why =
            format!("page {} of {} does not match its checksum", offset / PAGE_BYTES, self.0.path.display());
        io::Error::new(io::ErrorKind::InvalidData, self.0.damage.get_or_init(|| why).clone()).into()
    }

    pub(super) fn header(&self) -> Header {
        self.state().header
    }

    pub(super) fn disk(&self) -> &dyn StorageBackend {
        &*self.0.disk
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

macro_rules! forward_locks {
    ($($method:ident -> $result:ty;)*) => {$(
        fn $method(&self, start: Bound<u64>, end: Bound<u64>) -> Result<$result, BackendError> {
            self.disk().$method(start, end)
        }
    )*};
}

impl StorageBackend for VerifiedFile {
    /// No page is reused while its parent can be read, so a parent never overrides a later write.
    fn read(&self, offset: u64, page: &mut [u8]) -> Result<(), BackendError> {
        self.disk().read(offset, page)?;
        if offset < PAGE_BYTES {
            return Ok(());
        }
        let expected = self.state().pages.get(offset);
        match expected {
            Some(expected) if !expected.matches(page) => return Err(self.reject(offset)),
            Some(Expected::Written(_)) => {}
            Some(Expected::Linked(_, tree)) => {
                let State { header, pages } = &mut *self.state();
                let children = header.children(page, tree).unwrap_or_default();
                children.iter().for_each(|(child, _)| pages.set(child.offset, Expected::linked(*child)));
                // They need not be set again.
                if !children.is_empty() {
                    pages.set(offset, Expected::written(page));
                }
            }
            // redb has verified the whole file.
            None => self.state().pages.set(offset, Expected::written(page)),
        }
        Ok(())
    }

    fn write(&self, offset: u64, page: &[u8]) -> Result<(), BackendError> {
        if offset >= PAGE_BYTES {
            let expected = Expected::written(page);
            self.state().pages.set(offset, expected);
        } else if let (0, Some(header)) = (offset, page.first_chunk()) {
            self.state().header = Header(*header);
        }
        self.disk().write(offset, page)
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.disk().len()
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.disk().set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.disk().sync_data()
    }

    fn close(&self) -> Result<(), BackendError> {
        self.disk().close()
    }

    forward_locks! {
        try_lock_range -> bool;
        try_lock_shared_range -> bool;
        lock_range -> ();
        lock_shared_range -> ();
        unlock_range -> ();
        query_lock_range -> bool;
    }
}

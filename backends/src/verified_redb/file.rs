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
    format::{HEADER_BYTES, Header, PAGE_BYTES, VERSION},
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
    /// Whether a write of another header has begun and not succeeded, so that the file may have parts of both.
    is_header_torn: bool,
    pages: Expectations,
}

impl VerifiedFile {
    /// `disk` is the file at `path`, which no other process may have open. A file in another format of redb is
    /// [`Unsupported`](io::ErrorKind::Unsupported), because its pages could not be verified.
    pub fn new(disk: impl StorageBackend, path: &Path) -> Result<Self, BackendError> {
        let mut header = Header([0; HEADER_BYTES]);
        if disk.len()? >= HEADER_BYTES as u64 {
            disk.read(0, &mut header.0)?;
        }
        let mut pages = Expectations::new(path.with_extension("scratch"));
        header.roots().into_iter().flatten().for_each(|root| pages.set(root.offset, Expected::linked(root)));
        let state = Mutex::new(State { header, is_header_torn: false, pages });
        let this = Self(Arc::new(Shared {
            disk: Box::new(disk),
            path: path.into(),
            state,
            damage: OnceLock::new(),
        }));
        if header.has_damaged_version() {
            return Err(this.reject(0));
        }
        this.check_format(&header)?;
        Ok(this)
    }

    fn check_format(&self, header: &Header) -> io::Result<()> {
        let Some(found) = header.unknown_version() else { return Ok(()) };
        let why = format!(
            "the format of {} is not supported (found redb format {found}, expected {VERSION}); it was left \
             unchanged, so run the release that wrote it, or rebuild this node",
            self.0.path.display()
        );
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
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

    pub(super) fn is_header_torn(&self) -> bool {
        self.state().is_header_torn
    }

    fn write_header(&self, header: &Header, page: &[u8]) -> Result<(), BackendError> {
        self.check_format(header)?;
        self.state().is_header_torn = true;
        self.disk().write(0, page)?;
        let mut state = self.state();
        state.header = *header;
        state.is_header_torn = false;
        Ok(())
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
                let State { header, pages, .. } = &mut *self.state();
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
            return self.write_header(&Header(*header), page);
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use redb::{Database, TableDefinition, backends::InMemoryBackend};

    use super::*;

    /// Writes at most this many bytes of a header, and fails if it has more.
    #[derive(Clone, Debug)]
    struct Disk(Arc<(InMemoryBackend, AtomicUsize)>);

    impl StorageBackend for Disk {
        fn write(&self, offset: u64, page: &[u8]) -> Result<(), BackendError> {
            let bytes = page.len().min(if offset == 0 { self.0.1.load(Relaxed) } else { usize::MAX });
            self.0.0.write(offset, &page[..bytes])?;
            if bytes == page.len() { Ok(()) } else { Err(io::Error::other("injected fault").into()) }
        }

        fn read(&self, offset: u64, page: &mut [u8]) -> Result<(), BackendError> {
            self.0.0.read(offset, page)
        }

        fn len(&self) -> Result<u64, BackendError> {
            self.0.0.len()
        }

        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            self.0.0.set_len(len)
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            Ok(())
        }
    }

    fn commit(database: &Database) -> Result<(), redb::Error> {
        let mut transaction = database.begin_write()?;
        transaction.set_quick_repair(true);
        transaction.open_table(TableDefinition::<&[u8], ()>::new("state"))?.insert(&b"key"[..], ())?;
        Ok(transaction.commit()?)
    }

    fn filled() -> (Disk, VerifiedFile, Database) {
        let disk = Disk(Arc::new((InMemoryBackend::new(), usize::MAX.into())));
        let file = VerifiedFile::new(disk.clone(), Path::new("state.redb")).unwrap();
        let database = Database::builder().create_with_backend(file.clone()).unwrap();
        commit(&database).unwrap();
        (disk, file, database)
    }

    #[test]
    fn a_failed_write_of_the_header_is_not_damage() {
        for written in [0, 150, HEADER_BYTES - 1] {
            let (disk, file, database) = filled();
            disk.0.1.store(written, Relaxed);
            commit(&database).unwrap_err();
            assert_eq!(file.scrub(&mut Vec::new(), u64::MAX).unwrap(), None, "{written} bytes");
        }
    }

    #[test]
    fn an_unknown_format_is_neither_written_nor_opened() {
        let (disk, file, _database) = filled();
        let mut newer = file.header().0;
        for version in [64, 192] {
            newer[version] += 1;
        }
        let kind = |error| io::Error::from(error).kind();
        assert_eq!(file.write(0, &newer).map_err(kind), Err(io::ErrorKind::Unsupported));
        assert_eq!(file.scrub(&mut Vec::new(), u64::MAX).unwrap(), None);
        disk.write(0, &newer).unwrap();
        let opened = VerifiedFile::new(disk, Path::new("state.redb"));
        assert_eq!(opened.map(drop).map_err(kind), Err(io::ErrorKind::Unsupported));
    }
}

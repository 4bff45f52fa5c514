//! Full backups at a URL.

use std::{
    io::{self, Read, Write},
    path::Path,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use super::{
    config::ArchiveAccess,
    error::{Error, Result},
    store::{Store, Writer},
};

/// The content of the backup that the store's URL names. `None` if it names no object.
pub(crate) fn open_backup(store: &Store) -> Result<Option<Box<dyn Read + Send>>> {
    match store.read_backup() {
        Err(Error::Missing(_)) => Ok(None),
        opened => opened.map(Some),
    }
}

/// A backup that appears in the store only on [`finish`](Self::finish).
pub(crate) struct BackupUpload {
    url: String,
    writer: Arc<Mutex<Option<Writer>>>,
}

impl BackupUpload {
    /// If `url` is a bucket, a directory or an archive, the backup gets a new name under it. The writer may be
    /// moved to another thread.
    pub(crate) fn create(url: &str, access: &ArchiveAccess) -> Result<(Self, impl Write + Send + use<>)> {
        let store = Store::open(url, access)?;
        let is_directory = url.ends_with('/')
            || match url.strip_prefix("file://") {
                Some(path) => Path::new(path).is_dir(),
                // Credentials for backups may lack the permission to list.
                None => url.matches('/').count() == 2 || store.directories().is_ok_and(|all| !all.is_empty()),
            };
        let name = if is_directory { new_name() } else { String::new() };
        let writer = Arc::new(Mutex::new(Some(store.create_backup(&name)?)));
        let handle = Handle(Arc::downgrade(&writer));
        Ok((Self { url: store.url(&name), writer }, handle))
    }

    /// Returns the backup's URL.
    pub(crate) fn finish(self) -> Result<String> {
        let writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner).take();
        writer.map(Writer::finish).transpose().map(|_| self.url)
    }
}

fn new_name() -> String {
    let now = time::UtcDateTime::now();
    let (hour, minute, second) = now.as_hms();
    format!("backups/{}T{hour:02}{minute:02}{second:02}Z-{:08x}.backup", now.date(), fastrand::u32(..))
}

struct Handle(Weak<Mutex<Option<Writer>>>);

impl Write for Handle {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let writer = self.0.upgrade().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut writer = writer.lock().unwrap_or_else(PoisonError::into_inner);
        writer.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

//! The files next to the database.

use std::{
    fs::{self, File, TryLockError},
    hash::{BuildHasher as _, RandomState},
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use paxos::internal::directory::{self, InUse};

/// The suffix of a copy that is about to become the database.
pub(super) const PARTIAL: &str = "-partial";

pub(super) fn with_suffix(database: &Path, suffix: &str) -> PathBuf {
    let mut name = database.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

pub(super) fn parent(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Locks the database against other replicas until the lock is dropped, and removes temporary files that a
/// crash left behind.
pub(super) fn lock(database: &Path) -> io::Result<directory::Lock> {
    directory::create(parent(database))?;
    let lock = directory::private().append(true).create(true).open(with_suffix(database, "-lock"))?;
    let lock = directory::Lock::acquire(lock).map_err(|error| match error {
        TryLockError::WouldBlock => io::Error::new(
            io::ErrorKind::ResourceBusy,
            "another replica has it open; each needs a file of its own",
        ),
        TryLockError::Error(error) => error,
    })?;
    remove_temporaries(database)?;
    ignore_missing(fs::remove_file(with_suffix(database, PARTIAL)))?;
    Ok(lock)
}

fn remove_temporaries(database: &Path) -> io::Result<()> {
    let folder = with_suffix(database, "-tmp");
    let kept = checksums(database);
    if !kept.is_file() {
        return directory::remove(&folder);
    }
    directory::with_descriptors(|| fs::read_dir(&folder))?.try_for_each(|entry| {
        let path = entry?.path();
        if path == kept
            || path == rejected_pages(database)
            || path == pending_pages(database)
            || path.is_dir()
        {
            Ok(())
        } else {
            fs::remove_file(path)
        }
    })
}

/// Releases before 0.2.4 do not update the checksums, but delete this folder when they open the database.
pub(super) fn checksums(database: &Path) -> PathBuf {
    with_suffix(database, "-tmp").join("checksums")
}

pub(super) fn rejected_pages(database: &Path) -> PathBuf {
    with_suffix(database, "-tmp").join("rejected")
}

pub(super) fn pending_pages(database: &Path) -> PathBuf {
    with_suffix(database, "-tmp").join("pending")
}

/// An unused name in the directory that [`lock`] clears, or in the system's if the database's directory is lost. That one
/// must stay free for its return.
pub(super) fn temporary_path(database: &Path) -> io::Result<PathBuf> {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let directory = with_suffix(database, "-tmp");
    if !directory.is_dir() {
        if !parent(database).is_dir() {
            return Ok(
                std::env::temp_dir().join(format!("paxos-{:016x}", RandomState::new().hash_one(database)))
            );
        }
        directory::create(&directory)?;
    }
    Ok(directory.join(COUNT.fetch_add(1, Ordering::Relaxed).to_string()))
}

/// The files of an open database that a restart needs.
pub(super) struct Needed {
    database: InUse,
    wal: InUse,
}

impl Needed {
    pub(super) fn of(database: &Path) -> io::Result<Self> {
        let wal = InUse::new(with_suffix(&database.canonicalize()?, "-wal"))?;
        Ok(Self { database: InUse::new(database.into())?, wal })
    }

    pub(super) fn check(&self) -> io::Result<()> {
        self.database.check(1).and_then(|()| self.wal.check(0))
    }
}

/// The names for earlier damaged files.
fn earlier_damaged(database: &Path) -> impl Iterator<Item = PathBuf> {
    (1..=u32::MAX).map(move |number| with_suffix(database, &format!("-damaged.{number}")))
}

/// Renames the file that [`keep_damaged`] would delete. No peer may have replaced it yet.
pub(super) fn keep_earlier_damaged(database: &Path) -> io::Result<()> {
    let kept = with_suffix(database, "-damaged");
    let Some(free) = earlier_damaged(database).find(|path| !path.exists()).filter(|_| kept.exists()) else {
        return Ok(());
    };
    for suffix in ["-wal", ""] {
        ignore_missing(fs::rename(with_suffix(&kept, suffix), with_suffix(&free, suffix)))?;
    }
    directory::sync(parent(database))
}

/// Call it once a snapshot has been installed.
pub(super) fn remove_earlier_damaged(database: &Path) -> io::Result<()> {
    let earlier: Vec<_> = earlier_damaged(database).take_while(|path| path.exists()).collect();
    earlier.iter().rev().try_for_each(|path| remove(path))
}

/// Keeps a closed database that is about to be replaced, in place of the previous one.
pub(super) fn keep_damaged(database: &Path) -> io::Result<()> {
    let kept = with_suffix(database, "-damaged");
    remove(&kept)?;
    for suffix in ["-wal", ""] {
        let [from, to] = [database, &kept].map(|path| with_suffix(path, suffix));
        let copy = |_| {
            directory::with_descriptors(|| fs::copy(&from, &to))
                .and_then(|_| directory::with_descriptors(|| File::open(&to))?.sync_all())
        };
        ignore_missing(fs::hard_link(&from, &to).or_else(copy))?;
    }
    directory::sync(parent(database))
}

/// Must precede the creation of another database at this path.
pub(super) fn remove_checksums(database: &Path) -> io::Result<()> {
    let path = checksums(database);
    if path.exists() { fs::remove_file(&path).and_then(|()| directory::sync(parent(&path))) } else { Ok(()) }
}

/// Creates an empty file that only its owner can read, unless the file already exists. SQLite gives its
/// auxiliary files the same permissions.
pub(super) fn create(path: &Path) -> io::Result<()> {
    // An existing database is not opened: closing any descriptor of a file drops this process's SQLite locks
    // on it.
    match directory::with_descriptors(|| directory::private().write(true).create_new(true).open(path)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Removes a database. The main file goes first: without its WAL it would be inconsistent.
pub(super) fn remove(database: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_file(database))?;
    directory::sync(parent(database))?;
    ["-wal", "-shm"]
        .iter()
        .try_for_each(|suffix| ignore_missing(fs::remove_file(with_suffix(database, suffix))))
}

pub(super) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// A database file that is removed on drop.
pub(super) struct Temporary(PathBuf);

impl Temporary {
    /// Creates an empty temporary file next to `database`.
    pub(super) fn next_to(database: &Path) -> io::Result<Self> {
        Self::at(temporary_path(database)?)
    }

    pub(super) fn at(path: PathBuf) -> io::Result<Self> {
        remove(&path)?;
        create(&path)?;
        Ok(Self(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Durably replaces `database` with this file, which must be closed. A crash leaves the old database, no
    /// database, or the new one.
    pub(super) fn replace(self, database: &Path) -> io::Result<()> {
        // The temporary directory may be on another disk.
        let staged = Self(with_suffix(database, PARTIAL));
        directory::move_entry(&self.0, &staged.0)?;
        directory::with_descriptors(|| File::options().write(true).open(&staged.0))?.sync_all()?;
        remove(database)?;
        remove_checksums(database)?;
        // The removal of the old WAL must be durable before the new file appears.
        directory::sync(parent(database))?;
        fs::rename(&staged.0, database)?;
        directory::sync(parent(database))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "cannot remove a temporary database");
        }
    }
}

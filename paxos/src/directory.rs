//! Directories that are there after a crash, files that nobody else may read, and how much room they have. For stores that
//! keep files, those of this project among them; no part of the crate's interface.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, ErrorKind},
    path::Path,
};

/// An exclusive lock on a file, released on drop.
///
/// Closing the file would not be enough: a child process that another thread is spawning shares the lock until its `exec`,
/// and a store that is reopened meanwhile would seem to be in use.
#[derive(Debug)]
pub struct Lock(File);

impl Lock {
    /// Locks `file` without waiting.
    pub fn acquire(file: File) -> Result<Self, TryLockError> {
        file.try_lock().map(|()| Self(file))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // If this fails, closing the file releases the lock.
        let _ = self.0.unlock();
    }
}

/// Makes the entries of a directory durable: what was created, renamed or removed in it.
pub fn sync(path: &Path) -> io::Result<()> {
    // Elsewhere directories cannot be opened, and their entries are as durable as it gets.
    if cfg!(unix) {
        File::open(path)?.sync_all()?;
    }
    Ok(())
}

/// Creates the directory, and all above it that are missing, durably. One that is there is made durable too: whoever
/// created it may not have come so far.
pub fn create(path: &Path) -> io::Result<()> {
    create_by(path, &make_private, &sync)
}

/// Creates one directory that only its user may look into, whatever the umask is; not durable yet.
pub fn make_private(path: &Path) -> io::Result<()> {
    #[cfg_attr(not(unix), expect(unused_mut, reason = "only Unix has modes"))]
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(path)
}

/// For creating files that only their user may read.
pub fn private() -> OpenOptions {
    #[cfg_attr(not(unix), expect(unused_mut, reason = "there is nothing to set"))]
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Takes from others what they may do with a file, or with a directory and all in it, that an earlier version left open to
/// them. Links are not followed. What belongs to another user is left as it is, as are directories in which anybody may
/// create files: `/tmp` is nobody's own. What has been removed is open to nobody: an engine may still be tidying up.
pub fn make_existing_private(path: &Path) -> io::Result<()> {
    let narrowed = fs::symlink_metadata(path).and_then(|found| {
        if found.is_dir() {
            narrow(path, &found)?;
            fs::read_dir(path)?.try_for_each(|entry| make_existing_private(&entry?.path()))
        } else if found.is_file() {
            narrow(path, &found)
        } else {
            Ok(())
        }
    });
    match narrowed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        narrowed => narrowed,
    }
}

/// As [`make_existing_private`], of a directory alone.
pub fn make_existing_directory_private(path: &Path) -> io::Result<()> {
    narrow(path, &fs::metadata(path)?)
}

#[cfg(unix)]
fn narrow(path: &Path, found: &fs::Metadata) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    const OTHERS: u32 = 0o077;
    const ANYBODY_CREATES: u32 = 0o1000;
    let mode = found.permissions().mode();
    if mode & OTHERS == 0 || (found.is_dir() && mode & ANYBODY_CREATES != 0) {
        return Ok(());
    }
    match fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7777 & !OTHERS)) {
        Err(error) if is_none_of_ours(&error) => Ok(()),
        narrowed => narrowed,
    }
}

#[cfg(not(unix))]
fn narrow(_: &Path, _: &fs::Metadata) -> io::Result<()> {
    Ok(())
}

/// How much room a disk has, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// What may still be written.
    pub free: u64,
    /// All of it.
    pub total: u64,
}

/// The room on the disk that holds this path; `None` where the system does not tell.
pub fn room(path: &Path) -> Option<Room> {
    #[cfg(unix)]
    {
        let found = rustix::fs::statvfs(path).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        // Some file systems have no bound, or know none, and say 0.
        (found.f_blocks > 0).then(|| Room { free: bytes(found.f_bavail), total: bytes(found.f_blocks) })
    }
    #[cfg(not(unix))]
    {
        let _ = path;
        None
    }
}

/// Creates a file that takes up so many bytes of the disk and holds nothing; fails where that cannot be done quickly.
pub fn occupy(path: &Path, bytes: u64) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        let file = private().write(true).create(true).truncate(true).open(path)?;
        let occupied = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes);
        if let Err(error) = occupied {
            let _ = fs::remove_file(path);
            return Err(error.into());
        }
        Ok(())
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = (path, bytes);
        Err(ErrorKind::Unsupported.into())
    }
}

/// As [`create`], with these steps: `make` creates one directory, `sync` is [`sync`].
pub fn create_by(
    path: &Path,
    make: &dyn Fn(&Path) -> io::Result<()>,
    sync: &dyn Fn(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    let is_there = path.is_dir();
    if !is_there {
        if !parent.is_dir() {
            create_by(parent, make, sync)?;
        }
        match make(path) {
            Err(error) if !path.is_dir() => return Err(error),
            _ => {}
        }
    }
    match sync(parent) {
        Err(error) if is_there && is_none_of_ours(&error) => Ok(()),
        synced => synced,
    }
}

/// Whether a directory cannot be synced because it belongs to somebody else, or because nothing on its file system can:
/// then whoever made what is in it has seen to that. The root of a container may be such a file system, with a data
/// volume in it.
fn is_none_of_ours(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::PermissionDenied
            | ErrorKind::InvalidInput
            | ErrorKind::Unsupported
            | ErrorKind::ReadOnlyFilesystem
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates this in a directory that cannot be synced because of that.
    fn create_in_one_that_fails(path: &Path, kind: ErrorKind) -> io::Result<()> {
        create_by(path, &|path| fs::create_dir(path), &|_| Err(kind.into()))
    }

    #[test]
    fn a_directory_that_is_there_needs_no_parent_that_can_be_synced() {
        let directory = tempfile::tempdir().unwrap();
        for kind in [
            ErrorKind::PermissionDenied,
            ErrorKind::InvalidInput,
            ErrorKind::Unsupported,
            ErrorKind::ReadOnlyFilesystem,
        ] {
            create_in_one_that_fails(directory.path(), kind).unwrap();
            let new = directory.path().join(std::format!("{kind:?}"));
            create_in_one_that_fails(&new, kind).unwrap_err();
        }
        create_in_one_that_fails(directory.path(), ErrorKind::Other).unwrap_err();
    }

    #[cfg(unix)]
    fn mode(path: &Path) -> u32 {
        use std::os::unix::fs::PermissionsExt as _;
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[cfg(unix)]
    #[test]
    fn what_is_created_or_found_is_closed_to_others() {
        use std::os::unix::fs::{PermissionsExt as _, symlink};
        let base = tempfile::tempdir().unwrap();
        let new = base.path().join("new");
        create(&new.join("below")).unwrap();
        private().write(true).create(true).truncate(true).open(new.join("file")).unwrap();
        assert_eq!(
            [&new, &new.join("below"), &new.join("file")].map(|path| mode(path)),
            [0o700, 0o700, 0o600]
        );

        let set = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        let (old, elsewhere) = (base.path().join("old"), base.path().join("elsewhere"));
        fs::create_dir(&old).unwrap();
        for file in [&old.join("file"), &elsewhere] {
            fs::write(file, "text").unwrap();
            set(file, 0o664);
        }
        symlink(&elsewhere, old.join("link")).unwrap();
        set(&old, 0o2775);
        make_existing_private(&old).unwrap();
        assert_eq!([&old, &old.join("file"), &elsewhere].map(|path| mode(path)), [0o2700, 0o600, 0o664]);

        make_existing_private(&old.join("removed")).unwrap();

        set(&old, 0o1777);
        make_existing_directory_private(&old).unwrap();
        assert_eq!(mode(&old), 0o1777, "a directory for everybody");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn room_is_what_the_disk_has_and_can_be_occupied() {
        let directory = tempfile::tempdir().unwrap();
        let room = room(directory.path()).unwrap();
        assert!(room.free <= room.total && room.total > 0, "{room:?}");
        assert_eq!(super::room(&directory.path().join("missing")), None);
        let file = directory.path().join("file");
        if occupy(&file, 1 << 20).is_ok() {
            use std::os::unix::fs::MetadataExt as _;
            assert!(fs::metadata(&file).unwrap().blocks() * 512 >= 1 << 20);
        }
        occupy(&file, u64::MAX >> 2).unwrap_err();
        assert!(!file.exists(), "what does not fit leaves nothing");
    }

    #[test]
    fn a_file_in_the_way_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        create(file.path()).unwrap_err();
        create(&file.path().join("below")).unwrap_err();
    }

    #[test]
    fn a_lock_is_released_although_a_child_process_has_inherited_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lock = Lock::acquire(file.reopen().unwrap()).unwrap();
        let _inherited = lock.0.try_clone().unwrap();
        assert!(Lock::acquire(file.reopen().unwrap()).is_err());
        drop(lock);
        Lock::acquire(file.reopen().unwrap()).unwrap();
    }
}

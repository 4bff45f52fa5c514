//! File system helpers: durable directory creation, private permissions, locks and free space. Shared by this
//! project's file-based stores.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    string::{String, ToString},
    thread,
    time::Duration,
};

/// Precedes a plug-in's name in that of its directory.
const PLUGIN_PREFIX: &str = "plugin-";
/// A directory in the root of a new file system. It belongs to the administrator.
pub const LOST_AND_FOUND: &str = "lost+found";

/// The interval between attempts to open a file while no descriptor is free.
const DESCRIPTOR_RETRY: Duration = Duration::from_millis(50);

/// Whether the process (`EMFILE`) or the system (`ENFILE`) has no free file descriptor. That says nothing about the file.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    #[cfg(unix)]
    {
        matches!(
            rustix::io::Errno::from_io_error(error),
            Some(rustix::io::Errno::MFILE | rustix::io::Errno::NFILE)
        )
    }
    #[cfg(not(unix))]
    {
        let _ = error;
        false
    }
}

/// Repeats `open` while it [lacks a file descriptor](is_out_of_descriptors), so that its caller sees only a slow disk.
///
/// A store often opens a file in the middle of a change, where it can neither go back nor fail without being closed.
/// `open` must be safe to repeat, so it must not include a sync.
pub fn with_descriptors<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut result = open();
    if let Err(error) = &result
        && is_out_of_descriptors(error)
    {
        wait_for_descriptor(&error.to_string(), &mut || {
            result = open();
            matches!(&result, Err(error) if is_out_of_descriptors(error))
        });
    }
    result
}

#[cold]
fn wait_for_descriptor(error: &str, still_fails: &mut dyn FnMut() -> bool) {
    #[cfg(feature = "runtime")]
    tracing::error!(
        %error,
        "no file descriptor is free: disk access waits, and resumes automatically. If this lasts, raise the \
         limit on open files"
    );
    #[cfg(not(feature = "runtime"))]
    let _ = error;
    thread::sleep(DESCRIPTOR_RETRY);
    while still_fails() {
        thread::sleep(DESCRIPTOR_RETRY);
    }
    #[cfg(feature = "runtime")]
    tracing::info!("a file descriptor is free again; resuming disk access");
}

/// An exclusive lock on a file, released on drop.
///
/// Closing the file would not be enough: a child process that another thread is spawning shares the lock
/// until its `exec`, and a store reopened in the meantime would appear to be in use.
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

/// Locks the file `lock` in a directory without waiting.
pub fn lock(path: &Path) -> Result<Lock, TryLockError> {
    let file =
        with_descriptors(|| private().write(true).create(true).truncate(false).open(path.join("lock")));
    Lock::acquire(file.map_err(TryLockError::Error)?)
}

/// Where the plug-in `name` keeps its files, if a built-in store would keep them in `parent`.
pub fn of_plugin(parent: &Path, name: &str) -> PathBuf {
    parent.join([PLUGIN_PREFIX, name].concat())
}

/// The name of the plug-in that has [its directory](of_plugin) in `parent`, if there is one.
pub fn plugin_in(parent: &Path) -> io::Result<Option<String>> {
    if !parent.is_dir() {
        return Ok(None);
    }
    for entry in with_descriptors(|| fs::read_dir(parent))? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_string_lossy().strip_prefix(PLUGIN_PREFIX)
            && entry.path().is_dir()
        {
            return Ok(Some(name.into()));
        }
    }
    Ok(None)
}

/// Syncs a directory, which makes file creations, renames and removals in it durable.
pub fn sync(path: &Path) -> io::Result<()> {
    // Other platforms cannot open a directory to sync it.
    if cfg!(unix) {
        with_descriptors(|| File::open(path))?.sync_all()?;
    }
    Ok(())
}

/// Has a file system that does not [overwrite in place](overwrites_in_place) finish its pending deletions.
pub fn sync_file_system(path: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !overwrites_in_place(path) {
        rustix::fs::syncfs(with_descriptors(|| File::open(path))?)?;
    }
    sync(path)
}

/// Durably creates a directory and any missing parents. An existing directory is made durable too, because
/// its creator may have crashed before syncing it.
pub fn create(path: &Path) -> io::Result<()> {
    create_by(path, &make_private, &sync)
}

/// Replaces a file atomically and durably. Calls for one file must not overlap.
pub fn replace_file(file: &Path, contents: &[u8]) -> io::Result<()> {
    // A fixed name, so that crashes cannot accumulate temporary files.
    let temporary = file.with_extension("tmp");
    let mut to = with_descriptors(|| private().write(true).create(true).truncate(true).open(&temporary))?;
    io::Write::write_all(&mut to, contents)?;
    to.sync_all()?;
    fs::rename(temporary, file)?;
    sync(file.parent().unwrap_or(file))
}

/// Creates one directory that only its owner can access, regardless of the umask. Does not sync.
pub fn make_private(path: &Path) -> io::Result<()> {
    #[cfg_attr(not(unix), expect(unused_mut, reason = "only Unix has modes"))]
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(path)
}

/// Options for creating a file that only its owner can access.
pub fn private() -> OpenOptions {
    #[cfg_attr(not(unix), expect(unused_mut, reason = "there is nothing to set"))]
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Recursively removes the group and other permissions that an earlier version may have left on a file or
/// directory. Symbolic links are not followed. Files owned by another user and sticky directories such as
/// `/tmp` keep their modes. Files that disappear are ignored, because a storage engine may be deleting them
/// concurrently.
pub fn make_existing_private(path: &Path) -> io::Result<()> {
    let narrowed = fs::symlink_metadata(path).and_then(|found| {
        if found.is_dir() && !path.ends_with(LOST_AND_FOUND) {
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

/// Like [`make_existing_private`], but only for the directory itself.
pub fn make_existing_directory_private(path: &Path) -> io::Result<()> {
    narrow(path, &fs::metadata(path)?)
}

#[cfg(unix)]
fn narrow(path: &Path, found: &fs::Metadata) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    const OTHERS: u32 = 0o077;
    const STICKY: u32 = 0o1000;
    let mode = found.permissions().mode();
    if mode & OTHERS == 0 || (found.is_dir() && mode & STICKY != 0) {
        return Ok(());
    }
    match fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7777 & !OTHERS)) {
        Err(error) if is_not_permitted(&error) => Ok(()),
        narrowed => narrowed,
    }
}

#[cfg(not(unix))]
fn narrow(_: &Path, _: &fs::Metadata) -> io::Result<()> {
    Ok(())
}

/// The capacity and free space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The space available to this process.
    pub free: u64,
    /// The total capacity.
    pub total: u64,
}

/// The capacity and free space of the file system that holds `path`, or `None` if they are unavailable.
pub fn disk_space(path: &Path) -> Option<DiskSpace> {
    #[cfg(unix)]
    {
        let found = rustix::fs::statvfs(path).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        // File systems with an unlimited or unknown size report 0 blocks.
        (found.f_blocks > 0).then(|| DiskSpace { free: bytes(found.f_bavail), total: bytes(found.f_blocks) })
    }
    #[cfg(not(unix))]
    {
        let _ = path;
        None
    }
}

/// How many more files the file system of `path` can hold. `None` if that is unlimited or unknown.
pub fn free_inodes(path: &Path) -> Option<u64> {
    #[cfg(unix)]
    {
        rustix::fs::statvfs(path).ok().filter(|found| found.f_files > 0).map(|found| found.f_favail)
    }
    #[cfg(not(unix))]
    {
        let _ = path;
        None
    }
}

/// Whether a read has failed because the disk or the file system has lost that data.
pub fn is_media_error(error: &io::Error) -> bool {
    #[cfg(unix)]
    {
        matches!(
            rustix::io::Errno::from_io_error(error),
            Some(rustix::io::Errno::IO | rustix::io::Errno::BADMSG)
        )
    }
    #[cfg(not(unix))]
    {
        let _ = error;
        false
    }
}

/// Whether `path` is or contains a file with data. A lock is none, and an empty directory may be a mount point.
pub fn has_data(path: &Path) -> bool {
    if path.ends_with("lock") || path.ends_with("LOCK") || path.ends_with(LOST_AND_FOUND) {
        return false;
    }
    match with_descriptors(|| fs::read_dir(path)) {
        Ok(mut entries) => entries.any(|entry| entry.map_or(true, |entry| has_data(&entry.path()))),
        Err(_) => path.exists(),
    }
}

/// Fails unless `path` exists and has at least `bytes`. The error names it.
pub fn check_file(path: &Path, bytes: u64) -> io::Result<fs::Metadata> {
    let failure = match path.metadata() {
        Ok(found) if found.len() >= bytes => return Ok(found),
        Ok(_) => io::Error::new(ErrorKind::InvalidData, std::format!("{} is truncated", path.display())),
        Err(error) => io::Error::new(error.kind(), std::format!("{}: {error}", path.display())),
    };
    Err(failure)
}

/// A file or directory that is in use. Writes to it continue to succeed after it has lost its name.
#[derive(Clone, Debug)]
pub struct InUse {
    path: PathBuf,
    inode: u64,
}

impl InUse {
    /// Remembers the file that is at `path` now.
    pub fn new(path: PathBuf) -> io::Result<Self> {
        Ok(Self { inode: inode(&check_file(&path, 0)?), path })
    }

    /// Like [`check_file`], but also fails if another file has taken its place.
    pub fn check(&self, bytes: u64) -> io::Result<()> {
        if inode(&check_file(&self.path, bytes)?) == self.inode {
            return Ok(());
        }
        Err(io::Error::other(std::format!("{} was replaced while it was in use", self.path.display())))
    }
}

#[cfg(unix)]
fn inode(file: &fs::Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::ino(file)
}

#[cfg(not(unix))]
const fn inode(_: &fs::Metadata) -> u64 {
    0
}

/// Moves a file or a tree. A mount point or a link to a directory stays, and is emptied. Can be repeated after a crash.
pub fn move_entry(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return match fs::rename(from, to) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                with_descriptors(|| fs::copy(from, to))?;
                with_descriptors(|| File::open(to))?.sync_all()?;
                to.parent().map_or(Ok(()), sync)?;
                fs::remove_file(from)
            }
            renamed => renamed,
        };
    }
    create(to)?;
    for entry in with_descriptors(|| fs::read_dir(from))?.collect::<io::Result<std::vec::Vec<_>>>()? {
        if entry.file_name() != LOST_AND_FOUND {
            move_entry(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    sync(to).and_then(|()| sync(from))?;
    let _ = fs::remove_dir(from);
    Ok(())
}

/// Removes a file, a link or a tree, if it exists. A mount point stays, and is emptied.
pub fn remove(path: &Path) -> io::Result<()> {
    let removed = path.symlink_metadata().and_then(|entry| {
        if entry.is_dir() { empty(path).and_then(|()| fs::remove_dir(path)) } else { fs::remove_file(path) }
    });
    match removed.as_ref().map_err(io::Error::kind) {
        Err(ErrorKind::NotFound | ErrorKind::ResourceBusy | ErrorKind::DirectoryNotEmpty)
            if !has_data(path) =>
        {
            // Callers sync the parent, which does not cover a mount point's entries.
            if path.is_dir() { sync(path) } else { Ok(()) }
        }
        _ => removed,
    }
}

/// [Removes](remove) the entries of a directory.
pub fn empty(path: &Path) -> io::Result<()> {
    for entry in with_descriptors(|| fs::read_dir(path))? {
        let entry = entry?;
        if entry.file_name() != LOST_AND_FOUND {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

/// Creates a placeholder file that reserves `bytes` of disk space. Fails where only writing does that.
pub fn occupy(path: &Path, bytes: u64) -> io::Result<()> {
    #[cfg(any(target_os = "linux", target_os = "macos", target_os = "freebsd"))]
    {
        let file = with_descriptors(|| private().write(true).create(true).truncate(true).open(path))?;
        let occupy = || {
            rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes)?;
            // ZFS on Linux reports success, but reserves nothing.
            let reserved = std::os::unix::fs::MetadataExt::blocks(&file.metadata()?).saturating_mul(512);
            if reserved < bytes { Err(ErrorKind::Unsupported.into()) } else { Ok(()) }
        };
        occupy().inspect_err(|_| drop(fs::remove_file(path)))
    }
    #[cfg(not(any(target_os = "linux", target_os = "macos", target_os = "freebsd")))]
    {
        let _ = (path, bytes);
        Err(ErrorKind::Unsupported.into())
    }
}

/// Whether writing into an [occupied](occupy) file is known to need no more space. On btrfs, ZFS and APFS it may.
pub fn overwrites_in_place(path: &Path) -> bool {
    #[cfg(target_os = "linux")]
    {
        // ext4, XFS and tmpfs.
        rustix::fs::statfs(path).is_ok_and(|found| [0xef53, 0x5846_5342, 0x0102_1994].contains(&found.f_type))
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = path;
        false
    }
}

/// Like [`create`], but uses `make` to create each directory and `sync` in place of [`sync`].
pub fn create_by(
    path: &Path,
    make: &dyn Fn(&Path) -> io::Result<()>,
    sync: &dyn Fn(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    let exists = path.is_dir();
    if !exists {
        if !parent.is_dir() {
            create_by(parent, make, sync)?;
        }
        match make(path) {
            Err(error) if !path.is_dir() => return Err(error),
            _ => {}
        }
    }
    match sync(parent) {
        Err(error) if exists && is_not_permitted(&error) => Ok(()),
        synced => synced,
    }
}

/// Whether the error means that the directory belongs to another user or that its file system does not
/// support the operation. An example is a data volume mounted in a container's read-only root. The
/// directory's creator is then responsible for making it durable.
fn is_not_permitted(error: &io::Error) -> bool {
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

    /// Creates `path` in a parent whose sync fails with `kind`.
    fn create_in_one_that_fails(path: &Path, kind: ErrorKind) -> io::Result<()> {
        create_by(path, &|path| fs::create_dir(path), &|_| Err(kind.into()))
    }

    #[test]
    fn an_existing_directory_does_not_need_a_syncable_parent() {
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
    fn new_and_existing_files_are_made_private() {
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
        let old = base.path().join("old");
        let elsewhere = base.path().join("elsewhere");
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
        assert_eq!(mode(&old), 0o1777, "a sticky directory keeps its mode");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn free_space_is_reported_and_can_be_reserved() {
        let directory = tempfile::tempdir().unwrap();
        let space = disk_space(directory.path()).unwrap();
        assert!(space.free <= space.total && space.total > 0, "{space:?}");
        assert_eq!(disk_space(&directory.path().join("missing")), None);
        let file = directory.path().join("file");
        if occupy(&file, 1 << 20).is_ok() {
            use std::os::unix::fs::MetadataExt as _;
            assert!(fs::metadata(&file).unwrap().blocks() * 512 >= 1 << 20);
        }
        occupy(&file, u64::MAX >> 2).unwrap_err();
        assert!(!file.exists(), "a failed reservation leaves no file");
    }

    #[cfg(unix)]
    #[test]
    fn only_a_lack_of_descriptors_is_waited_for() {
        use rustix::io::Errno;

        let mut errors = [Errno::MFILE, Errno::NFILE, Errno::IO, Errno::MFILE].into_iter();
        let opened = with_descriptors(|| errors.next().map_or(Ok(()), |error| Err(error.into())));
        assert_eq!((Errno::from_io_error(&opened.unwrap_err()), errors.len()), (Some(Errno::IO), 1));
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

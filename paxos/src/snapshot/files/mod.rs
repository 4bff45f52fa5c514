//! A snapshot store backed by files.

mod checkpoint;
mod disk;
mod metadata;
mod names;
mod space;
#[cfg(test)]
mod tests;

use alloc::{boxed::Box, collections::BTreeSet, format, string::ToString, sync::Arc, vec::Vec};
use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, BufReader, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    string::String,
    sync::{Mutex, MutexGuard, OnceLock, PoisonError},
};

use self::{
    disk::Disk,
    names::{Kind, Name},
};
use super::{
    CheckpointStore, Chunk, Found, MetadataStore, Received, SnapshotError, SnapshotHeader, SnapshotStore,
    format::{self as encoding, Decoder},
    progress::Progress,
};
use crate::{
    state_machine::SnapshotSource,
    support::SmallMap,
    types::{GroupId, Slot},
};

const LOCK: &str = "lock";

/// The default for [`FileSnapshots::keep`].
pub(super) const KEEP: usize = 2;

/// A snapshot store that keeps files in one directory per group.
///
/// ```text
/// lock                                  locked by the process that has the store open
/// group-<id>/<slot>.snapshot            complete and durable
/// group-<id>/checkpoint                 the last checkpoint of a persistent machine
/// group-<id>/progress                   how far the machine has got, and where it has failed
/// group-<id>/skips                      the commands that the group has agreed to skip
/// group-<id>/evidence                   what the replica knows of its peers' disks
/// group-<id>/<slot>.saving              being written; removed when the store is opened
/// group-<id>/<slot>-<bytes>.partial     being received from a peer; resumed after a restart
/// group-<id>/<slot>.damaged             found to be damaged, and set aside
/// ```
///
/// A snapshot is written under a temporary name, synced and renamed, and then the directory is synced. A file
/// with its final name is therefore always complete. It holds the header, followed by the state in blocks of
/// up to 64 KiB. Each block ends with a CRC-32C of everything before it.
///
/// Like the log, the directory belongs to one node, so it is best placed inside the node's data directory.
#[derive(Debug)]
pub struct FileSnapshots {
    directory: PathBuf,
    keep: usize,
    disk: Disk,
    _lock: crate::support::directory::Lock,
    groups: Mutex<SmallMap<GroupId, Arc<GroupFiles>>>,
    evidence: metadata::OpenFiles,
    poisoned: OnceLock<String>,
}

/// The files of one group.
#[derive(Debug)]
struct GroupFiles {
    group: GroupId,
    directory: PathBuf,
    /// Whether the directory exists durably.
    made: Mutex<bool>,
    /// The snapshots from which a chunk has been read since the last cleanup.
    read: Mutex<BTreeSet<Slot>>,
    /// Locked while a chunk is stored.
    partial: Mutex<Option<Partial>>,
}

/// A snapshot that is being received from a peer.
#[derive(Debug)]
struct Partial {
    progress: Progress,
    file: File,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn failed(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
    let doing = format!("{doing} {}", path.display());
    move |error| SnapshotError::io(doing, error)
}

impl FileSnapshots {
    /// Opens or creates the directory, and removes files that an earlier process left unfinished.
    pub fn open(directory: impl Into<PathBuf>) -> Result<Self, SnapshotError> {
        Self::open_on(Disk::default(), directory.into())
    }

    fn open_on(disk: Disk, directory: PathBuf) -> Result<Self, SnapshotError> {
        disk.create_directory(&directory).map_err(failed("creating the snapshot directory", &directory))?;
        let lock = lock_directory(&directory)?;
        let close = || {
            crate::support::directory::make_existing_directory_private(&directory)?;
            crate::support::directory::make_existing_private(&directory.join(LOCK))
        };
        close().map_err(failed("restricting the permissions of", &directory))?;
        let store = Self {
            directory,
            keep: KEEP,
            disk,
            _lock: lock,
            groups: Mutex::default(),
            evidence: metadata::OpenFiles::default(),
            poisoned: OnceLock::new(),
        };
        store.clean_up()?;
        Ok(store)
    }

    /// Sets how many snapshots to keep per group (at least 1; the default is 2).
    ///
    /// Older snapshots serve peers that are still fetching them. If the newest snapshot is damaged, an older
    /// one can stand in only if the log still reaches back to it. The log keeps just
    /// [`keep_entries`](crate::core::Config::keep_entries) entries before the newest snapshot.
    #[must_use]
    pub fn keep(mut self, count: usize) -> Self {
        self.keep = count.max(1);
        self
    }

    /// The size of a snapshot's file, which is slightly more than the state in it.
    pub fn file_bytes(&self, group: GroupId, upto: Slot) -> Result<u64, SnapshotError> {
        let files = self.files(group);
        let metadata = files.open_whole(upto)?.metadata();
        Ok(metadata.map_err(failed("reading", &files.path(Name::whole(upto))))?.len())
    }

    /// Removes unfinished snapshots and obsolete partial transfers. Also syncs the directories, in case an
    /// earlier process crashed between a rename and its sync.
    fn clean_up(&self) -> Result<(), SnapshotError> {
        self.disk.sync_directory(&self.directory).map_err(failed("syncing", &self.directory))?;
        let entries = crate::support::directory::with_descriptors(|| fs::read_dir(&self.directory))
            .map_err(failed("listing", &self.directory))?;
        for entry in entries {
            let entry = entry.map_err(failed("listing", &self.directory))?;
            let Some(group) = names::group_of(&entry.file_name().to_string_lossy()) else {
                continue;
            };
            let files = self.files(group);
            // Earlier versions left the permissions to the umask.
            crate::support::directory::make_existing_private(&files.directory)
                .map_err(failed("restricting the permissions of", &files.directory))?;
            self.disk.sync_directory(&files.directory).map_err(failed("syncing", &files.directory))?;
            *lock(&files.made) = true;
            let names = files.names()?;
            let newest = names.iter().filter(|name| name.kind == Kind::Whole).map(|name| name.upto).max();
            for name in names {
                let useless = match name.kind {
                    Kind::Saving => true,
                    Kind::Partial { .. } => Some(name.upto) <= newest,
                    Kind::Whole | Kind::Damaged => false,
                };
                if useless {
                    let path = files.path(name);
                    self.disk.remove(&path).map_err(failed("removing", &path))?;
                }
            }
        }
        Ok(())
    }

    fn files(&self, group: GroupId) -> Arc<GroupFiles> {
        let mut groups = lock(&self.groups);
        let files = groups.entry(group).or_insert_with(|| {
            Arc::new(GroupFiles {
                group,
                directory: self.directory.join(names::directory_of(group)),
                made: Mutex::default(),
                read: Mutex::default(),
                partial: Mutex::default(),
            })
        });
        files.clone()
    }

    /// Gives a snapshot that was set aside its name back, if it has been repaired or can be read again.
    fn reinstate_repaired(&self, files: &GroupFiles) -> Result<(), SnapshotError> {
        for name in files.names()?.into_iter().filter(|name| name.kind == Kind::Damaged) {
            let path = files.path(name);
            if files.verify(&path, name.upto).is_ok() {
                self.disk
                    .rename(&path, &files.path(Name::whole(name.upto)))
                    .map_err(failed("renaming", &path))?;
            }
        }
        Ok(())
    }

    fn check_poison(&self) -> Result<(), SnapshotError> {
        match self.poisoned.get() {
            Some(why) => Err(SnapshotError::Poisoned(why.clone())),
            None => Ok(()),
        }
    }

    /// Durably renames a synced file to its final name, and deletes old snapshots.
    fn publish(&self, files: &GroupFiles, from: &Path, upto: Slot) -> Result<(), SnapshotError> {
        let path = files.path(Name::whole(upto));
        self.disk.rename(from, &path).map_err(failed("renaming", from))?;
        self.sync_or_poison(&files.directory)?;
        self.drop_old(files);
        Ok(())
    }

    /// A failed sync is never retried, because a retry may report success without persisting anything.
    fn sync_or_poison(&self, directory: &Path) -> Result<(), SnapshotError> {
        self.disk.sync_directory(directory).map_err(|error| {
            let error = failed("syncing", directory)(error);
            let _ = self.poisoned.set(error.to_string());
            error
        })
    }

    /// Creates the group's directory on first use.
    fn make(&self, files: &GroupFiles) -> Result<(), SnapshotError> {
        let mut made = lock(&files.made);
        if !*made {
            self.disk.make_directory(&files.directory).map_err(failed("creating", &files.directory))?;
            self.sync_or_poison(&self.directory)?;
            *made = true;
        }
        Ok(())
    }

    /// Runs `save`, which writes a temporary file at the given path and renames it, and cleans up after it.
    fn save_by(
        &self,
        header: &SnapshotHeader,
        save: impl FnOnce(&GroupFiles, &Path) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        self.check_poison()?;
        let files = self.files(header.group);
        // The directory may have been deleted while the store was open.
        *lock(&files.made) &= files.directory.is_dir();
        self.make(&files)?;
        let path = files.path(Name::saving(header.upto));
        let saved = save(&files, &path);
        match &saved {
            Ok(()) => self.drop_overtaken(&files, header.upto),
            // If this fails, the file is removed when the store is next opened.
            Err(_) => {
                let _ = self.disk.remove(&path);
            }
        }
        saved
    }

    fn write_file(
        &self,
        files: &GroupFiles,
        path: &Path,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        let mut file = self.disk.create(path).map_err(failed("creating", path))?;
        let mut writer = Writer { store: self, files, file: &mut file };
        encoding::encode(header, source, &mut writer)
            .map_err(|error| error.when(|| format!("writing {}", path.display())))?;
        self.disk.sync(&file).map_err(failed("syncing", path))
    }

    /// Verifies and publishes a fully received snapshot.
    fn complete(&self, files: &GroupFiles, partial: &Partial) -> Result<SnapshotHeader, SnapshotError> {
        let path = files.path(partial.name());
        let upto = partial.progress.upto;
        self.disk.sync(&partial.file).map_err(failed("syncing", &path))?;
        let header = files.verify(&path, upto)?;
        self.publish(files, &path, upto)?;
        Ok(header)
    }

    fn begin_partial(&self, files: &GroupFiles, upto: Slot, total: u64) -> Result<Partial, SnapshotError> {
        self.make(files)?;
        self.drop_partials(files)?;
        let path = files.path(Name::partial(upto, total));
        self.ensure_space(files, total).map_err(failed("checking free space for", &path))?;
        let file = self.disk.create(&path).map_err(failed("creating", &path))?;
        let bytes = 0;
        Ok(Partial { progress: Progress { upto, total, bytes }, file })
    }

    fn drop_partials(&self, files: &GroupFiles) -> Result<(), SnapshotError> {
        for name in files.names()? {
            if matches!(name.kind, Kind::Partial { .. }) {
                let path = files.path(name);
                self.disk.remove(&path).map_err(failed("removing", &path))?;
            }
        }
        Ok(())
    }

    fn store(
        &self,
        files: &GroupFiles,
        stored: &mut Option<Partial>,
        upto: Slot,
        offset: u64,
        chunk: &Chunk,
    ) -> Result<Received, SnapshotError> {
        let is_of = |partial: &Partial| partial.progress.is_of(upto, chunk);
        if !stored.as_ref().is_some_and(is_of) {
            match files.find_partial(upto, chunk.total)? {
                Some(partial) => *stored = Some(partial),
                None if offset == 0 => *stored = Some(self.begin_partial(files, upto, chunk.total)?),
                None => return Ok(Received::UpTo(0)),
            }
        }
        let Some(partial) = stored.as_mut() else {
            return Ok(Received::UpTo(0));
        };
        if partial.progress.continues(files.group, offset, chunk)? {
            let path = || files.path(partial.name());
            self.ensure_space(files, chunk.data.len() as u64)
                .map_err(|error| failed("writing", &path())(error))?;
            let written = self.disk.write(&mut partial.file, &chunk.data);
            written.map_err(failed("writing", &files.path(partial.name())))?;
            partial.progress.bytes += chunk.data.len() as u64;
        }
        if let Some(unfinished) = partial.progress.unfinished() {
            return Ok(unfinished);
        }
        let header = self.complete(files, partial)?;
        *stored = None;
        Ok(Received::Whole(Box::new(header)))
    }

    fn set_aside_as(
        &self,
        name: &str,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        self.check_poison()?;
        let files = self.files(header.group);
        self.make(&files)?;
        // No snapshot has this slot, and a start removes the file like any unfinished one.
        let path = files.path(Name::saving(Slot::ZERO));
        self.replace_file(&files, &path, name, header, source).inspect_err(|_| _ = self.disk.remove(&path))
    }
}

const ASIDE: &str = "replaced";
const SECOND_ASIDE: &str = "replaced-again";

impl SnapshotStore for FileSnapshots {
    fn newest(&self, group: GroupId) -> Result<Found, SnapshotError> {
        let files = self.files(group);
        self.reinstate_repaired(&files)?;
        let mut whole = files.names()?;
        whole.retain(|name| name.kind == Kind::Whole);
        whole.sort_unstable_by_key(|name| name.upto);
        let mut found = Found::default();
        for name in whole.into_iter().rev() {
            match files.verify(&files.path(name), name.upto) {
                Ok(header) => {
                    found.newest = Some(header);
                    break;
                }
                Err(SnapshotError::Damaged { upto, detail, .. }) => {
                    // If the rename fails, the damage is simply detected again next time.
                    let aside = files.path(Name::damaged(upto));
                    let _ = self.disk.rename(&files.path(name), &aside);
                    found.damaged.push((upto, format!("{detail} in {}", files.path(name).display())));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    fn save(&self, header: &SnapshotHeader, source: Box<dyn SnapshotSource>) -> Result<(), SnapshotError> {
        self.save_by(header, |files, path| {
            self.write_file(files, path, header, source)?;
            self.publish(files, path, header.upto)
        })
    }

    fn open(&self, group: GroupId, upto: Slot) -> Result<Box<dyn Read + Send>, SnapshotError> {
        let files = self.files(group);
        let path = files.path(Name::whole(upto));
        let file = files.open_whole(upto)?;
        let (decoder, _) = Decoder::open(BufReader::new(file), group, upto)
            .map_err(|error| files.unreadable(&path, upto, error))?;
        Ok(Box::new(decoder))
    }

    fn read_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Chunk, SnapshotError> {
        let files = self.files(group);
        let mut file = files.open_whole(upto)?;
        lock(&files.read).insert(upto);
        let mut read = || {
            let total = file.metadata()?.len();
            file.seek(SeekFrom::Start(offset.min(total)))?;
            encoding::read_piece(&file, total, offset, max_bytes)
        };
        read().map_err(failed("reading", &files.path(Name::whole(upto))))
    }

    fn store_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        chunk: Chunk,
    ) -> Result<Received, SnapshotError> {
        self.check_poison()?;
        let files = self.files(group);
        let mut partial = lock(&files.partial);
        let stored = self.store(&files, &mut partial, upto, offset, &chunk);
        if stored.is_err() {
            *partial = None;
            // Free the space in case the disk is full. If this fails, the next transfer removes the file.
            let _ = self.drop_partials(&files);
        }
        stored
    }

    fn remove_group(&self, group: GroupId) -> Result<(), SnapshotError> {
        self.check_poison()?;
        let files = self.files(group);
        let mut partial = lock(&files.partial);
        *partial = None;
        lock(&self.groups).remove(&group);
        self.evidence.close(group);
        self.disk.remove_directory(&files.directory).map_err(failed("removing", &files.directory))?;
        self.sync_or_poison(&self.directory)
    }

    fn set_aside(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        self.set_aside_as(ASIDE, header, source)
    }

    fn set_aside_again(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        self.set_aside_as(SECOND_ASIDE, header, source)
    }

    fn open_aside(&self, group: GroupId) -> Result<Option<(Slot, Box<dyn Read + Send>)>, SnapshotError> {
        Ok(self.open_file(group, ASIDE)?.map(|(header, state)| (header.upto, state)))
    }

    fn checkpoints(&self) -> Option<&dyn CheckpointStore> {
        Some(self)
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.directory)
    }

    fn metadata(&self) -> Option<&dyn MetadataStore> {
        Some(self)
    }
}

impl GroupFiles {
    fn path(&self, name: Name) -> PathBuf {
        self.directory.join(name.to_string())
    }

    /// The names of the group's files, ignoring foreign ones.
    fn names(&self) -> Result<Vec<Name>, SnapshotError> {
        let entries = match crate::support::directory::with_descriptors(|| fs::read_dir(&self.directory)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(failed("listing", &self.directory)(error)),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed("listing", &self.directory))?;
            names.extend(Name::parse(&entry.file_name().to_string_lossy()));
        }
        Ok(names)
    }

    fn open_whole(&self, upto: Slot) -> Result<File, SnapshotError> {
        let path = self.path(Name::whole(upto));
        disk::open_shared(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => SnapshotError::Missing { group: self.group, upto },
            _ => failed("opening", &path)(error),
        })
    }

    fn verify(&self, path: &Path, upto: Slot) -> Result<SnapshotHeader, SnapshotError> {
        let file = disk::open_shared(path).map_err(failed("opening", path))?;
        encoding::verify(BufReader::new(file), self.group, upto)
            .map_err(|error| self.unreadable(path, upto, error))
    }

    /// Reopens a partial transfer of this snapshot, possibly from before a restart.
    fn find_partial(&self, upto: Slot, total: u64) -> Result<Option<Partial>, SnapshotError> {
        let name = Name::partial(upto, total);
        if !self.names()?.contains(&name) {
            return Ok(None);
        }
        let path = self.path(name);
        let reading = failed("reading", &path);
        let open = || {
            let mut file = crate::support::directory::with_descriptors(|| {
                OpenOptions::new().read(true).write(true).open(&path)
            })?;
            // After a power failure the tail may be garbage, so keep only the verified prefix.
            let bytes = encoding::verified_bytes(BufReader::new(&file)).min(total);
            file.set_len(bytes)?;
            file.seek(SeekFrom::Start(bytes))?;
            Ok((file, bytes))
        };
        let (file, bytes) = open().map_err(reading)?;
        Ok(Some(Partial { progress: Progress { upto, total, bytes }, file }))
    }

    /// Classifies a read error as damage, an unsupported format or an I/O error.
    fn unreadable(&self, path: &Path, upto: Slot, error: io::Error) -> SnapshotError {
        if crate::support::directory::is_media_error(&error) {
            return SnapshotError::Damaged { group: self.group, upto, detail: error.to_string() };
        }
        encoding::classify(self.group, upto, &error).unwrap_or_else(|| failed("reading", path)(error))
    }
}

impl Partial {
    fn name(&self) -> Name {
        Name::partial(self.progress.upto, self.progress.total)
    }
}

struct Writer<'a> {
    store: &'a FileSnapshots,
    files: &'a GroupFiles,
    file: &'a mut File,
}

impl Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.store.ensure_space(self.files, bytes.len() as u64)?;
        self.store.disk.write(self.file, bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn lock_directory(directory: &Path) -> Result<crate::support::directory::Lock, SnapshotError> {
    let path = directory.join(LOCK);
    let lock = crate::support::directory::private()
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(failed("creating", &path))?;
    match crate::support::directory::Lock::acquire(lock) {
        Ok(lock) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            Err(SnapshotError::Locked { directory: directory.display().to_string() })
        }
        Err(TryLockError::Error(error)) => Err(failed("locking", &path)(error)),
    }
}

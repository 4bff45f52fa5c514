//! Tells the directory of a log from a file copy of it, which may be old.
//!
//! ```text
//! origin   the inode and the creation time of this very file
//! copied   the groups that wait for the other voters, because `origin` was found in another file
//! ```
//!
//! Both are text: the store's id, the values, and a checksum. The node replaces `origin` by a new file when it starts,
//! when it stops, and once per minute. So a copy is noticed even if it is written into the existing files, and even if an
//! inode number is used again. Nothing is recorded that a reboot, a remount, a rename or `chown` changes.

use std::{
    collections::BTreeSet,
    format,
    fs::{self, File},
    io::{self, ErrorKind, Read as _, Write as _},
    path::{Path, PathBuf},
    string::{String, ToString},
    time::Duration,
    vec::Vec,
};

use crate::{
    support::directory,
    types::{GroupId, StorageId},
};

const ORIGIN: &str = "origin";
const COPIED: &str = "copied";
/// Enough for a million groups.
const MAX_BYTES: u64 = 16 << 20;

/// Lets the node whose log is in `directory` vote, although it runs on a [copy](super::Condition::Copied) and other
/// voters have not answered. If the copy is old, that can lose acknowledged writes.
///
/// The node may be running, also in another process, or stopped. A later copy waits again. Returns whether it was waiting.
pub fn trust_copy(directory: &Path) -> io::Result<bool> {
    match fs::remove_file(directory.join(COPIED)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        removed => removed.and_then(|()| directory::sync(directory)).map(|()| true),
    }
}

/// The device and the inode. The device may change at a remount.
#[cfg(unix)]
pub(super) fn place(found: &fs::Metadata) -> (u64, u64) {
    use std::os::unix::fs::MetadataExt as _;
    (found.dev(), found.ino())
}

#[cfg(not(unix))]
pub(super) const fn place(_: &fs::Metadata) -> (u64, u64) {
    (0, 0)
}

/// When the file was created, since 1970. With musl, std does not ask the kernel.
#[cfg(target_os = "linux")]
fn created(file: &File) -> Option<Duration> {
    use rustix::fs::{AtFlags, StatxFlags, statx};
    let found = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
    let time = (found.stx_mask & StatxFlags::BTIME.bits() != 0).then_some(found.stx_btime)?;
    Some(Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec))
}

#[cfg(not(target_os = "linux"))]
fn created(file: &File) -> Option<Duration> {
    file.metadata().ok()?.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()
}

/// What a copy of a file does not inherit. Zero stands for a value that the file system may not keep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    /// In nanoseconds since 1970.
    created: u64,
}

impl Stamp {
    fn of(file: &File) -> io::Result<Self> {
        let found = file.metadata()?;
        let kept = Kept::by_file_system_of(file)?;
        let created = created(file).and_then(|since| u64::try_from(since.as_nanos()).ok());
        Ok(Self {
            inode: if kept == Kept::Nothing { 0 } else { place(&found).1 },
            created: created.filter(|_| kept == Kept::InodeAndCreation).unwrap_or_default(),
        })
    }

    fn differs(self, other: Self) -> bool {
        let differ = |one, other| one != 0 && other != 0 && one != other;
        differ(self.inode, other.inode) || differ(self.created, other.created)
    }
}

/// What a file system is relied on to keep through a remount and a power failure. A false suspicion could stop a healthy
/// majority, so that is nothing for any other: NFS, FUSE, 9p and FAT may number their files anew at each mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
enum Kept {
    Nothing,
    Inode,
    InodeAndCreation,
}

impl Kept {
    #[cfg(target_os = "linux")]
    fn by_file_system_of(file: &File) -> io::Result<Self> {
        #[allow(clippy::cast_sign_loss, clippy::unnecessary_cast, reason = "the type depends on the target")]
        Ok(Self::by_magic(rustix::fs::fstatfs(file)?.f_type as u32))
    }

    #[cfg(target_os = "linux")]
    const fn by_magic(magic: u32) -> Self {
        match magic {
            // ext4, XFS, ZFS and tmpfs. And overlayfs, where the node's own file is in the upper layer, usually on ext4.
            0xef53 | 0x5846_5342 | 0x2fc1_2fc1 | 0x0102_1994 | 0x794c_7630 => Self::InodeAndCreation,
            // btrfs and F2FS, which recover a synced file from a log that may lack its creation time.
            0x9123_683e | 0xf2f5_2010 => Self::Inode,
            _ => Self::Nothing,
        }
    }

    #[cfg(any(target_os = "macos", target_os = "freebsd"))]
    fn by_file_system_of(file: &File) -> io::Result<Self> {
        let name = rustix::fs::fstatfs(file)?.f_fstypename.map(|it| it.to_ne_bytes()[0]);
        let is_known = [&b"apfs\0"[..], b"ufs\0", b"zfs\0"].iter().any(|known| name.starts_with(known));
        Ok(if is_known { Self::InodeAndCreation } else { Self::Nothing })
    }

    #[cfg(not(any(target_os = "linux", target_os = "macos", target_os = "freebsd")))]
    fn by_file_system_of(_: &File) -> io::Result<Self> {
        Ok(Self::Nothing)
    }
}

/// The two files of one store. All methods block.
pub(super) struct Origin {
    directory: PathBuf,
    storage: StorageId,
    /// The groups that `copied` stands for. Empty if there is no such file.
    saved: BTreeSet<GroupId>,
}

impl Origin {
    /// Returns which of the store's `groups` must wait. Data without a record is trusted, as it is by the earlier
    /// releases that wrote it.
    pub(super) fn open(
        directory: &Path,
        storage: StorageId,
        groups: BTreeSet<GroupId>,
    ) -> io::Result<(Self, BTreeSet<GroupId>)> {
        let mut origin = Self { directory: directory.into(), storage, saved: BTreeSet::new() };
        if let Some(file) = origin.open_file(COPIED)? {
            origin.saved = match origin.read(&file)? {
                Some(ids) => ids.into_iter().filter_map(|id| u32::try_from(id).ok()).map(GroupId).collect(),
                None => groups.clone(),
            };
        }
        let is_copy = match origin.open_file(ORIGIN)? {
            Some(file) => match origin.read(&file)?.as_deref() {
                Some(&[inode, created]) => Stamp { inode, created }.differs(Stamp::of(&file)?),
                _ => false,
            },
            None => false,
        };
        let waiting = groups.into_iter().filter(|group| is_copy || origin.saved.contains(group)).collect();
        Ok((origin, waiting))
    }

    /// The file that [`trust_copy`] deletes.
    pub(super) fn wait_file(&self) -> PathBuf {
        self.directory.join(COPIED)
    }

    /// Whether an operator has called [`trust_copy`].
    pub(super) fn is_trusted(&self) -> bool {
        !self.saved.is_empty() && self.wait_file().try_exists().is_ok_and(|exists| !exists)
    }

    /// Durably records which groups wait.
    pub(super) fn save(&mut self, waiting: &BTreeSet<GroupId>) -> io::Result<()> {
        if *waiting == self.saved {
            return Ok(());
        }
        if waiting.is_empty() {
            trust_copy(&self.directory)?;
        } else {
            let text = self.encode(waiting.iter().map(|group| group.0.into()));
            directory::replace_file(&self.wait_file(), text.as_bytes())?;
        }
        self.saved.clone_from(waiting);
        Ok(())
    }

    /// Makes these files the originals. The groups that wait must have been [saved](Self::save).
    pub(super) fn renew(&self) -> io::Result<()> {
        let path = self.directory.join(ORIGIN);
        let temporary = path.with_extension("tmp");
        let mut file = directory::private().write(true).create(true).truncate(true).open(&temporary)?;
        let Stamp { inode, created } = Stamp::of(&file)?;
        file.write_all(self.encode([inode, created].into_iter()).as_bytes())?;
        file.sync_all()?;
        fs::rename(temporary, path)?;
        directory::sync(&self.directory)
    }

    fn open_file(&self, name: &str) -> io::Result<Option<File>> {
        match File::open(self.directory.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }

    fn encode(&self, values: impl Iterator<Item = u64>) -> String {
        let words: Vec<_> = [self.storage.0].into_iter().chain(values).map(|it| it.to_string()).collect();
        let text = words.join(" ");
        format!("{text} {}\n", crc32c::crc32c(text.as_bytes()))
    }

    /// `None` if the file is damaged, or is left from another store.
    fn read(&self, file: &File) -> io::Result<Option<Vec<u64>>> {
        let mut bytes = Vec::new();
        file.take(MAX_BYTES).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        let mut values: Vec<u64> = text.split_whitespace().skip(1).map_while(|it| it.parse().ok()).collect();
        values.pop();
        Ok((self.encode(values.iter().copied()) == text).then_some(values))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: StorageId = StorageId(7);

    fn groups(ids: &[u32]) -> BTreeSet<GroupId> {
        ids.iter().copied().map(GroupId).collect()
    }

    /// What a node with groups 1 and 2 does at a start.
    fn start(directory: &Path) -> (Origin, BTreeSet<GroupId>) {
        let (mut origin, waiting) = Origin::open(directory, STORE, groups(&[1, 2])).unwrap();
        origin.save(&waiting).and_then(|()| origin.renew()).unwrap();
        (origin, waiting)
    }

    fn copy(from: &Path, to: &Path) {
        fs::create_dir_all(to).unwrap();
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            fs::write(to.join(entry.file_name()), fs::read(entry.path()).unwrap()).unwrap();
        }
    }

    /// A parent, and in it the directory of a node that has run.
    fn used() -> (tempfile::TempDir, PathBuf) {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("node");
        fs::create_dir(&directory).unwrap();
        assert_eq!(start(&directory).1, groups(&[]), "data without a record is trusted");
        (parent, directory)
    }

    #[test]
    fn only_values_that_both_file_systems_keep_are_compared() {
        let stamp = |inode, created| Stamp { inode, created };
        for (found, is_copy) in [
            (stamp(5, 100), false),
            (stamp(6, 101), true),
            // The inode number was used again, or the copy has kept the creation time.
            (stamp(5, 101), true),
            (stamp(6, 100), true),
            // A container may not report the creation time, or may reach the volume through FUSE.
            (stamp(5, 0), false),
            (stamp(6, 0), true),
            (stamp(0, 0), false),
        ] {
            assert_eq!(
                [stamp(5, 100).differs(found), found.differs(stamp(5, 100))],
                [is_copy; 2],
                "{found:?}"
            );
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn network_and_user_space_file_systems_are_not_relied_on() {
        let [nfs, fuse, plan_9, smb, fat] = [0x6969, 0x6573_5546, 0x0102_1997, 0xfe53_4d42, 0x4d44];
        assert_eq!([nfs, fuse, plan_9, smb, fat].map(Kept::by_magic), [Kept::Nothing; 5]);
    }

    #[test]
    fn the_creation_time_is_the_one_that_earlier_releases_have_recorded() {
        let file = tempfile::tempfile().unwrap();
        let by_std = file
            .metadata()
            .unwrap()
            .created()
            .ok()
            .map(|it| it.duration_since(std::time::UNIX_EPOCH).unwrap());
        assert!(by_std.is_none_or(|time| created(&file) == Some(time)));
    }

    #[test]
    fn a_renamed_linked_or_touched_directory_is_no_copy() {
        let (parent, directory) = used();
        let renamed = parent.path().join("renamed");
        fs::rename(directory, &renamed).unwrap();
        let file = File::options().write(true).open(renamed.join(ORIGIN)).unwrap();
        file.set_modified(std::time::SystemTime::now()).unwrap();
        file.set_permissions(file.metadata().unwrap().permissions()).unwrap();
        fs::hard_link(renamed.join(ORIGIN), parent.path().join("link")).unwrap();
        assert_eq!(start(&renamed).1, groups(&[]));
    }

    #[test]
    fn a_copy_waits_through_restarts_until_each_group_is_confirmed() {
        let (parent, directory) = used();
        let copied = parent.path().join("copy");
        copy(&directory, &copied);
        assert_eq!(start(&copied).1, groups(&[1, 2]));
        let (mut origin, waiting) = start(&copied);
        assert_eq!(waiting, groups(&[1, 2]));
        origin.save(&groups(&[2])).unwrap();
        let (mut origin, waiting) = start(&copied);
        assert_eq!(waiting, groups(&[2]));
        origin.save(&groups(&[])).unwrap();
        assert_eq!(start(&copied).1, groups(&[]));
    }

    #[test]
    fn a_copy_that_is_written_into_the_existing_files_is_noticed() {
        let (parent, directory) = used();
        let old = parent.path().join("old");
        copy(&directory, &old);
        start(&directory);
        copy(&old, &directory);
        assert_eq!(start(&directory).1, groups(&[1, 2]));
    }

    #[test]
    fn trust_ends_the_wait_of_this_copy_only() {
        let (parent, directory) = used();
        let [first, second] = ["first", "second"].map(|name| parent.path().join(name));
        copy(&directory, &first);
        let (origin, _) = start(&first);
        assert!(!origin.is_trusted() && trust_copy(&first).unwrap() && origin.is_trusted());
        assert!(!trust_copy(&first).unwrap());
        assert_eq!(start(&first).1, groups(&[]));
        copy(&first, &second);
        assert_eq!(start(&second).1, groups(&[1, 2]));
    }

    #[test]
    fn damage_neither_begins_nor_ends_a_wait() {
        let (_parent, directory) = used();
        for damaged in [&b""[..], b"7 1 1 0\n", b"\xff"] {
            fs::write(directory.join(ORIGIN), damaged).unwrap();
            assert_eq!(start(&directory).1, groups(&[]));
            fs::write(directory.join(COPIED), damaged).unwrap();
            assert_eq!(start(&directory).1, groups(&[1, 2]));
            trust_copy(&directory).unwrap();
        }
    }
}

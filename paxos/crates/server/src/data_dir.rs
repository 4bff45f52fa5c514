//! The layout of a service's data directory.
//!
//! | entry | contents |
//! |---|---|
//! | `PROGRAM.json` | the manifest, which is written before any of the following |
//! | `log/`, `snapshots/` | the library's stores |
//! | `PROGRAM.db` | the database of a SQLite service |
//! | `state/` | the files of any other state machine |
//! | `groups/N/` | in a sharded service, `PROGRAM.db` or `state/` of each shard that the node has |

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use paxos::{
    GroupId,
    directory::{self, Lock},
    plugins::SnapshotPlugin,
};

use crate::common::{
    Program,
    failure::{Failure, Result},
    node::{Manifest, StartError},
};

#[derive(Clone, Debug)]
pub(crate) struct DataDir {
    program: Program,
    pub(crate) root: PathBuf,
}

impl DataDir {
    pub(crate) fn new(program: Program, root: &Path) -> Self {
        Self { program, root: root.to_owned() }
    }

    pub(crate) fn manifest(&self) -> PathBuf {
        Manifest::path(self.program, &self.root)
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    fn shards(&self) -> PathBuf {
        self.root.join("groups")
    }

    pub(crate) fn shard(&self, group: GroupId) -> Self {
        Self::new(self.program, &self.shards().join(group.to_string()))
    }

    /// For the state machines that the restore of a shard needs only temporarily.
    pub(crate) fn scratch(&self) -> Self {
        Self::new(self.program, &self.root.join("scratch"))
    }

    /// The size of a shard's files, or of its largest snapshot, since a state in memory has no files. Blocks.
    pub(crate) fn shard_bytes(&self, group: GroupId) -> u64 {
        let (parent, plugin) = (self.snapshots(), self.program.plugins.of::<SnapshotPlugin>().next());
        let store = plugin.map_or(parent.clone(), |plugin| directory::of_plugin(&parent, plugin.name));
        let snapshots = sizes_in(&store.join(format!("group-{group}")));
        snapshots.into_iter().fold(sizes_in(&self.shard(group).root).iter().sum(), u64::max)
    }

    /// The SQLite database, its WAL, and its other companion files.
    pub(crate) fn database(&self) -> [PathBuf; 4] {
        ["", "-wal", "-shm", "-journal"].map(|suffix| self.root.join(format!("{}.db{suffix}", self.program)))
    }

    /// The existing files and directories that hold a node's data.
    pub(crate) fn data(&self) -> impl Iterator<Item = PathBuf> + use<> {
        let all =
            [self.log(), self.snapshots(), self.state(), self.shards()].into_iter().chain(self.database());
        // An empty directory may be the mount point of another disk.
        all.filter(|path| fs::read_dir(path).map_or_else(|_| path.exists(), |mut it| it.next().is_some()))
    }

    /// Creates the directory, and keeps other processes out of it.
    pub(crate) fn lock(&self) -> Result<Lock> {
        let failed = |error| StartError::DirectoryIo("write to", self.root.clone(), error);
        directory::create(&self.root).map_err(failed)?;
        directory::lock(&self.root).map_err(|error| match error {
            fs::TryLockError::Error(error) => failed(error).into(),
            fs::TryLockError::WouldBlock => Failure::error(format!(
                "the data directory {} is in use by another process; stop it, or choose another --data-dir",
                self.root.display()
            )),
        })
    }

    /// Deletes what an unfinished restore has written. A restore begins only in a directory without
    /// [`data`](Self::data), and the node serves nothing until the manifest says that it has finished.
    pub(crate) fn discard_unfinished_restore(&self) -> io::Result<()> {
        let remove =
            |path: PathBuf| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        self.data().try_for_each(|path| match fs::read_dir(&path) {
            Ok(mut entries) => entries.try_for_each(|entry| remove(entry?.path())),
            Err(_) => remove(path),
        })?;
        directory::sync(&self.root)
    }
}

/// The sizes of all files below `directory`.
fn sizes_in(directory: &Path) -> Vec<u64> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(it) if it.is_dir() => sizes_in(&entry.path()),
        found => Vec::from_iter(found.map(|it| it.len())),
    };
    entries.flat_map(sizes).collect()
}

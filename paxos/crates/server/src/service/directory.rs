//! The files of a service's state, in the data directory.
//!
//! | entry | contents |
//! |---|---|
//! | `PROGRAM.db` | the database of a SQLite service |
//! | `state/` | the files of any other state machine |
//! | `groups/N/` | in a sharded service, `PROGRAM.db` or `state/` of each shard that the node has |

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use paxos::{GroupId, internal::directory, plugins::SnapshotPlugin};

use crate::{node::clear, program::Program};

#[derive(Clone, Debug)]
pub(crate) struct DataDir {
    pub(crate) program: Program,
    pub(crate) root: PathBuf,
    /// Whether other nodes can replace this state.
    #[cfg_attr(not(any(feature = "kv", feature = "sql")), allow(dead_code))]
    pub(crate) has_peers: bool,
}

impl DataDir {
    pub(crate) fn new(program: Program, root: &Path) -> Self {
        Self { program, root: root.to_owned(), has_peers: false }
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    fn shards(&self) -> PathBuf {
        self.root.join("groups")
    }

    pub(crate) fn shard(&self, group: GroupId) -> Self {
        Self { root: self.shards().join(group.to_string()), ..*self }
    }

    /// For the state machines that a rescue or the restore of a shard needs only temporarily.
    pub(crate) fn scratch(&self) -> Self {
        Self::new(self.program, &self.root.join("scratch"))
    }

    /// The size of a shard's files, or of its largest snapshot, since a state in memory has no files. Blocks.
    pub(crate) fn shard_bytes(&self, group: GroupId) -> u64 {
        let parent = self.root.join("snapshots");
        let plugin = self.program.plugins.of::<SnapshotPlugin>().next();
        let store = plugin.map_or(parent.clone(), |plugin| directory::of_plugin(&parent, plugin.name));
        let snapshots = sizes_in(&store.join(format!("group-{group}")));
        snapshots.into_iter().fold(sizes_in(&self.shard(group).root).iter().sum(), u64::max)
    }

    /// The SQLite database, its WAL, and its other companion files.
    pub(crate) fn database(&self) -> [PathBuf; 5] {
        ["", "-wal", "-shm", "-journal", "-tmp"]
            .map(|suffix| self.root.join(format!("{}.db{suffix}", self.program)))
    }

    /// Where the backends keep a SQLite database or a key-value state that is damaged.
    pub(crate) fn damaged(&self) -> [PathBuf; 2] {
        [self.root.join(format!("{}.db-damaged", self.program)), self.state().join("damaged")]
    }

    /// All files and directories that may hold state.
    pub(crate) fn entries(&self) -> impl Iterator<Item = PathBuf> + use<> {
        [self.state(), self.shards()].into_iter().chain(self.database())
    }

    /// Creates the directory, without any state in it.
    pub(crate) fn make_empty(&self) -> io::Result<()> {
        directory::create(&self.root).and_then(|()| clear(&self.root, self.entries()))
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

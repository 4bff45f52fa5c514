//! LevelDB as the engine of a key-value service.
//!
//! The directory is an ordinary LevelDB database, which `rusty-leveldb` opens. That crate cannot serve it, though: it takes a
//! damaged block for a missing key, stops all reads during a compaction, and never reclaims space once it has had a snapshot.
//!
//! The replicated log takes the place of LevelDB's, and the [write buffer](super::store) that of its memtable. So each commit
//! [builds](builder) a [table] at level 0 of the [tree], a view is a list of immutable tables in [levels], and a thread
//! [compacts](compaction) them.

mod block;
mod builder;
mod compaction;
mod cursor;
mod levels;
mod table;
mod tree;

use std::{
    io,
    path::Path,
    sync::Arc,
    thread::{self, JoinHandle},
};

use self::{
    cursor::{Caching, merge},
    levels::Levels,
    table::Directory,
    tree::Tree,
};
use super::engine::{Engine, EnginePlugin, EngineView, Scan, Visit};

/// An LSM tree in LevelDB's format.
pub static LEVELDB: EnginePlugin = EnginePlugin::new("leveldb", open);

struct LevelDbState {
    tree: Arc<Tree>,
    compactor: Option<JoinHandle<()>>,
}

struct View(Arc<Levels>, Arc<Directory>);

fn open(path: &Path) -> io::Result<Box<dyn Engine>> {
    let tree = Arc::new(Tree::open(path)?);
    let shared = Arc::clone(&tree);
    let compactor = thread::Builder::new().name("paxos-compact".into()).spawn(move || shared.compact())?;
    Ok(Box::new(LevelDbState { tree, compactor: Some(compactor) }))
}

impl Drop for LevelDbState {
    fn drop(&mut self) {
        self.tree.close();
        let _ = self.compactor.take().map(JoinHandle::join);
    }
}

impl Engine for LevelDbState {
    fn view(&self) -> io::Result<Box<dyn EngineView>> {
        Ok(Box::new(View(self.tree.levels(), Arc::clone(&self.tree.directory))))
    }

    fn commit(&self, batch: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        self.tree.commit(batch)
    }

    fn check_files(&self) -> io::Result<()> {
        self.tree.check_files()
    }

    /// The position is the number of the last table. It descends, so that new tables do not prolong a pass.
    fn scrub(&self, position: &mut Vec<u8>) -> io::Result<Option<u64>> {
        let done = position.first_chunk().map(|number| u64::from_be_bytes(*number));
        if done.is_none() {
            self.tree.verify_manifest()?;
        }
        let levels = self.tree.levels();
        let left = levels.tables().filter(|(_, table)| done.is_none_or(|done| table.number < done));
        let Some((level, table)) = left.max_by_key(|(_, table)| table.number) else { return Ok(None) };
        *position = table.number.to_be_bytes().into();
        // This also finds the waste that a restart has forgotten.
        let older = levels.runs_below(level);
        table.verify(|entry| {
            entry.value().map_or_else(|| levels::hide(&older, entry.key).map(drop), |_| Ok(()))
        })?;
        Ok(Some(table.bytes))
    }
}

impl EngineView for View {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.1.check()?;
        Ok(levels::find(self.0.runs(), key, |_, entry| entry.value().map(Vec::from))?.flatten())
    }

    fn scan(&self, scan: Scan<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
        self.1.check()?;
        merge(self.0.runs(), scan, Caching::Keep, |table, entry, is_newest| {
            if let Some(value) = entry.value().filter(|_| is_newest) {
                return Ok(visit(entry.key, value));
            }
            table.note_waste(entry);
            Ok(true)
        })
    }
}

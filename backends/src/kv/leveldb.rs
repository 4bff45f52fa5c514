//! LevelDB as the engine of a key-value service.
//!
//! `rusty-leveldb` writes and compacts, but does not read: it takes a damaged block for a missing key, cannot read during a
//! compaction, and never reclaims space once it has had a snapshot. Instead, each commit ends up in a table, and a view is a
//! list of immutable [tables](table).

mod env;
mod table;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    io,
    path::Path,
    rc::Rc,
    sync::{Arc, Mutex, PoisonError},
};

use paxos::{StorageError, directory};
use rusty_leveldb::{DB, Options, WriteBatch, infolog::Logger};

use self::{
    env::StateEnv,
    table::{Level, Table},
};
use super::{
    engine::{Engine, EnginePlugin, EngineView, Scan, Visit},
    layers::{Cursor, Source, successor},
};
use crate::log::leveldb::{
    files::{Files, Lock},
    head::call,
    manifest::Manifest,
};

/// An LSM tree in LevelDB's format, which `rusty-leveldb` writes.
pub static LEVELDB: EnginePlugin = EnginePlugin::new("leveldb", open);

/// A commit is followed by at most this many compactions. Further commits wait meanwhile.
const MAX_COMPACTIONS: usize = 64;

struct LevelDbState {
    files: Arc<Files>,
    writer: Mutex<Writer>,
    _lock: Lock,
}

#[derive(Default)]
struct Writer {
    db: Option<DB>,
    /// The name of the manifest.
    manifest: String,
    /// Those of the manifest, by number.
    tables: BTreeMap<u64, Arc<Table>>,
    /// Those that a compaction has replaced, and a view still reads.
    replaced: BTreeMap<u64, Arc<Table>>,
    view: View,
}

/// Oldest data first. Each table at level 0 is a level of its own.
#[derive(Clone, Default)]
struct View(Vec<Level>);

fn open(path: &Path) -> io::Result<Box<dyn Engine>> {
    let files = Files::new(path.into(), u64::MAX);
    let lock = files.lock().map_err(to_io)?;
    let writer = Writer::open(&files).map_err(to_io)?;
    Ok(Box::new(LevelDbState { files, writer: Mutex::new(writer), _lock: lock }))
}

impl Writer {
    fn open(files: &Arc<Files>) -> Result<Self, StorageError> {
        let mut this = Self::default();
        this.reopen(files)?;
        Ok(this)
    }

    /// Moves the log into a table, and runs one compaction if that is due. Returns whether another one is.
    fn reopen(&mut self, files: &Arc<Files>) -> Result<bool, StorageError> {
        self.db = None;
        // `rusty-leveldb` would create an empty database, whose manifest makes all tables look unused.
        let names = files.list()?;
        if names.len() > 1 && !names.iter().any(|name| name == "CURRENT") {
            return Err(StorageError::Corrupt("the file CURRENT is missing".into()));
        }
        let options = Options {
            env: Rc::new(Box::new(StateEnv(files.clone()))),
            log: Some(Rc::new(RefCell::new(Logger(Box::new(io::sink()))))),
            reuse_logs: false,
            reuse_manifest: false,
            compressor: 0,
            write_buffer_size: usize::MAX,
            max_open_files: 40,
            block_size: 8 << 10,
            block_cache_capacity_bytes: 256 << 10,
            ..Options::default()
        };
        self.db = Some(call(files, "opening", || DB::open(&files.path, options))?);
        self.manifest = String::from_utf8_lossy(&files.read("CURRENT")?).trim_end().into();
        let manifest = Manifest::decode(&files.read(&self.manifest)?);
        let mut listed =
            manifest.ok_or_else(|| StorageError::Corrupt("the manifest is malformed".into()))?.tables;
        let mut earlier = std::mem::take(&mut self.tables);
        let mut is_due = listed.iter().filter(|it| it.level == 0).count() > 4;
        self.view.0.clear();
        for level in listed.chunk_by_mut(|one, next| one.level == next.level && one.level > 0) {
            level.sort_by(|one, other| one.first_key().cmp(other.first_key()));
            let bytes: u64 = level.iter().map(|it| it.bytes).sum();
            is_due |= level.first().is_some_and(|it| {
                (1..6).contains(&it.level) && bytes >> 20 > 2 * 10_u64.pow(it.level as u32)
            });
            let tables = level.iter().map(|file| {
                let table = earlier
                    .remove(&file.number)
                    .unwrap_or_else(|| Arc::new(Table::new(&files.path, file.clone())));
                Arc::clone(self.tables.entry(file.number).or_insert(table))
            });
            self.view.0.push(Level(tables.collect()));
        }
        self.replaced.extend(earlier);
        self.remove_unused(files).map(|()| is_due)
    }

    fn remove_unused(&mut self, files: &Files) -> Result<(), StorageError> {
        self.replaced.retain(|_, table| Arc::strong_count(table) > 1);
        for name in files.list()? {
            let number = name.strip_suffix(".ldb").and_then(|number| number.parse().ok());
            if number.is_some_and(|it| !self.tables.contains_key(&it) && !self.replaced.contains_key(&it)) {
                files.delete(&name)?;
            }
        }
        Ok(())
    }

    fn commit(&mut self, files: &Arc<Files>, batch: WriteBatch) -> Result<(), StorageError> {
        let db = self.db.as_mut().ok_or_else(|| {
            StorageError::io("writing to LevelDB", io::Error::other("an earlier commit has failed"))
        })?;
        call(files, "writing to", || db.write(batch, true))?;
        let mut compactions = 0..MAX_COMPACTIONS;
        while self.reopen(files)? && compactions.next().is_some() {}
        Ok(())
    }
}

impl Engine for LevelDbState {
    fn view(&self) -> io::Result<Box<dyn EngineView>> {
        Ok(Box::new(self.writer.lock().unwrap_or_else(PoisonError::into_inner).view.clone()))
    }

    fn commit(&self, changes: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        for &(key, value) in changes {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        self.writer.lock().unwrap_or_else(PoisonError::into_inner).commit(&self.files, batch).map_err(to_io)
    }

    fn check_files(&self) -> io::Result<()> {
        // Between two commits, the log is empty.
        let writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        for name in ["CURRENT", &writer.manifest] {
            directory::check_file(&self.files.path.join(name), 1)?;
        }
        writer.tables.values().try_for_each(|table| table.check_file())
    }
}

impl EngineView for View {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let scan = Scan { start: key, end: &successor(key.into()), is_reverse: false };
        for level in self.0.iter().rev() {
            let mut found = None;
            level.changes(scan, &mut |_, value| found.replace(value).is_some())?;
            if let Some(value) = found {
                return Ok(value.map(Vec::from));
            }
        }
        Ok(None)
    }

    fn scan(&self, scan: Scan<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
        Cursor::scan(self.0.iter().map(|level| level as _).collect(), scan, visit)
    }
}

fn to_io(error: StorageError) -> io::Error {
    // Its text advises a restart, which only a log needs.
    if let StorageError::Full { doing, cause } = error {
        return io::Error::new(cause.kind(), format!("{doing}: {cause}"));
    }
    let is_damage = match &error {
        StorageError::Io { cause, .. } => {
            cause.kind() == io::ErrorKind::NotFound || directory::is_media_error(cause)
        }
        error => matches!(error, StorageError::Corrupt(_)),
    };
    io::Error::new(if is_damage { io::ErrorKind::InvalidData } else { io::ErrorKind::Other }, error)
}

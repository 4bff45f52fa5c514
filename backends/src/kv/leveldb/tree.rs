//! The current tables of a database, and their manifest.
//!
//! Each change replaces the whole manifest atomically, after the tables that it lists are durable.

use std::{
    collections::HashSet,
    fs::{self, File},
    io,
    path::Path,
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
        mpsc::{self, Receiver},
    },
    thread,
    time::Duration,
};

use paxos::{StorageError, internal::directory};

use super::{
    block::Entry,
    builder::Builder,
    compaction::{Compaction, bytes_of},
    levels::{self, Levels},
    table::{Directory, Table, is_loss},
};
use crate::{
    kv::{fault::guarded, lock::lock},
    log::leveldb::{
        files::{Files, Lock},
        manifest::{Counters, Manifest, TableFile},
    },
};

const CURRENT: &str = "CURRENT";
const FIRST_MANIFEST: &str = "MANIFEST-000001";
/// Each table at level 0 slows reads down, so commits wait at this many.
const MAX_FIRST_TABLES: usize = 12;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Tree {
    pub(super) directory: Arc<Directory>,
    /// Writes the manifest. After an error, it is unknown which one is on disk, so nothing more is written.
    files: Arc<Files>,
    manifest_name: String,
    /// What that file holds. It is locked while the levels are changed.
    manifest: Mutex<Vec<u8>>,
    next_file: AtomicU64,
    last_sequence: AtomicU64,
    state: Mutex<State>,
    compacted: Condvar,
    wakeups: Mutex<Receiver<()>>,
    is_closed: AtomicBool,
    _lock: Lock,
}

struct State {
    levels: Arc<Levels>,
    /// Why the last compaction has failed.
    failure: Option<String>,
}

impl Tree {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let files = Files::new(path.into(), u64::MAX);
        let lock = files.lock().map_err(to_io)?;
        let (waker, wakeups) = mpsc::sync_channel(1);
        let directory = Arc::new(Directory::new(path.into(), waker));
        let names = files.list().map_err(to_io)?;
        if names == ["LOCK"] {
            let empty = Manifest {
                counters: Counters { log: 2, next_file: 3, last_sequence: 0 },
                tables: Vec::new(),
            };
            files.replace(FIRST_MANIFEST, &empty.encode()).map_err(to_io)?;
            files.replace(CURRENT, format!("{FIRST_MANIFEST}\n").as_bytes()).map_err(to_io)?;
        }
        let manifest_name = manifest_name(&directory)?;
        let manifest = read(&directory, &manifest_name)?;
        let Manifest { counters, tables } =
            Manifest::decode(&manifest).ok_or_else(|| directory.damaged(&manifest_name))?;
        let mut levels = Levels::default();
        for level in tables.chunk_by(|one, next| one.level == next.level) {
            let tables = level.iter().map(|file| Arc::new(Table::listed(&directory, file.clone())));
            let number = level.first().map_or(0, |file| file.level);
            levels.insert(number as usize, tables).ok_or_else(|| directory.damaged(&manifest_name))?;
        }
        // A crash may have left a file whose number the manifest has not reached.
        let next_file =
            names.iter().filter_map(|name| number_of(name)).fold(counters.next_file, u64::max) + 1;
        let this = Self {
            directory,
            files,
            manifest_name,
            manifest: Mutex::new(manifest),
            next_file: next_file.into(),
            last_sequence: counters.last_sequence.into(),
            state: Mutex::new(State { levels: Arc::new(levels), failure: None }),
            compacted: Condvar::new(),
            wakeups: Mutex::new(wakeups),
            is_closed: false.into(),
            _lock: lock,
        };
        this.remove_unlisted(names).map(|()| this)
    }

    /// Release 0.2.5 wrote a commit to a log first, but returned only once a table had it.
    fn remove_unlisted(&self, mut names: Vec<String>) -> io::Result<()> {
        let levels = self.levels();
        for (_, table) in levels.tables() {
            match table.path().metadata() {
                Err(error) if !is_loss(&error) => return Err(error),
                Ok(file) if file.len() >= table.bytes => {}
                _ => return Err(self.directory.damaged(&table.name())),
            }
        }
        let listed: HashSet<_> = levels.tables().map(|(_, table)| table.name()).collect();
        names.retain(|name| {
            number_of(name).is_some() && !listed.contains(name) && *name != self.manifest_name
        });
        // What a killed process has left may not be durable.
        directory::with_descriptors(|| File::open(self.directory.path.join(&self.manifest_name)))?
            .sync_all()?;
        directory::sync(&self.directory.path)?;
        names.iter().try_for_each(|name| self.files.delete(name)).map_err(to_io)
    }

    pub(super) fn levels(&self) -> Arc<Levels> {
        Arc::clone(&lock(&self.state).levels)
    }

    pub(super) fn commit(&self, batch: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        let levels = self.wait_for_compaction()?;
        let sequence = self.last_sequence.fetch_add(1, Relaxed) + 1;
        let mut table = None;
        for &(key, value) in batch {
            if value.is_some()
                || levels::find(levels.runs(), key, |_, entry| entry.value().is_some())? == Some(true)
            {
                let builder = match &mut table {
                    Some(builder) => builder,
                    None => table.insert(self.create_table()?),
                };
                builder.add(Entry::new(key, sequence, value))?;
            }
        }
        let Some(table) = table.map(Builder::finish).transpose()? else { return Ok(()) };
        let number = table.number;
        self.replace(&[], 0, &[Arc::new(table)])?;
        // Not earlier, or a compaction would copy the deleted values, and forget that they are waste.
        let levels = self.levels();
        let older: Vec<_> =
            levels.runs().filter(|run| run.first().is_some_and(|it| it.number != number)).collect();
        let mut deleted = batch.iter().filter(|(_, value)| value.is_none());
        // The commit is durable, and the next read will report the error.
        let _ = deleted.try_for_each(|(key, _)| levels::hide(&older, key).map(drop));
        self.directory.wake_compactor();
        Ok(())
    }

    fn wait_for_compaction(&self) -> io::Result<Arc<Levels>> {
        let is_behind = |state: &State| state.levels.level(0).len() >= MAX_FIRST_TABLES;
        let state =
            self.compacted.wait_while(lock(&self.state), |state| is_behind(state) && state.failure.is_none());
        let state = state.unwrap_or_else(PoisonError::into_inner);
        self.directory.check()?;
        match state.failure.as_ref().filter(|_| is_behind(&state)) {
            Some(why) => Err(io::Error::other(why.clone())),
            None => Ok(Arc::clone(&state.levels)),
        }
    }

    fn create_table(&self) -> io::Result<Builder> {
        if self.is_closed.load(Relaxed) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        Builder::create(Table::unlisted(&self.directory, self.next_file.fetch_add(1, Relaxed)))
    }

    /// Durably replaces the tables `old` by `new` at `level`. A table may be in both.
    fn replace(&self, old: &[Arc<Table>], level: usize, new: &[Arc<Table>]) -> io::Result<()> {
        directory::sync(&self.directory.path)?;
        let mut stored = lock(&self.manifest);
        let mut levels = Levels::clone(&self.levels());
        levels.remove(old);
        levels.insert(level, new.iter().cloned());
        let describe = |(level, table): (usize, &Arc<Table>)| TableFile {
            level: level as u64,
            number: table.number,
            bytes: table.bytes,
            bounds: table.bounds.clone(),
        };
        // No log with that number exists, and LevelDB ignores the earlier ones.
        let log = self.next_file.fetch_add(1, Relaxed);
        let counters = Counters { log, next_file: log + 1, last_sequence: self.last_sequence.load(Relaxed) };
        let manifest = Manifest { counters, tables: levels.tables().map(describe).collect() }.encode();
        self.files.health().map_err(to_io)?;
        new.iter().for_each(|table| table.set_listed(true));
        self.files.replace(&self.manifest_name, &manifest).map_err(to_io)?;
        old.iter().for_each(|table| table.set_listed(new.iter().any(|kept| kept.number == table.number)));
        *stored = manifest;
        // Dropping them may delete files.
        let _outdated = std::mem::replace(&mut lock(&self.state).levels, Arc::new(levels));
        Ok(())
    }

    /// Runs until [`close`](Self::close).
    pub(super) fn compact(&self) {
        let wakeups = lock(&self.wakeups);
        while !self.is_closed.load(Relaxed) {
            let result = guarded(|| self.directory.check().and_then(|()| self.compact_once()));
            let failure = result.as_ref().err().map(ToString::to_string);
            let earlier = std::mem::replace(&mut lock(&self.state).failure, failure.clone());
            self.compacted.notify_all();
            if let Some(why) = failure.filter(|_| earlier.is_none() && !self.is_closed.load(Relaxed)) {
                tracing::warn!(path = %self.directory.path.display(), why, "cannot compact LevelDB; trying again");
            }
            match result {
                Ok(true) => {}
                Ok(false) => _ = wakeups.recv(),
                Err(_) if self.is_closed.load(Relaxed) => {}
                Err(_) => thread::sleep(RETRY_INTERVAL),
            }
        }
    }

    /// Returns whether a compaction was due.
    fn compact_once(&self) -> io::Result<bool> {
        let levels = self.levels();
        let Some(compaction) = Compaction::choose(&levels)? else { return Ok(false) };
        let inputs = compaction.inputs();
        let waste = || inputs.iter().map(|table| table.waste()).sum::<u64>();
        let waste_before = waste();
        let outputs = compaction.run(&levels, || self.create_table())?;
        self.replace(&inputs, compaction.to, &outputs)?;
        // The values that were deleted meanwhile have been copied.
        let percent = ((waste() - waste_before) * 100 / bytes_of(&inputs).max(1)).min(100);
        outputs.iter().for_each(|table| table.add_waste(table.bytes * percent / 100));
        Ok(true)
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Relaxed);
        self.directory.wake_compactor();
    }

    pub(super) fn check_files(&self) -> io::Result<()> {
        for name in [CURRENT, &self.manifest_name] {
            directory::check_file(&self.directory.path.join(name), 1)?;
        }
        self.levels()
            .tables()
            .try_for_each(|(_, table)| directory::check_file(&table.path(), table.bytes).map(drop))
    }

    pub(super) fn verify_manifest(&self) -> io::Result<()> {
        let manifest = lock(&self.manifest);
        let current = format!("{}\n", self.manifest_name);
        for (name, expected) in [(CURRENT, current.as_bytes()), (&self.manifest_name, &manifest)] {
            match directory::with_descriptors(|| fs::read(self.directory.path.join(name))) {
                Ok(stored) if stored == expected => {}
                // `check_files` reports that. Reads still work, so that a backup can save the state.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) if !is_loss(&error) => return Err(error),
                _ => return Err(self.directory.damaged(name)),
            }
        }
        self.directory.check()
    }
}

fn manifest_name(directory: &Directory) -> io::Result<String> {
    let current = String::from_utf8(read(directory, CURRENT)?).unwrap_or_default();
    let name =
        current.strip_suffix('\n').filter(|name| name.starts_with("MANIFEST-") && number_of(name).is_some());
    name.map(String::from).ok_or_else(|| directory.damaged(CURRENT))
}

fn read(directory: &Directory, name: &str) -> io::Result<Vec<u8>> {
    directory::with_descriptors(|| fs::read(directory.path.join(name)))
        .map_err(|error| if is_loss(&error) { directory.damaged(name) } else { error })
}

/// That of a table, a log, a manifest or a temporary file.
fn number_of(name: &str) -> Option<u64> {
    let numbered = [".ldb", ".log", ".dbtmp"].into_iter().find_map(|suffix| name.strip_suffix(suffix));
    numbered.or_else(|| name.strip_prefix("MANIFEST-"))?.parse().ok().filter(|number| *number < 1 << 56)
}

fn to_io(error: StorageError) -> io::Error {
    // Its text advises a restart, which only a log needs.
    if let StorageError::Full { doing, cause } = error {
        return io::Error::new(cause.kind(), format!("{doing}: {cause}"));
    }
    let is_damage = matches!(&error, StorageError::Io { cause, .. } if is_loss(cause));
    io::Error::new(if is_damage { io::ErrorKind::InvalidData } else { io::ErrorKind::Other }, error)
}

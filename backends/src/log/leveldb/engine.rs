//! Commits to the head, turns it into tables, and deletes the oldest tables.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use paxos::{
    GroupId, Slot,
    internal::directory,
    storage::{Finding, StorageError},
};

use super::{
    encoding::KEY_BYTES,
    files::{Files, Lock},
    head::Head,
    manifest::{Counters, Manifest, TableFile, is_intact},
    tables::Tables,
};
use crate::log::durable::{
    Changes, Engine, Extent, Key, Ledger, Opening, Visit, check_file, ignore_damage, require,
};

/// The size at which the head becomes a table.
const TABLE_BYTES: u64 = 8 << 20;
/// On a small disk, tables are shrunk so that this many fit.
const TABLES_ON_DISK: u64 = 32;
const MIN_TABLE_BYTES: u64 = 256 << 10;
/// The space allowed for the manifest and for partly used blocks.
const SMALL_FILES_BYTES: u64 = 256 << 10;
/// Deleting a large file takes milliseconds, so a large trim is spread over several commits.
const MAX_DELETED_TABLES: usize = 8;
const CURRENT: &str = "CURRENT";
const FIRST_MANIFEST: &str = "MANIFEST-000001";

fn table_bytes(path: &Path) -> u64 {
    let share = directory::disk_space(path).map_or(u64::MAX, |space| space.total / TABLES_ON_DISK);
    share.clamp(MIN_TABLE_BYTES, TABLE_BYTES)
}

/// The free space that the store needs to make progress: for the head's table, and to move the oldest one.
pub(crate) fn working_bytes(store: &Path) -> u64 {
    3 * table_bytes(store) + 2 * SMALL_FILES_BYTES
}

pub(crate) struct LevelDbEngine {
    files: Arc<Files>,
    /// The file that `CURRENT` names.
    manifest: String,
    table_bytes: u64,
    tables: Tables,
    /// `None` before `start` and after `close`.
    head: Option<Head>,
    /// Set between `load` and `start`.
    loading: Option<Loading>,
    /// Last, so that it outlasts the head.
    lock: Option<Lock>,
}

/// What `load` has found.
struct Loading {
    /// The files with this number or a higher one were written by `load`, and no manifest lists them.
    first_new_file: u64,
    counters: Counters,
    /// See [`Tables::load`].
    deleted: Vec<Key>,
}

/// The number and the extension of a log or a table.
fn numbered(name: &str) -> Option<(u64, &str)> {
    let (number, extension) =
        name.split_once('.').filter(|(_, it)| matches!(*it, "log" | "ldb" | "dbtmp"))?;
    Some((number.parse().ok()?, extension))
}

/// A number that is above those of all these files, and no less than `least`.
fn next_file(names: &[String], least: u64) -> u64 {
    names.iter().filter_map(|name| numbered(name)?.0.checked_add(1)).fold(least, u64::max)
}

fn is_needed_log(name: &str, counters: Counters) -> bool {
    matches!(numbered(name), Some((number, "log")) if number >= counters.log)
}

fn closed() -> StorageError {
    StorageError::Misuse("the database is closed".into())
}

impl LevelDbEngine {
    pub(super) fn new(path: PathBuf, fail_at: u64) -> Self {
        let files = Files::new(path, fail_at);
        let tables = Tables::new(files.clone());
        let manifest = FIRST_MANIFEST.into();
        Self { files, manifest, table_bytes: TABLE_BYTES, tables, head: None, loading: None, lock: None }
    }

    fn head(&mut self) -> Result<&mut Head, StorageError> {
        self.head.as_mut().ok_or_else(closed)
    }

    fn read_manifest(&mut self, opening: Opening) -> Result<Manifest, StorageError> {
        let files = &self.files;
        let corrupt = |name: &str, what| {
            StorageError::Corrupt(format!("{} is {what}", files.path.join(name).display()))
        };
        let find = |name: &str| {
            files.path.join(name).is_file().then_some(()).ok_or_else(|| corrupt(name, "missing"))
        };
        if opening.is_new() && find(CURRENT).is_err() {
            let empty =
                Manifest { counters: Counters { next_file: 2, ..Counters::default() }, tables: Vec::new() };
            files.create_directory()?;
            files.replace(FIRST_MANIFEST, &empty.encode())?;
            files.replace(CURRENT, format!("{FIRST_MANIFEST}\n").as_bytes())?;
        }
        find(CURRENT)?;
        self.lock = Some(files.lock()?);
        self.manifest = String::from_utf8_lossy(&files.read(CURRENT)?).trim_end().into();
        find(&self.manifest)?;
        let manifest = Manifest::decode(&files.read(&self.manifest)?)
            .ok_or_else(|| corrupt(&self.manifest, "damaged"))?;
        manifest.tables.iter().try_for_each(|table| find(&table.name()))?;
        Ok(manifest)
    }

    /// Makes the head and the tables the durable state, and deletes all other files.
    fn write_manifest(&mut self) -> Result<(), StorageError> {
        self.head()?.sync()?;
        let counters = self.head()?.manifest()?.counters;
        let manifest = Manifest { counters, tables: self.tables.files().cloned().collect() };
        self.files.replace(&self.manifest, &manifest.encode())?;
        let needed: BTreeSet<_> =
            self.tables.files().map(TableFile::name).chain([self.manifest.clone()]).collect();
        for name in self.files.list()? {
            let is_ours = numbered(&name).is_some() || name.starts_with("MANIFEST-");
            if is_ours && !needed.contains(&name) && !is_needed_log(&name, counters) {
                self.files.delete(&name)?;
            }
        }
        Ok(())
    }

    /// A change is written twice: to the log, and with the rest of the head to a table.
    fn require(&mut self, bytes: u64) -> Result<(), StorageError> {
        let table = self.head()?.bytes + bytes;
        // The table's index and filter take up to 2%.
        require(&self.files.path, bytes + table + table / 32 + SMALL_FILES_BYTES)
    }

    /// Copies about `limit` bytes of live records from the oldest table to the head, if they fit on the disk.
    /// Returns whether it has copied any.
    fn move_oldest(&mut self, limit: u64) -> Result<bool, StorageError> {
        let mut keys = Vec::new();
        let mut bytes = 0;
        for (key, size) in self.tables.oldest_records() {
            keys.push(key);
            bytes += size;
            if bytes >= limit {
                break;
            }
        }
        if self.require(bytes).is_err() {
            return Ok(false);
        }
        for key in keys {
            let record = self.tables.read(key)?;
            self.head()?.write([(key, record.as_deref())].into_iter())?;
            self.tables.remove(key);
        }
        Ok(bytes > 0)
    }

    /// Turns a head of at least `head_bytes` into a table, and deletes unneeded tables. Returns whether it did either.
    fn rotate(&mut self, head_bytes: u64, max_deleted: usize) -> Result<bool, StorageError> {
        let is_full = self.head()?.bytes >= head_bytes && self.require(0).is_ok();
        if let Some(head) = self.head.take_if(|_| is_full) {
            let Manifest { counters, tables } = head.finish()?;
            tables.into_iter().try_for_each(|table| self.tables.push(table))?;
            self.head = Some(Head::open(&self.files, counters, Vec::new())?);
        }
        let has_changed = self.tables.forget_unneeded(max_deleted) || is_full;
        if has_changed {
            self.write_manifest()?;
        }
        Ok(has_changed)
    }

    /// One bounded step that keeps the garbage below three quarters of the live data. Returns whether there was
    /// anything to do.
    fn collect_garbage(&mut self, limit: u64) -> Result<bool, StorageError> {
        let (live, garbage) = self.tables.usage();
        let has_moved = garbage > live / 4 * 3 + 3 * self.table_bytes && self.move_oldest(limit)?;
        Ok(self.rotate(self.table_bytes, MAX_DELETED_TABLES)? || has_moved)
    }
}

impl Drop for LevelDbEngine {
    /// Undoes a `load` that was refused. This bypasses `files`, which does nothing after an error.
    fn drop(&mut self) {
        let Some(Loading { first_new_file, .. }) = self.loading else { return };
        for entry in fs::read_dir(&self.files.path).into_iter().flatten().flatten() {
            if numbered(&entry.file_name().to_string_lossy())
                .is_some_and(|(number, _)| number >= first_new_file)
            {
                drop(fs::remove_file(entry.path()));
            }
        }
    }
}

impl Engine for LevelDbEngine {
    /// Opening converts the log into a table.
    const OPENING_BYTES: u64 = 2 * TABLE_BYTES;

    async fn load(&mut self, opening: Opening, visit: &mut Visit<'_>) -> Result<Vec<Finding>, StorageError> {
        let Manifest { mut counters, mut tables } = self.read_manifest(opening)?;
        self.table_bytes = table_bytes(&self.files.path);
        let mut logs = self.files.list()?;
        counters.next_file = next_file(&logs, counters.next_file);
        logs.retain(|name| is_needed_log(name, counters));
        let loading = self.loading.insert(Loading {
            first_new_file: counters.next_file,
            counters,
            deleted: Vec::new(),
        });
        let recovered = Head::open(&self.files, counters, logs)?.finish()?;
        tables.extend(recovered.tables);
        loading.deleted = self.tables.load(tables, visit)?;
        loading.counters = recovered.counters;
        Ok(Vec::new())
    }

    /// The manifest may name other files than there are, so this reads all logs and tables.
    async fn scavenge(&mut self, _: Opening, visit: &mut Visit<'_>) -> Result<(), StorageError> {
        // Each file gets its own `Files`, which do nothing after an error.
        let files = || Files::new(self.files.path.clone(), u64::MAX);
        let list = || files().list();
        for log in list()?.into_iter().filter(|name| is_needed_log(name, Counters::default())) {
            let next_file = next_file(&list()?, 2);
            let counters = Counters { next_file, ..Counters::default() };
            ignore_damage(Head::open(&files(), counters, vec![log]).and_then(Head::finish))?;
        }
        for name in list()? {
            if let Some((number, "ldb")) = numbered(&name) {
                let table =
                    TableFile { level: 0, number, bytes: files().size(&name)?, bounds: Default::default() };
                ignore_damage(Tables::new(files()).load(vec![table], visit))?;
            }
        }
        Ok(())
    }

    async fn start(&mut self, ledger: &Ledger) -> Result<(), StorageError> {
        let Loading { counters, deleted, .. } = self.loading.take().ok_or_else(closed)?;
        let head = self.head.insert(Head::open(&self.files, counters, Vec::new())?);
        deleted.into_iter().try_for_each(|key| head.write([(key, None)].into_iter()))?;
        if ledger.preserves_files() {
            return self.write_manifest();
        }
        self.tables.forget_unneeded(usize::MAX);
        self.write_manifest()?;
        // Releases up to 0.2.2 never freed any garbage.
        while self.collect_garbage(self.table_bytes / 4)? {
            if self.tables.forget_unneeded(usize::MAX) {
                self.write_manifest()?;
            }
        }
        Ok(())
    }

    fn ensure_space(&mut self, extent: Extent, _: &Ledger) -> Result<(), StorageError> {
        self.require(extent.bytes + extent.changes * KEY_BYTES)
    }

    async fn commit(
        &mut self,
        changes: &mut Changes,
        ledger: &Ledger,
        sync: bool,
    ) -> Result<(), StorageError> {
        let head = self.head()?;
        let before = head.bytes;
        head.write(changes.iter())?;
        if sync {
            head.sync()?;
        }
        let bytes = head.bytes - before;
        changes.iter().for_each(|(key, _)| self.tables.remove(key));
        if ledger.preserves_files() {
            return self.rotate(self.table_bytes, 0).map(drop);
        }
        // At the threshold, each byte of new garbage needs 4/3 bytes to be moved.
        self.collect_garbage((bytes / 3 * 4).max(self.table_bytes / 4)).map(drop)
    }

    async fn read(&mut self, group: GroupId, slots: &[Slot]) -> Result<Vec<Option<Bytes>>, StorageError> {
        let read = |key| match self.tables.read(key)? {
            None => self.head()?.get(key),
            record => Ok(record),
        };
        slots.iter().map(|slot| Key::Slot(group, *slot)).map(read).collect()
    }

    fn describe_files(&self) -> String {
        self.files.path.display().to_string()
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        let path = self.files.path.clone();
        check_file(&path, 0)?;
        self.tables.files().try_for_each(|table| check_file(&path.join(table.name()), table.bytes))?;

        // All other files can be written again from memory.
        self.head()?.sync()?;
        let counters = self.head()?.manifest()?.counters;
        let logged = self.head()?.bytes;
        let read = |name: &str| directory::with_descriptors(|| fs::read(path.join(name))).unwrap_or_default();
        let logs: Vec<_> = self
            .files
            .list()?
            .iter()
            .filter(|name| is_needed_log(name, counters))
            .map(|name| read(name))
            .collect();
        let has_log =
            logs.iter().any(|log| logged == 0 || !log.is_empty()) && logs.iter().all(|log| is_intact(log));
        let current = format!("{}\n", self.manifest);
        let has_manifest =
            Manifest::decode(&read(&self.manifest)).is_some_and(|it| it.counters.log == counters.log);
        if has_log && has_manifest && read(CURRENT) == current.as_bytes() {
            return Ok(());
        }
        tracing::warn!(directory = %path.display(), "LevelDB's log or manifest is lost or damaged; writing it again");
        if !self.rotate(0, 0)? {
            return Err(StorageError::Corrupt(format!(
                "{} is damaged, and the disk is full",
                path.display()
            )));
        }
        self.files.replace(CURRENT, current.as_bytes())
    }

    async fn reclaim_space(&mut self) -> Result<bool, StorageError> {
        let (live, garbage) = self.tables.usage();
        Ok(self.rotate(MIN_TABLE_BYTES, MAX_DELETED_TABLES)?
            || (garbage > live / 4 + MIN_TABLE_BYTES && self.move_oldest(self.table_bytes / 2)?))
    }

    async fn close(&mut self, _: &Ledger) -> Result<(), StorageError> {
        self.head.take().ok_or_else(closed)?.sync()?;
        self.lock = None;
        Ok(())
    }
}

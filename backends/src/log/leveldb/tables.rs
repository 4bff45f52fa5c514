//! The tables of the database, and an index of the current records in them.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use paxos::StorageError;

use super::{
    encoding::{KEY_BYTES, encode_key, sort_key},
    files::{Files, Reader},
    manifest::TableFile,
    scan::{Compressed, Version, scan},
};
use crate::log::durable::{GroupMap, Key, SlotMap, Visit};

/// Orders the tables by the age of their data, oldest first.
type Rank = u64;

/// The location of a record.
#[derive(Clone)]
struct Place {
    table: Rank,
    range: Range<u64>,
}

/// The size of a version, for comparing live data with garbage.
fn size(record: Option<&Range<u64>>) -> u64 {
    KEY_BYTES + record.map_or(0, |range| range.end - range.start)
}

struct Table {
    file: TableFile,
    compressed: Compressed,
    /// The [`size`] of all its versions.
    bytes: u64,
    /// The [`size`] of those that are in the index.
    live_bytes: u64,
    /// Such a table must outlast all older ones, whose records would otherwise reappear.
    has_deletions: bool,
}

/// The newest version of a key in the tables that have been scanned.
struct Newest {
    version: Version,
    table: Rank,
    /// The last table that has any version of the key.
    last_table: Rank,
}

pub(super) struct Tables {
    files: Arc<Files>,
    by_rank: BTreeMap<Rank, Table>,
    slots: GroupMap<SlotMap<Place>>,
    /// The records of the groups and the store.
    summaries: BTreeMap<Key, Place>,
    /// The table that was read last.
    open: Option<(Rank, Reader)>,
}

impl Tables {
    pub(super) fn new(files: Arc<Files>) -> Self {
        Self {
            files,
            by_rank: BTreeMap::new(),
            slots: GroupMap::default(),
            summaries: BTreeMap::new(),
            open: None,
        }
    }

    /// Indexes `files`, which are ordered by age, and visits the current records. Returns the keys that must be
    /// deleted again, because a compaction by LevelDB has left their deletion in an older table than their record.
    pub(super) fn load(
        &mut self,
        files: Vec<TableFile>,
        visit: &mut Visit<'_>,
    ) -> Result<Vec<Key>, StorageError> {
        let mut files: Vec<_> = (0..).zip(files).collect();
        // In key order, garbage is forgotten as soon as no further table can mention it.
        files.sort_by(|(_, one), (_, other)| other.first_key().cmp(one.first_key()));
        let mut pending = BTreeMap::<_, Newest>::new();
        let mut deleted = Vec::new();
        while let Some((table, file)) = files.pop() {
            // The caller detects the records that are missing with a damaged block.
            self.scan(table, file, |version| match pending.entry(sort_key(&encode_key(version.key))) {
                Entry::Vacant(entry) => _ = entry.insert(Newest { version, table, last_table: table }),
                Entry::Occupied(entry) => {
                    let newest = entry.into_mut();
                    newest.last_table = newest.last_table.max(table);
                    if version.sequence > newest.version.sequence {
                        newest.version = version;
                        newest.table = table;
                    }
                }
            })?;
            let later =
                files.last().map_or_default(|(_, next)| pending.split_off(&sort_key(next.first_key())));
            for Newest { version, table, last_table } in std::mem::replace(&mut pending, later).into_values()
            {
                if let Some(range) = version.record {
                    self.insert(version.key, Place { table, range });
                    visit(version.key, self.read(version.key)?);
                } else if table < last_table {
                    deleted.push(version.key);
                }
            }
        }
        Ok(deleted)
    }

    /// Indexes a new table, whose keys have been [removed](Self::remove) when they were written.
    pub(super) fn push(&mut self, file: TableFile) -> Result<(), StorageError> {
        let table = self.by_rank.last_key_value().map_or(0, |(last, _)| last + 1);
        let path = self.files.path.join(file.name());
        let mut versions = Vec::new();
        if !self.scan(table, file, |version| versions.push(version))? {
            return Err(StorageError::Corrupt(format!("{}: the new table is damaged", path.display())));
        }
        versions.dedup_by_key(|version| version.key);
        for (key, range) in versions.into_iter().filter_map(|version| Some((version.key, version.record?))) {
            self.insert(key, Place { table, range });
        }
        Ok(())
    }

    /// Adds a table without live records. Returns whether it is intact.
    fn scan(
        &mut self,
        rank: Rank,
        file: TableFile,
        mut visit: impl FnMut(Version),
    ) -> Result<bool, StorageError> {
        let mut table =
            Table { file, compressed: Compressed::default(), bytes: 0, live_bytes: 0, has_deletions: false };
        let is_intact = scan(
            &self.files.open(&table.file.name())?,
            table.file.bytes,
            &mut table.compressed,
            |version| {
                table.bytes += size(version.record.as_ref());
                table.has_deletions |= version.record.is_none();
                visit(version);
            },
        )?;
        self.by_rank.insert(rank, table);
        Ok(is_intact)
    }

    fn insert(&mut self, key: Key, place: Place) {
        self.by_rank.entry(place.table).and_modify(|table| table.live_bytes += size(Some(&place.range)));
        match key {
            Key::Slot(group, slot) => self.slots.entry(group).or_default().insert(slot, place),
            summary => self.summaries.insert(summary, place),
        };
    }

    /// Notes that the head has a newer version of `key`.
    pub(super) fn remove(&mut self, key: Key) {
        let removed = match key {
            Key::Slot(group, slot) => self.slots.get_mut(&group).and_then(|slots| slots.remove(slot)),
            summary => self.summaries.remove(&summary),
        };
        if let Some(place) = removed {
            self.by_rank.entry(place.table).and_modify(|table| table.live_bytes -= size(Some(&place.range)));
        }
    }

    /// `None` if no table has the current record.
    pub(super) fn read(&mut self, key: Key) -> Result<Option<Bytes>, StorageError> {
        let place = match key {
            Key::Slot(group, slot) => self.slots.get(&group).and_then(|slots| slots.get(slot)),
            summary => self.summaries.get(&summary),
        };
        let Some((place, table)) = place.and_then(|it| Some((it, self.by_rank.get(&it.table)?))) else {
            return Ok(None);
        };
        let reader = match self.open.take() {
            Some((rank, reader)) if rank == place.table => reader,
            // An empty record fails validation, and is then repaired like any other damage.
            _ if !self.files.path.join(table.file.name()).exists() => return Ok(Some(Bytes::new())),
            _ => self.files.open(&table.file.name())?,
        };
        Ok(Some(
            table.compressed.read(&self.open.insert((place.table, reader)).1, place.range.clone())?.into(),
        ))
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &TableFile> {
        self.by_rank.values().map(|table| &table.file)
    }

    /// The sizes of the live records and of the garbage.
    pub(super) fn usage(&self) -> (u64, u64) {
        let add = |(live, garbage), table: &Table| {
            (live + table.live_bytes, garbage + table.bytes - table.live_bytes)
        };
        self.by_rank.values().fold((0, 0), add)
    }

    /// The live records of the oldest table, each with its size.
    pub(super) fn oldest_records(&self) -> impl Iterator<Item = (Key, u64)> {
        let oldest = self.by_rank.keys().next();
        let slots = self
            .slots
            .iter()
            .flat_map(|(group, slots)| slots.iter().map(|(slot, place)| (Key::Slot(*group, slot), place)));
        let all = self.summaries.iter().map(|(key, place)| (*key, place)).chain(slots);
        all.filter(move |(_, place)| Some(&place.table) == oldest)
            .map(|(key, place)| (key, size(Some(&place.range))))
    }

    /// Forgets up to `limit` tables that are no longer needed. Returns whether there was one.
    pub(super) fn forget_unneeded(&mut self, limit: usize) -> bool {
        let mut is_oldest = true;
        let unneeded = self.by_rank.extract_if(.., |_, table| {
            is_oldest &= table.live_bytes == 0;
            is_oldest || (table.live_bytes == 0 && !table.has_deletions)
        });
        let has_changed = unneeded.take(limit).count() > 0;
        if has_changed {
            self.open = None;
            self.slots.retain(|_, slots| slots.len() > 0);
        }
        has_changed
    }
}

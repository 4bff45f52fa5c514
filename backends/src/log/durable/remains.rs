//! Reads what is intact of a store that fails its verification, such as a copy that was made during writes.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    ops::Range,
    path::Path,
};

use async_trait::async_trait;
use bytes::Bytes;
use paxos::{
    Accepted, Entry, GroupId, Identity, Slot,
    record::{GroupRecord, Records, SlotRecord},
    storage::{IndexEntry, Owner, Recovered, RecoveredGroup, Storage, StorageError, WriteBatch},
};

use super::{
    Engine, Key, Opening,
    directory::{Directory, read_identity},
    is_lost_data,
    ledger::damaged,
    verify::Loaded,
};

/// Holds the intact entries, because an engine cannot read from files that it would refuse.
const SPOOL: &str = "remains";

/// The intact records of a store, which cannot be written to. No node may vote with them: a promise may be missing.
pub(crate) struct Remains {
    identity: Identity,
    groups: BTreeMap<GroupId, Group>,
    spool: File,
}

#[derive(Default)]
struct Group {
    record: GroupRecord,
    /// Each entry, with the place of its record in the spool.
    slots: BTreeMap<Slot, (IndexEntry, Range<u64>)>,
}

impl Remains {
    /// Returns `None` if the store at `path` is complete. Otherwise this changes its files, so it must be a copy.
    pub(crate) async fn find<E: Engine>(
        path: &Path,
        backend: &'static str,
        owner: Owner,
        engine: impl Fn(&Path) -> E,
    ) -> Result<Option<Self>, StorageError> {
        match is_complete(path, backend, owner, engine(path)).await {
            Ok(true) => return Ok(None),
            Err(error) if !is_damage(&error) => return Err(error),
            Ok(false) | Err(_) => {}
        }
        let Some(identity) = read_identity(path, backend)? else { return Ok(None) };
        let spool = File::create_new(path.join(SPOOL)).map_err(spool_error)?;
        let mut remains = Self { identity, groups: BTreeMap::new(), spool };
        let mut written = Ok(());
        let mut visit = |key, record| {
            if written.is_ok() {
                written = remains.add(key, record);
            }
        };
        // No commit is known to be complete, but the store is not new.
        let scavenged = engine(path).scavenge(Opening { identity, last_synced: 1 }, &mut visit).await;
        written.map_err(spool_error)?;
        ignore_damage(scavenged).map(|()| Some(remains))
    }

    /// The records may come in any order, so their contents decide which of two is newer.
    fn add(&mut self, key: Key, record: Option<Bytes>) -> io::Result<()> {
        let records = Records::new(self.identity);
        match (key, record) {
            (Key::Group(id), None) => _ = self.groups.remove(&id),
            (Key::Group(id), Some(record)) if let Ok(found) = records.decode_group(id, &record) => {
                let age = |it: &GroupRecord| (it.hard_state.chosen, it.hard_state.promised, it.trimmed);
                let known = &mut self.groups.entry(id).or_default().record;
                *known = std::cmp::max_by_key(*known, found, age);
            }
            (Key::Slot(id, slot), Some(record))
                if let Ok(SlotRecord::Entry(Accepted { ballot, entry })) =
                    records.decode_slot(id, slot, &record) =>
            {
                let slots = &mut self.groups.entry(id).or_default().slots;
                if slots.get(&slot).is_none_or(|(known, _)| known.ballot <= ballot) {
                    let start = self.spool.stream_position()?;
                    self.spool.write_all(&record)?;
                    let entry = IndexEntry { ballot, bytes: entry.payload.len() as u32 };
                    slots.insert(slot, (entry, start..start + record.len() as u64));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Group {
    /// A trimmed slot may hold a value that was never chosen, if a peer's snapshot has replaced it.
    fn untrimmed(&self, from: Slot) -> impl Iterator<Item = (&Slot, &(IndexEntry, Range<u64>))> {
        self.slots.range(from.max(self.record.trimmed.next())..)
    }

    fn recovered(&self) -> RecoveredGroup {
        let GroupRecord { hard_state, trimmed, .. } = self.record;
        let index = self.untrimmed(Slot::ZERO).map(|(slot, (entry, _))| (*slot, *entry)).collect();
        RecoveredGroup { hard_state, trimmed, index, damaged: Vec::new() }
    }
}

/// Verifies the store as a start would, but leaves its files as they are.
async fn is_complete(
    path: &Path,
    backend: &'static str,
    owner: Owner,
    mut engine: impl Engine,
) -> Result<bool, StorageError> {
    let directory = Directory::open(path, backend, owner)?;
    let opening = Opening { identity: directory.identity(), last_synced: directory.last_synced() };
    let mut loaded = Loaded::new(Records::new(opening.identity));
    engine.load(opening, &mut |key, record| loaded.visit(key, record)).await?;
    let store = loaded.store(&directory)?;
    Ok(loaded.verify(store)?.findings.is_empty())
}

fn is_damage(error: &StorageError) -> bool {
    matches!(error, StorageError::Corrupt(_)) || is_lost_data(error)
}

/// Keeps only an error that says nothing about the files, such as a full disk.
pub(crate) fn ignore_damage<T>(result: Result<T, StorageError>) -> Result<(), StorageError> {
    result.map(drop).or_else(|error| if is_damage(&error) { Ok(()) } else { Err(error) })
}

fn spool_error(error: io::Error) -> StorageError {
    StorageError::io("copying the intact entries", error)
}

#[async_trait]
impl Storage for Remains {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        let groups = self.groups.iter().map(|(id, group)| (*id, group.recovered())).collect();
        Ok(Recovered { identity: self.identity, groups, ..Recovered::default() })
    }

    async fn write(&mut self, _: WriteBatch) -> Result<(), StorageError> {
        Err(StorageError::Misuse("an incomplete store can only be read".into()))
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        let found = self.groups.get(&group).into_iter().flat_map(|group| group.untrimmed(slots.start));
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (&slot, (entry, place)) in found.take_while(|(slot, _)| **slot < slots.end) {
            bytes += entry.bytes as usize + Entry::OVERHEAD;
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            let mut record = vec![0; (place.end - place.start) as usize];
            self.spool.seek(SeekFrom::Start(place.start)).map_err(spool_error)?;
            self.spool.read_exact(&mut record).map_err(spool_error)?;
            match Records::new(self.identity).decode_slot(group, slot, &record.into()) {
                Ok(SlotRecord::Entry(accepted)) => entries.push((slot, accepted)),
                _ => return Err(damaged(group, slot, "its copy has changed")),
            }
        }
        Ok(entries)
    }
}

//! Verifies, when a store is opened, that every expected record is present, intact and current.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use paxos::{
    GroupId, Slot,
    record::{Digest, GroupRecord, RecordError, Records, SlotRecord, StoreRecord, checksum},
    storage::{Finding, IndexEntry, StorageError},
};

use super::{
    Changes, GroupMap, Key,
    directory::Directory,
    ledger::{GroupState, Ledger, SlotState},
};

/// The maximum number of damaged slots reported per group. A store with more cannot be repaired slot by slot.
const MAX_DAMAGED_SLOTS: u64 = 1 << 20;

/// The records loaded from an engine.
pub(super) struct Loaded {
    records: Records,
    store: Option<Bytes>,
    groups: BTreeMap<GroupId, Bytes>,
    slots: BTreeMap<GroupId, BTreeMap<Slot, FoundSlot>>,
}

/// The state of a valid record, or the checksum stored in a damaged one.
type FoundSlot = Result<SlotState, Option<u32>>;

pub(super) struct Verified {
    pub(super) ledger: Ledger,
    /// Changes that record the damage on disk, so that it is still known after a restart, and that delete
    /// slots which belong to no group.
    pub(super) repairs: Changes,
    pub(super) findings: Vec<Finding>,
}

impl Loaded {
    pub(super) fn new(records: Records) -> Self {
        Self { records, store: None, groups: BTreeMap::new(), slots: BTreeMap::new() }
    }

    /// Adds a record from the engine. A later call for the same key replaces or deletes it.
    pub(super) fn visit(&mut self, key: Key, record: Option<Bytes>) {
        match (key, record) {
            (Key::Store, record) => self.store = record,
            (Key::Group(group), Some(record)) => {
                self.groups.insert(group, record);
            }
            (Key::Group(group), None) => {
                self.groups.remove(&group);
            }
            (Key::Slot(group, slot), Some(record)) => {
                let state = self.slot_state(group, slot, &record).ok_or(checksum(&record));
                self.slots.entry(group).or_default().insert(slot, state);
            }
            (Key::Slot(group, slot), None) => {
                if let Some(slots) = self.slots.get_mut(&group) {
                    slots.remove(&slot);
                }
            }
        }
    }

    fn slot_state(&self, group: GroupId, slot: Slot, record: &Bytes) -> Option<SlotState> {
        let decoded = self.records.decode_slot(group, slot, record).ok()?;
        let entry = match decoded {
            SlotRecord::Damaged => None,
            SlotRecord::Entry(accepted) => Some(IndexEntry {
                ballot: accepted.ballot,
                bytes: u32::try_from(accepted.entry.payload.len()).ok()?,
            }),
        };
        Some(SlotState { entry, checksum: checksum(record)? })
    }

    /// Returns the store record, checking that it is present, intact and not older than `last-commit`.
    pub(super) fn store(&self, directory: &Directory) -> Result<StoreRecord, StorageError> {
        let last_synced = directory.last_synced();
        let Some(record) = &self.store else {
            if last_synced == 0 && self.groups.is_empty() && self.slots.is_empty() {
                return Ok(StoreRecord::default());
            }
            return Err(StorageError::Corrupt(format!(
                "{directory}: the store's metadata record is missing"
            )));
        };
        let store = match self.records.decode_store(record) {
            Err(RecordError::Version { found }) => return Err(directory.wrong_version(found)),
            Err(error) => {
                return Err(StorageError::Corrupt(format!(
                    "{directory}: the store's metadata record: {error}"
                )));
            }
            Ok(store) => store,
        };
        if store.commit < last_synced {
            return Err(StorageError::Corrupt(format!(
                "{directory} was rolled back: commit {last_synced} was durable, the last one found is {}",
                store.commit
            )));
        }
        Ok(store)
    }

    pub(super) fn verify(mut self, store: StoreRecord) -> Result<Verified, StorageError> {
        let mut repairs = Changes::default();
        let mut findings = Vec::new();
        let mut damaged_groups = Vec::new();
        let mut groups = GroupMap::default();
        for (id, record, checksum) in self.verify_groups(store)? {
            let slots = self.slots.remove(&id).unwrap_or_default();
            let (mut group, damaged) = verify_slots(id, record, slots)?;
            group.checksum = Some(checksum);
            if !damaged.is_empty() {
                self.mark_damaged(id, &mut group, &damaged, &mut repairs);
                damaged_groups.push(id);
            }
            let lost = group.slots.iter().filter(|(_, slot)| slot.entry.is_none()).count();
            if lost > 0 {
                let detail = format!("{lost} slots are lost, {} of them newly found", damaged.len());
                findings.push(Finding::Damaged { group: id, detail });
            }
            groups.insert(id, group);
        }
        for (group, slots) in self.slots {
            for slot in slots.into_keys() {
                repairs.remove(Key::Slot(group, slot));
            }
        }
        let mut ledger = Ledger::new(self.records, store, groups);
        for group in damaged_groups {
            ledger.seal_group(&mut repairs, group);
        }
        Ok(Verified { ledger, repairs, findings })
    }

    /// Fails if a group record is damaged, missing or stale. These records hold the promises, and a node that
    /// has lost a promise must not vote.
    fn verify_groups(&self, store: StoreRecord) -> Result<Vec<(GroupId, GroupRecord, u32)>, StorageError> {
        let mut digest = Digest::default();
        let mut groups = Vec::with_capacity(self.groups.len());
        for (id, record) in &self.groups {
            let state = self
                .records
                .decode_group(*id, record)
                .map_err(|error| StorageError::Corrupt(format!("the hard state of group {id}: {error}")))?;
            let checksum = checksum(record).expect("a decoded record has a checksum");
            digest.add(id.0.into(), checksum);
            groups.push((*id, state, checksum));
        }
        if groups.len() as u64 != store.groups || digest != store.digest {
            return Err(StorageError::Corrupt(format!(
                "the hard state of some group is missing or out of date ({} groups found, {} written)",
                groups.len(),
                store.groups
            )));
        }
        Ok(groups)
    }

    fn mark_damaged(
        &self,
        id: GroupId,
        group: &mut GroupState,
        damaged: &BTreeSet<Slot>,
        repairs: &mut Changes,
    ) {
        for slot in damaged {
            let checksum = repairs.put(Key::Slot(id, *slot), |to| self.records.encode_damaged(id, *slot, to));
            let state = SlotState { entry: None, checksum };
            group.put(*slot, state);
        }
    }
}

/// Returns a group's valid slots with a recomputed summary, and the slots that must be treated as damaged.
fn verify_slots(
    id: GroupId,
    expected: GroupRecord,
    found: BTreeMap<Slot, FoundSlot>,
) -> Result<(GroupState, BTreeSet<Slot>), StorageError> {
    let mut group = GroupState::default();
    group.record.hard_state = expected.hard_state;
    group.record.trimmed = expected.trimmed;
    let mut damaged = BTreeSet::new();
    // Starts as the digest of the damaged records, whose stored checksums are usually still intact.
    let mut digest = Digest::default();
    for (slot, state) in found {
        match state {
            _ if slot <= expected.trimmed => {
                group.unswept.push_back((slot, state.map_or(0, |state| state.bytes())));
            }
            Ok(state) => group.put(slot, state),
            Err(checksum) => {
                damaged.insert(slot);
                digest.add(slot.0, checksum.unwrap_or_default());
            }
        }
    }
    let contents = group.record.contents;
    digest.0 = digest.0.wrapping_add(contents.digest.0);
    let present = contents.entries + damaged.len() as u64;
    if digest != expected.contents.digest || present != expected.contents.entries {
        suspect(id, &expected, &group, &mut damaged)?;
    }
    for slot in &damaged {
        forget(&mut group, *slot);
    }
    // No slot has been overwritten since the summary was written, so its `last` and `overwritten` still
    // apply.
    group.record.contents.last = expected.contents.last.max(contents.last);
    group.record.contents.overwritten = expected.contents.overwritten;
    Ok((group, damaged))
}

/// Handles a summary mismatch by adding every slot that could have caused it to `damaged`. Treating a valid
/// slot as damaged is safe, because the slot is then fetched from a peer. Treating a damaged slot as valid is
/// never safe.
fn suspect(
    id: GroupId,
    expected: &GroupRecord,
    group: &GroupState,
    damaged: &mut BTreeSet<Slot>,
) -> Result<(), StorageError> {
    let present = group.slots.len() as u64 + damaged.len() as u64;
    let last = expected.contents.last;
    if present < expected.contents.entries {
        let span = last.since(expected.trimmed);
        if span.saturating_sub(present) > MAX_DAMAGED_SLOTS {
            return Err(StorageError::Corrupt(format!(
                "group {id} is missing {} entries between slots {} and {last}",
                expected.contents.entries - present,
                expected.trimmed.next(),
            )));
        }
        let absent =
            (expected.trimmed.next().0..=last.0).map(Slot).filter(|slot| group.slots.get(*slot).is_none());
        damaged.extend(absent);
    }
    let keys = || group.slots.iter().map(|(slot, _)| slot);
    // An overwritten slot may have reverted to its earlier entry.
    let outdated = keys().take_while(|slot| *slot <= expected.contents.overwritten);
    damaged.extend(outdated);
    if damaged.is_empty() || present > expected.contents.entries {
        damaged.extend(keys());
    }
    Ok(())
}

fn forget(group: &mut GroupState, slot: Slot) {
    if let Some(state) = group.slots.remove(slot) {
        group.record.contents.digest.remove(slot.0, state.checksum);
        group.record.contents.entries -= 1;
    }
}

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
    /// Changes that delete slots which belong to no group.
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
                "{directory} was rolled back, or has lost its newest entries: commit {last_synced} was durable, the last \
                 one found is {}; see paxos/book/operations/recovery.md#rebuild-a-node, or #a-copy-of-a-running-node",
                store.commit
            )));
        }
        Ok(store)
    }

    pub(super) fn verify(mut self, store: StoreRecord) -> Result<Verified, StorageError> {
        let mut repairs = Changes::default();
        let mut findings = Vec::new();

        let mut groups = GroupMap::default();
        for (id, record, checksum) in self.verify_groups(store)? {
            let slots = self.slots.remove(&id).unwrap_or_default();
            let mut group = verify_slots(id, record, slots)?;
            group.checksum = Some(checksum);
            if group.damaged > 0 {
                let detail = format!("{} slots are lost", group.damaged);
                findings.push(Finding::Damaged { group: id, detail });
            }
            groups.insert(id, group);
        }
        for (group, slots) in self.slots {
            for slot in slots.into_keys() {
                repairs.remove(Key::Slot(group, slot));
            }
        }
        Ok(Verified { ledger: Ledger::new(self.records, store, groups), repairs, findings })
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
}

/// Returns a group's slots, including those that must be treated as damaged.
///
/// The damage is not recorded. The stored summary stays, so each start finds the damage again, until the slots are
/// rewritten or the operator has put their file back.
fn verify_slots(
    id: GroupId,
    expected: GroupRecord,
    found: BTreeMap<Slot, FoundSlot>,
) -> Result<GroupState, StorageError> {
    let mut group = GroupState::default();
    let mut damaged = BTreeSet::new();
    for (slot, state) in found {
        match state {
            _ if slot <= expected.trimmed => {
                group.unswept.push_back((slot, state.map_or(0, |state| state.bytes())));
            }
            Ok(state) => group.put(slot, state),
            // The checksum in a damaged record is usually still intact.
            Err(checksum) => {
                damaged.insert(slot);
                group.put(slot, SlotState { entry: None, checksum: checksum.unwrap_or_default() });
            }
        }
    }
    let found = group.record.contents;
    if (found.digest, found.entries) != (expected.contents.digest, expected.contents.entries) {
        suspect(id, &expected, &group, &mut damaged)?;
        damaged.iter().for_each(|slot| group.put(*slot, SlotState { entry: None, checksum: 0 }));
        group.unaccounted = damaged.first().zip(damaged.last()).map(|(first, last)| *first..=*last);
    }
    group.record = expected;
    group.record.contents.last = expected.contents.last.max(found.last);
    Ok(group)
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
    let present = group.slots.len() as u64;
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

//! The in-memory record of what the engine must contain: the index and the summaries.
//!
//! A summary is a count and a digest of records. Each group record summarizes the group's slots, and the
//! store record summarizes the groups.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    ops::{Range, RangeInclusive},
};

use paxos::{
    Ballot, Entry, GroupId, Incarnation, Slot, WriteOp,
    record::{Digest, ENTRY_HEADER_BYTES, GroupRecord, Records, SUMMARY_BYTES, StoreRecord},
    storage::{IndexEntry, RecoveredGroup, StorageError, WriteBatch},
};

use super::{Changes, Extent, GroupMap, Key, SlotMap};

/// The maximum number of trimmed slots deleted by a small commit, so that a large trim does not stall it.
pub(super) const MAX_SWEPT_SLOTS: u64 = 1_000;
/// The limit on a full disk, where deleting needs space too.
pub(super) const MIN_SWEPT_SLOTS: u64 = 16;

/// How much a damaged store writes before it reuses its files again. Damage in one group must not fill the disk.
const MAX_PRESERVING_BYTES: u64 = 256 << 20;

/// A slot's metadata.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotState {
    /// `None` if the entry has been lost to damage.
    pub(super) entry: Option<IndexEntry>,
    /// The checksum of the slot's record.
    pub(super) checksum: u32,
}

impl SlotState {
    pub(super) fn bytes(&self) -> u64 {
        self.entry.map_or(0, |entry| entry.bytes.into())
    }
}

#[derive(Debug, Default)]
pub(super) struct GroupState {
    pub(super) record: GroupRecord,
    /// The checksum of the group's stored record, or `None` if it has not been stored yet.
    pub(super) checksum: Option<u32>,
    /// All slots above the trim point.
    pub(super) slots: SlotMap<SlotState>,
    /// Slots that are trimmed but not yet deleted from the engine, in order, each with its size.
    pub(super) unswept: VecDeque<(Slot, u64)>,
    /// The number of `slots` without an entry.
    pub(super) damaged: usize,
    /// Spans the damaged slots if the summary includes lost records whose checksums are unknown. None of those slots can
    /// change until the group is [settled](Self::settle).
    pub(super) unaccounted: Option<RangeInclusive<Slot>>,
}

impl GroupState {
    /// Updates the index and the summary with a slot's new record.
    pub(super) fn put(&mut self, slot: Slot, state: SlotState) {
        let contents = &mut self.record.contents;
        contents.digest.add(slot.0, state.checksum);
        contents.last = contents.last.max(slot);
        self.damaged += usize::from(state.entry.is_none());
        if let Some(old) = self.slots.insert(slot, state) {
            self.damaged -= usize::from(old.entry.is_none());
            contents.digest.remove(slot.0, old.checksum);
            contents.overwritten = contents.overwritten.max(slot);
        } else {
            contents.entries += 1;
        }
    }

    /// Gives up on the lost records: replaces each by a marker, and makes the summary match.
    fn settle(&mut self, records: Records, id: GroupId, changes: &mut Changes) {
        if self.unaccounted.take().is_none() {
            return;
        }
        let lost: Vec<_> =
            self.slots.iter().filter(|(_, it)| it.entry.is_none()).map(|(slot, _)| slot).collect();
        for slot in lost {
            let checksum = changes.put(Key::Slot(id, slot), |to| records.encode_damaged(id, slot, to));
            self.slots.insert(slot, SlotState { entry: None, checksum });
        }
        let contents = &mut self.record.contents;
        contents.entries = self.slots.len() as u64;
        contents.digest = Digest::default();
        self.slots.iter().for_each(|(slot, state)| contents.digest.add(slot.0, state.checksum));
    }

    /// Returns the number of payload bytes trimmed.
    fn trim(&mut self, upto: Slot) -> u64 {
        let mut bytes = 0;
        self.record.trimmed = self.record.trimmed.max(upto);
        let contents = &mut self.record.contents;
        while let Some((slot, state)) = self.slots.pop_upto(upto) {
            contents.digest.remove(slot.0, state.checksum);
            contents.entries -= 1;
            self.damaged -= usize::from(state.entry.is_none());
            bytes += state.bytes();
            self.unswept.push_back((slot, state.bytes()));
        }
        bytes
    }

    fn recovered(&self) -> RecoveredGroup {
        let mut group = RecoveredGroup {
            hard_state: self.record.hard_state,
            trimmed: self.record.trimmed,
            ..RecoveredGroup::default()
        };
        for (slot, state) in self.slots.iter() {
            match state.entry {
                Some(entry) => {
                    group.index.insert(slot, entry);
                }
                None => group.damaged.push(slot),
            }
        }
        group
    }
}

#[derive(Debug)]
pub(crate) struct Ledger {
    records: Records,
    store: StoreRecord,
    groups: GroupMap<GroupState>,
    /// Groups with trimmed slots that are not yet deleted.
    unswept: BTreeSet<GroupId>,
    /// Payload bytes trimmed or removed since the last call to `forget_dropped`.
    dropped_bytes: u64,
    /// How much more may be written while the engine [preserves its files](Self::preserves_files).
    preserving_bytes: u64,
    /// An upper bound on the markers that settling the groups may write.
    markers: usize,
}

impl Ledger {
    pub(super) fn new(records: Records, store: StoreRecord, groups: GroupMap<GroupState>) -> Self {
        let unswept =
            groups.iter().filter(|(_, group)| !group.unswept.is_empty()).map(|(id, _)| *id).collect();
        let markers = groups.values().map(|group| group.damaged).sum();
        let preserving_bytes = if markers > 0 { MAX_PRESERVING_BYTES } else { 0 };
        Self { records, store, groups, unswept, dropped_bytes: 0, preserving_bytes, markers }
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.groups.values().any(|group| group.damaged > 0)
    }

    /// Whether the engine must neither change nor delete the files that it has found, nor move their records, so that
    /// the operator can still replace a damaged or missing one.
    pub(crate) fn preserves_files(&self) -> bool {
        self.preserving_bytes > 0
    }

    /// Returns whether it has preserved them so far.
    pub(super) fn stop_preserving_files(&mut self) -> bool {
        mem::take(&mut self.preserving_bytes) > 0
    }

    pub(super) fn records(&self) -> Records {
        self.records
    }

    /// The number of the last commit.
    pub(crate) fn commit(&self) -> u64 {
        self.store.commit
    }

    /// Payload bytes trimmed or removed since the last call to [`forget_dropped`](Self::forget_dropped).
    pub(super) fn dropped_bytes(&self) -> u64 {
        self.dropped_bytes
    }

    pub(super) fn forget_dropped(&mut self) {
        self.dropped_bytes = 0;
    }

    /// Whether any trimmed slots are still stored.
    pub(crate) fn is_unswept(&self) -> bool {
        !self.unswept.is_empty()
    }

    pub(super) fn begin_incarnation(&mut self, incarnation: Incarnation) {
        self.store.incarnation = incarnation;
    }

    pub(super) fn recovered(&self) -> BTreeMap<GroupId, RecoveredGroup> {
        self.groups.iter().map(|(id, group)| (*id, group.recovered())).collect()
    }

    /// Checks that `batch` obeys the storage contract, without applying it.
    pub(super) fn check(&self, batch: &WriteBatch) -> Result<(), StorageError> {
        // Promises that earlier operations in this batch have changed. Usually empty.
        let mut changed: BTreeMap<GroupId, Ballot> = BTreeMap::new();
        for op in &batch.ops {
            match op {
                WriteOp::HardState { group, state } => {
                    let promised = changed.get(group).copied().unwrap_or_else(|| {
                        let stored = self.groups.get(group);
                        stored.map_or(Ballot::ZERO, |group| group.record.hard_state.promised)
                    });
                    if state.promised < promised {
                        return Err(StorageError::Misuse(format!(
                            "group {group} has promised {promised}, which cannot be lowered to {}",
                            state.promised
                        )));
                    }
                    if state.promised > promised {
                        changed.insert(*group, state.promised);
                    }
                }
                WriteOp::Accept { group, slot, .. } if *slot == Slot::ZERO => {
                    return Err(StorageError::Misuse(format!(
                        "group {group}: slot 0 is invalid, the first slot is 1"
                    )));
                }
                WriteOp::Accept { group, slot, entry, .. } => {
                    if u32::try_from(entry.payload.len()).is_err() {
                        let bytes = entry.payload.len();
                        return Err(StorageError::Misuse(format!(
                            "group {group}, slot {slot}: the payload has {bytes} bytes; it must be smaller \
                             than 4 GiB"
                        )));
                    }
                }
                WriteOp::Trim { .. } => {}
                WriteOp::RemoveGroup { group } => {
                    changed.insert(*group, Ballot::ZERO);
                }
            }
        }
        Ok(())
    }

    /// An upper bound on the size of the commit that applying `batch` produces.
    pub(super) fn extent(&self, batch: &WriteBatch, max_swept: Extent) -> Extent {
        let held = |id| self.groups.get(id).map_or(0, |group| group.slots.len() + group.unswept.len());
        let mut payloads = self.markers * ENTRY_HEADER_BYTES;
        // One store record, plus one group record per operation.
        let mut summaries = 1;
        let mut slots = self.markers;
        let mut to_sweep: usize = self.unswept.iter().map(held).sum();
        for op in &batch.ops {
            summaries += 1;
            match op {
                WriteOp::Accept { entry, .. } => {
                    // Counted twice, because the same batch may also delete the slot.
                    slots += 2;
                    payloads += ENTRY_HEADER_BYTES + entry.payload.len();
                }
                WriteOp::Trim { group, .. } => to_sweep += held(group),
                WriteOp::RemoveGroup { group } => slots += held(group),
                WriteOp::HardState { .. } => {}
            }
        }
        Extent {
            changes: (summaries + slots) as u64 + max_swept.changes.min(to_sweep as u64),
            bytes: (payloads + summaries * SUMMARY_BYTES) as u64,
        }
    }

    /// The size of the changes that [`repeat_groups`](Self::repeat_groups) adds.
    #[cfg(feature = "wal")]
    pub(crate) fn extent_of_groups(&self) -> Extent {
        let groups = self.groups.len() as u64;
        Extent { changes: groups, bytes: groups * SUMMARY_BYTES as u64 }
    }

    /// Applies `batch` to the ledger and appends the resulting engine changes to `changes`, including the
    /// updated summaries and up to `max_swept` deletes for trimmed slots.
    pub(super) fn apply(&mut self, batch: &WriteBatch, max_swept: Extent, changes: &mut Changes) {
        for ops in batch.ops.chunk_by(|one, next| one.group() == next.group()) {
            let Some(id) = ops.first().map(WriteOp::group) else {
                continue;
            };
            let group = self.groups.entry(id).or_default();
            for op in ops {
                match op {
                    WriteOp::HardState { state, .. } => group.record.hard_state = *state,
                    WriteOp::Accept { slot, .. } if *slot <= group.record.trimmed => {}
                    WriteOp::Accept { slot, ballot, entry, .. } => {
                        if group.damaged > 0 && group.slots.get(*slot).is_some_and(|it| it.entry.is_none()) {
                            group.settle(self.records, id, changes);
                        }
                        let checksum = changes.put(Key::Slot(id, *slot), |to| {
                            self.records.encode_entry(id, *slot, *ballot, entry, to)
                        });
                        let bytes = u32::try_from(entry.payload.len()).expect("the batch was validated");
                        let entry = Some(IndexEntry { ballot: *ballot, bytes });
                        group.put(*slot, SlotState { entry, checksum });
                    }
                    // The entries after this trim may still be put back, and a later trim includes it.
                    WriteOp::Trim { upto, .. }
                        if group
                            .unaccounted
                            .as_ref()
                            .is_some_and(|lost| (lost.start()..lost.end()).contains(&upto)) => {}
                    WriteOp::Trim { upto, .. } => {
                        if group.unaccounted.as_ref().is_some_and(|lost| lost.end() <= upto) {
                            group.settle(self.records, id, changes);
                        }
                        self.dropped_bytes += group.trim(*upto);
                        self.unswept.insert(id);
                    }
                    WriteOp::RemoveGroup { .. } => {
                        self.unswept.remove(&id);
                        self.dropped_bytes += group.slots.iter().map(|(_, state)| state.bytes()).sum::<u64>();
                        remove(changes, &mut self.store, id, mem::take(group));
                    }
                }
            }
            if let Some(WriteOp::RemoveGroup { .. }) = ops.last() {
                self.groups.remove(&id);
            } else {
                seal_group(self.records, changes, &mut self.store, id, group);
            }
        }
        if self.preserves_files() {
            // A commit takes at least a block.
            let written = changes.record_bytes().max(4_096);
            self.preserving_bytes =
                if self.is_damaged() { self.preserving_bytes.saturating_sub(written as u64) } else { 0 };
        }
        if self.markers > 0 && !self.is_damaged() {
            self.markers = 0;
        }
        self.sweep(max_swept, changes);
        self.seal(changes);
    }

    /// Appends the store record. Every commit includes one, and it carries the commit number.
    pub(super) fn seal(&mut self, changes: &mut Changes) {
        self.store.commit += 1;
        changes.put(Key::Store, |to| self.records.encode_store(&self.store, to));
    }

    /// Appends the current record of every group.
    #[cfg(feature = "wal")]
    pub(crate) fn repeat_groups(&self, changes: &mut Changes) {
        for (id, group) in &self.groups {
            changes.put(Key::Group(*id), |to| self.records.encode_group(*id, &group.record, to));
        }
    }

    fn sweep(&mut self, mut left: Extent, changes: &mut Changes) {
        while let Some(id) = self.unswept.first().copied() {
            if let Some(group) = self.groups.get_mut(&id) {
                while let Some((slot, bytes)) =
                    group.unswept.pop_front_if(|_| left.changes > 0 && left.bytes > 0)
                {
                    changes.remove(Key::Slot(id, slot));
                    left = Extent { changes: left.changes - 1, bytes: left.bytes.saturating_sub(bytes) };
                }
                if !group.unswept.is_empty() {
                    return;
                }
                group.unswept = VecDeque::new();
            }
            self.unswept.remove(&id);
        }
    }

    /// The slots that a read must return, with the checksums of their records.
    pub(super) fn select(
        &self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, u32)>, StorageError> {
        let mut wanted = Vec::new();
        let Some(group_state) = self.groups.get(&group) else {
            return Ok(wanted);
        };
        if slots.is_empty() {
            return Ok(wanted);
        }
        let mut bytes = 0_usize;
        for (slot, state) in group_state.slots.range(slots.start..=slots.end.previous()) {
            let Some(entry) = state.entry else {
                return Err(damaged(group, slot, "lost to earlier damage"));
            };
            bytes = bytes.saturating_add(entry.bytes as usize + Entry::OVERHEAD);
            if bytes > max_bytes && !wanted.is_empty() {
                break;
            }
            wanted.push((slot, state.checksum));
        }
        Ok(wanted)
    }
}

fn seal_group(
    records: Records,
    changes: &mut Changes,
    store: &mut StoreRecord,
    id: GroupId,
    group: &mut GroupState,
) {
    let new = changes.put(Key::Group(id), |to| records.encode_group(id, &group.record, to));
    match group.checksum.replace(new) {
        Some(old) => store.digest.remove(id.0.into(), old),
        None => store.groups += 1,
    }
    store.digest.add(id.0.into(), new);
}

fn remove(changes: &mut Changes, store: &mut StoreRecord, id: GroupId, group: GroupState) {
    if let Some(old) = group.checksum {
        store.digest.remove(id.0.into(), old);
        store.groups -= 1;
    }
    changes.remove(Key::Group(id));
    for (slot, _) in group.unswept {
        changes.remove(Key::Slot(id, slot));
    }
    for (slot, _) in group.slots.iter() {
        changes.remove(Key::Slot(id, slot));
    }
}

/// The error for a record that was damaged while the store was open.
pub(super) fn damaged(group: GroupId, slot: Slot, what: impl std::fmt::Display) -> StorageError {
    StorageError::Corrupt(format!("group {group}, slot {slot}: {what}"))
}

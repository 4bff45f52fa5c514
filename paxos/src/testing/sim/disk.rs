//! A simulated disk, shared by the groups of a node, that loses unsynced writes in a crash.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec::Vec,
};

use crate::{
    core::{DurableState, PersistId},
    support::SmallMap,
    types::{Accepted, Ballot, ChosenMembership, GroupId, HardState, Membership, Slot, WriteOp},
};

/// The stored state of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    /// The promise and the commit index.
    pub hard: HardState,
    /// All slots up to this one are trimmed.
    pub trimmed: Slot,
    /// The accepted entries.
    pub entries: BTreeMap<Slot, Accepted>,
    /// Slots whose records are damaged.
    pub damaged: BTreeSet<Slot>,
}

/// The state of a group that has never written anything.
static NOTHING: DiskState = DiskState {
    hard: HardState { promised: Ballot::ZERO, chosen: Slot::ZERO, membership: Slot::ZERO, quarantine: None },
    trimmed: Slot::ZERO,
    entries: BTreeMap::new(),
    damaged: BTreeSet::new(),
};

impl DiskState {
    fn apply(&mut self, op: &WriteOp) {
        match op {
            WriteOp::HardState { state, .. } => self.hard = *state,
            WriteOp::Accept { slot, ballot, entry, .. } => {
                let accepted = Accepted { ballot: *ballot, entry: entry.clone() };
                self.damaged.remove(slot);
                self.entries.insert(*slot, accepted);
            }
            WriteOp::Trim { upto, .. } => {
                self.entries = self.entries.split_off(&upto.next());
                self.damaged = self.damaged.split_off(&upto.next());
                self.trimmed = self.trimmed.max(*upto);
            }
            WriteOp::RemoveGroup { .. } => *self = Self::default(),
        }
    }

    /// Corrupts the record of a slot, if there is one.
    pub(super) fn damage(&mut self, slot: Slot) {
        if self.entries.remove(&slot).is_some() {
            self.damaged.insert(slot);
        }
    }

    /// The first run of consecutive damaged slots in `from..=upto`.
    pub(super) fn damaged_run(&self, from: Slot, upto: Slot) -> Vec<Slot> {
        let Some(first) = self.damaged.range(from..).next().filter(|first| **first <= upto) else {
            return Vec::new();
        };
        let run = (first.0..=upto.0).map(Slot);
        run.take_while(|slot| self.damaged.contains(slot)).collect()
    }

    /// Like [`Storage::read`](crate::Storage::read), but `upto` is inclusive. Stops before a damaged slot.
    pub fn read(&self, from: Slot, upto: Slot, max_bytes: usize) -> Vec<(Slot, Accepted)> {
        let mut bytes = 0;
        let mut found = Vec::new();
        let damaged = self.damaged.range(from..).next();
        let upto = damaged.map_or(upto, |damaged| upto.min(damaged.previous()));
        if from > upto {
            return found;
        }
        for (slot, accepted) in self.entries.range(from..=upto) {
            bytes += accepted.entry.size();
            if !found.is_empty() && bytes > max_bytes {
                break;
            }
            found.push((*slot, accepted.clone()));
        }
        found
    }

    /// The membership in force at the commit index. That is `first` if the log has never changed it, and an
    /// empty membership if its entry is trimmed or damaged.
    pub fn membership(&self, first: &Membership) -> ChosenMembership {
        let at = self.hard.membership;
        let trimmed = at > Slot::ZERO && at <= self.trimmed;
        if trimmed || self.damaged.contains(&at) {
            return ChosenMembership { at, ballot: Ballot::ZERO, membership: Membership::default() };
        }
        let held = self.entries.get(&at);
        let found = held.and_then(|accepted| {
            Some(ChosenMembership {
                at,
                ballot: accepted.ballot,
                membership: Membership::from_entry(&accepted.entry)?,
            })
        });
        found.unwrap_or_else(|| ChosenMembership::first(first.clone()))
    }

    /// The promise, and the last slot that has had a record.
    pub(super) fn extent(&self) -> DurableState {
        let records = self.entries.keys().chain(&self.damaged);
        DurableState {
            slot: records.copied().fold(self.hard.chosen, Slot::max),
            promised: self.hard.promised,
        }
    }

    /// The entries above the commit index, which a replica is given when it restarts.
    pub fn tail(&self) -> Vec<(Slot, Accepted)> {
        self.entries
            .range(self.hard.chosen.next()..)
            .map(|(slot, accepted)| (*slot, accepted.clone()))
            .collect()
    }
}

/// The stored state of all groups on a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents(SmallMap<GroupId, DiskState>);

impl Contents {
    pub(super) fn group(&self, group: GroupId) -> &DiskState {
        self.0.get(&group).unwrap_or(&NOTHING)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.0.keys().copied()
    }

    pub(super) fn apply(&mut self, op: &WriteOp) {
        self.0.entry(op.group()).or_default().apply(op);
    }
}

/// One atomic write, possibly with changes of several groups.
#[derive(Clone, Debug)]
pub(super) struct Write {
    /// The persist requests that it contains.
    pub(super) ids: Vec<(GroupId, PersistId)>,
    pub(super) ops: Vec<WriteOp>,
    sync: bool,
    /// The node's event-loop iteration. Writes of the same iteration are merged.
    round: u64,
}

/// One node's disk: the durable state, and the writes that a crash may lose.
#[derive(Debug, Default)]
pub(super) struct Disk {
    /// How often the store has been opened. Always durable.
    pub(super) incarnation: u64,
    /// Survives every crash.
    pub(super) durable: Contents,
    /// What a read sees: all writes, synced or not.
    pub(super) view: Contents,
    pending: VecDeque<Write>,
    syncing: usize,
}

impl Disk {
    /// Replaces the disk with an empty one. Incarnation numbers continue.
    pub(super) fn replace(&mut self) {
        *self = Self { incarnation: self.incarnation, ..Self::default() };
    }

    /// Rolls the disk back to earlier contents. No write may be pending.
    pub(super) fn roll_back(&mut self, to: &Contents) {
        self.durable = to.clone();
        self.view = to.clone();
    }

    /// Silently flips a bit in the last byte of a slot's entry. Returns false if the slot has no payload. No
    /// write may be pending.
    pub(super) fn alter(&mut self, group: GroupId, slot: Slot) -> bool {
        let held = self.durable.0.get_mut(&group);
        let Some(accepted) = held.and_then(|state| state.entries.get_mut(&slot)) else {
            return false;
        };
        let mut payload = accepted.entry.payload.to_vec();
        let Some(last) = payload.last_mut() else {
            return false;
        };
        *last ^= 1;
        accepted.entry.payload = payload.into();
        self.view = self.durable.clone();
        true
    }

    /// Corrupts the record of a slot, unless a pending write overwrites it.
    pub(super) fn damage(&mut self, group: GroupId, slot: Slot) {
        let overwrites = |op: &WriteOp| matches!(op, WriteOp::Accept { group: of, slot: at, .. } if *of == group && *at == slot);
        if !self.pending.iter().flat_map(|write| &write.ops).any(overwrites) {
            for contents in [&mut self.durable, &mut self.view] {
                contents.0.entry(group).or_default().damage(slot);
            }
        }
    }

    /// Makes a corrupted record readable again, with its contents in `from`.
    pub(super) fn recover(&mut self, group: GroupId, slot: Slot, from: &Contents) {
        for contents in [&mut self.durable, &mut self.view] {
            let state = contents.0.entry(group).or_default();
            if let Some(accepted) = from.group(group).entries.get(&slot)
                && state.damaged.remove(&slot)
            {
                state.entries.insert(slot, accepted.clone());
            }
        }
    }

    /// Queues a group's write, merging it with other writes of the same iteration.
    pub(super) fn submit(
        &mut self,
        group: GroupId,
        id: PersistId,
        ops: Vec<WriteOp>,
        sync: bool,
        round: u64,
    ) {
        for op in &ops {
            self.view.apply(op);
        }
        let joinable = self.pending.len() > self.syncing;
        match self.pending.back_mut() {
            Some(last) if joinable && last.round == round => {
                last.ids.push((group, id));
                last.ops.extend(ops);
                last.sync |= sync;
            }
            _ => self.pending.push_back(Write { ids: std::vec![(group, id)], ops, sync, round }),
        }
    }

    /// Starts a sync of all pending writes, if one of them needs it and no sync is in progress.
    pub(super) fn begin_sync(&mut self) -> bool {
        let wanted = self.syncing == 0 && self.pending.iter().any(|write| write.sync);
        if wanted {
            self.syncing = self.pending.len();
        }
        wanted
    }

    /// Marks all pending writes as needing a sync.
    pub(super) fn want_sync(&mut self) {
        for write in &mut self.pending {
            write.sync = true;
        }
    }

    /// The writes covered by the sync in progress.
    pub(super) fn syncing_writes(&self) -> impl Iterator<Item = &Write> {
        self.pending.iter().take(self.syncing)
    }

    /// Completes the sync in progress, and returns the writes that it made durable.
    pub(super) fn finish_sync(&mut self) -> Vec<Write> {
        let count = core::mem::take(&mut self.syncing);
        self.make_durable(count)
    }

    /// The writes that a crash could lose.
    pub(super) const fn unsynced(&self) -> &VecDeque<Write> {
        &self.pending
    }

    /// Simulates a crash in which the first `keep` unsynced writes reach the disk and the rest are lost.
    pub(super) fn crash(&mut self, keep: usize) -> Vec<Write> {
        let kept = self.make_durable(keep);
        self.pending.clear();
        self.syncing = 0;
        self.view = self.durable.clone();
        kept
    }

    fn make_durable(&mut self, count: usize) -> Vec<Write> {
        let writes: Vec<Write> = self.pending.drain(..count).collect();
        for op in writes.iter().flat_map(|write| &write.ops) {
            self.durable.apply(op);
        }
        writes
    }
}

//! Runs a user's storage underneath a simulated disk. It receives every write, is reopened after every crash,
//! and must recover what the simulator knows to be durable.

use std::{boxed::Box, format, vec::Vec};

use super::{
    disk::{Contents, DiskState, Write},
    oracle::{Violation, ensure},
};
use crate::{
    storage::{Finding, IndexEntry, Owner, Recovered, RecoveredGroup, Storage, StorageError, WriteBatch},
    testing::storage::Place,
    types::{Accepted, ClusterId, GroupId, Incarnation, NodeId, Slot, StorageId, WriteOp},
};

/// One node's storage, and the location at which it is reopened.
pub(super) struct Store {
    owner: Owner,
    place: Box<dyn Place>,
    storage: Box<dyn Storage>,
    recovered: Recovered,
    identity: Option<StorageId>,
    /// A storage expects to be called inside a tokio runtime.
    runtime: tokio::runtime::Runtime,
}

impl Store {
    pub(super) fn new(
        cluster: ClusterId,
        node: NodeId,
        mut place: Box<dyn Place>,
    ) -> Result<Self, Violation> {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let runtime = runtime.map_err(|error| Violation::new("storage", format!("no runtime: {error}")))?;
        let owner = Owner { cluster, node };
        let storage = place.open(owner).map_err(|error| failed(node, "opening its empty storage", &error))?;
        let mut store =
            Self { owner, place, storage, recovered: Recovered::default(), identity: None, runtime };
        store.recover()?;
        store.holds(&Contents::default())?;
        Ok(store)
    }

    /// The storage id and incarnation that the storage recovered.
    pub(super) const fn identity_and_incarnation(&self) -> (StorageId, Incarnation) {
        (self.recovered.identity.storage, self.recovered.incarnation)
    }

    fn recover(&mut self) -> Result<(), Violation> {
        let node = self.owner.node;
        let recovered = self
            .runtime
            .block_on(self.storage.recover())
            .map_err(|error| failed(node, "recovering", &error))?;
        let identity = recovered.identity;
        ensure!(
            identity.cluster == self.owner.cluster && identity.node == node,
            "storage",
            "{node}'s storage says that it belongs to {identity:?}"
        );
        ensure!(
            *self.identity.get_or_insert(identity.storage) == identity.storage,
            "storage",
            "{node}'s storage has a different storage id after a restart"
        );
        ensure!(
            recovered.incarnation > self.recovered.incarnation,
            "storage",
            "{node}'s storage reports {:?} after {:?}",
            recovered.incarnation,
            self.recovered.incarnation
        );
        let damage = |finding: &&Finding| matches!(finding, Finding::Damaged { .. });
        let damaged = recovered.findings.iter().find(damage);
        ensure!(damaged.is_none(), "storage", "{node}'s storage reports {damaged:?}");
        self.recovered = recovered;
        Ok(())
    }

    /// Passes these writes to the storage as one batch.
    pub(super) fn write<'a>(
        &mut self,
        writes: impl Iterator<Item = &'a Write>,
        sync: bool,
    ) -> Result<(), Violation> {
        let ops: Vec<WriteOp> = writes.flat_map(|write| write.ops.iter().cloned()).collect();
        self.runtime
            .block_on(self.storage.write(WriteBatch { sync, ops }))
            .map_err(|error| failed(self.owner.node, "writing", &error))
    }

    /// Reads a range of slots and compares it with `expected`.
    pub(super) fn read(
        &mut self,
        group: GroupId,
        from: Slot,
        upto: Slot,
        max_bytes: usize,
        expected: &[(Slot, Accepted)],
    ) -> Result<(), Violation> {
        let node = self.owner.node;
        let read = self
            .runtime
            .block_on(self.storage.read(group, from..upto.next(), max_bytes))
            .map_err(|error| failed(node, "reading", &error))?;
        let same = read == expected;
        ensure!(
            same,
            "I5",
            "{node}'s storage returns wrong entries for slots {from} to {upto} of group {group}: \
             {} instead of {}",
            read.len(),
            expected.len()
        );
        Ok(())
    }

    /// Writes these batches without syncing, then reopens the storage without closing it. Returns how many of
    /// them survived.
    pub(super) fn crash<'a>(
        &mut self,
        durable: &Contents,
        unsynced: impl Iterator<Item = &'a Write>,
    ) -> Result<usize, Violation> {
        let mut candidates = std::vec![durable.clone()];
        for write in unsynced {
            self.write(core::iter::once(write), false)?;
            let mut next = candidates.last().cloned().unwrap_or_default();
            write.ops.iter().for_each(|op| next.apply(op));
            candidates.push(next);
        }
        self.reopen()?;
        let kept = candidates.iter().rposition(|contents| self.resembles(contents));
        let kept = kept.unwrap_or(0);
        self.holds(&candidates[kept])?;
        Ok(kept)
    }

    /// Closes and reopens the storage.
    pub(super) fn close(&mut self, durable: &Contents) -> Result<(), Violation> {
        self.runtime
            .block_on(self.storage.close())
            .map_err(|error| failed(self.owner.node, "closing", &error))?;
        self.reopen()?;
        self.holds(durable)
    }

    fn reopen(&mut self) -> Result<(), Violation> {
        // Drop the old instance first, because it may hold a lock.
        self.storage = Box::new(Gone);
        self.storage = self
            .place
            .open(self.owner)
            .map_err(|error| failed(self.owner.node, "opening its storage again", &error))?;
        self.recover()
    }

    fn resembles(&self, contents: &Contents) -> bool {
        let known = contents.groups().chain(self.recovered.groups.keys().copied());
        known.into_iter().all(|group| {
            let found = self.recovered.groups.get(&group).cloned().unwrap_or_default();
            found == outline(contents.group(group))
        })
    }

    /// I5: the storage recovered exactly what was written.
    fn holds(&mut self, contents: &Contents) -> Result<(), Violation> {
        let node = self.owner.node;
        let groups: Vec<GroupId> = contents.groups().chain(self.recovered.groups.keys().copied()).collect();
        for group in groups {
            let found = self.recovered.groups.get(&group).cloned().unwrap_or_default();
            let expected = outline(contents.group(group));
            ensure!(
                found == expected,
                "I5",
                "{node}'s storage did not recover the durable contents of group {group}: {}",
                difference(&found, &expected)
            );
            let entries = contents.group(group).read(Slot(1), Slot::MAX, usize::MAX);
            self.read(group, Slot(1), Slot::MAX, usize::MAX, &entries)?;
        }
        Ok(())
    }
}

/// What a storage must report for this state when it recovers.
fn outline(state: &DiskState) -> RecoveredGroup {
    let index = state.entries.iter().map(|(slot, accepted)| {
        let bytes = u32::try_from(accepted.entry.payload.len()).unwrap_or(u32::MAX);
        let ballot = accepted.ballot;
        (*slot, IndexEntry { ballot, bytes })
    });
    RecoveredGroup {
        hard_state: state.hard,
        trimmed: state.trimmed,
        index: index.collect(),
        damaged: state.damaged.iter().copied().collect(),
    }
}

fn difference(found: &RecoveredGroup, expected: &RecoveredGroup) -> std::string::String {
    let a = &found.index;
    let b = &expected.index;
    let slot = a.keys().chain(b.keys()).find(|slot| a.get(slot) != b.get(slot));
    match slot {
        Some(slot) => format!("slot {slot} is {:?}, expected {:?}", a.get(slot), b.get(slot)),
        None => format!(
            "{:?} and {:?} trimmed, expected {:?} and {:?}",
            found.hard_state, found.trimmed, expected.hard_state, expected.trimmed
        ),
    }
}

fn failed(node: NodeId, doing: &str, error: &StorageError) -> Violation {
    Violation::new("storage", format!("{node} failed while {doing}: {error}"))
}

/// A placeholder while a storage is being reopened.
struct Gone;

fn gone() -> StorageError {
    StorageError::Misuse("this store is gone".into())
}

#[async_trait::async_trait]
impl Storage for Gone {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        Err(gone())
    }

    async fn write(&mut self, _: WriteBatch) -> Result<(), StorageError> {
        Err(gone())
    }

    async fn read(
        &mut self,
        _: GroupId,
        _: core::ops::Range<Slot>,
        _: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        Err(gone())
    }
}

//! Test doubles for the disk, the snapshot store and the network, with fault injection.

mod gate;
mod network;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use paxos::{
    Accepted, ClusterId, GroupId, HardState, Identity, Incarnation, NodeId, Slot, SnapshotSource, Storage,
    StorageError, StorageId, WriteBatch, WriteOp,
    snapshot::{Chunk, Found, MemorySnapshots, Received, SnapshotError, SnapshotHeader, SnapshotStore},
    storage::{IndexEntry, Recovered, RecoveredGroup},
};

pub(crate) use self::{gate::Gate, network::Network};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A disk that outlives its node. Clones share the same disk, and a new incarnation fences the writes of
/// earlier ones.
#[derive(Clone)]
pub(crate) struct Disk(Arc<Mutex<DiskState>>, Incarnation);

#[derive(Default)]
struct DiskState {
    identity: Identity,
    incarnation: Incarnation,
    groups: BTreeMap<GroupId, DiskGroup>,
    damaged: BTreeSet<(GroupId, Slot)>,
    corrupted: BTreeSet<(GroupId, Slot)>,
    fault: Option<Fault>,
    write_takes: Duration,
    byte_takes: Duration,
    syncs: u64,
    closed: bool,
}

#[derive(Default)]
struct DiskGroup {
    hard_state: HardState,
    trimmed: Slot,
    entries: BTreeMap<Slot, Accepted>,
}

#[derive(Clone, Copy)]
pub(crate) enum Fault {
    Full,
    Broken,
    Panic,
}

impl Disk {
    pub(crate) fn new(node: u64) -> Self {
        Self::with_id(node, StorageId(node * 100))
    }

    /// An empty replacement disk with a different storage ID.
    pub(crate) fn another(node: u64) -> Self {
        let disk = Self::with_id(node, StorageId(node * 100 + 1));
        // A real store takes its incarnations from the clock.
        lock(&disk.0).incarnation = Incarnation(1_000);
        disk
    }

    fn with_id(node: u64, storage: StorageId) -> Self {
        let identity = Identity { cluster: ClusterId::from_name("test"), node: NodeId(node), storage };
        Self(Arc::new(Mutex::new(DiskState { identity, ..DiskState::default() })), Incarnation(0))
    }

    /// Makes every later write fail with `fault`.
    pub(crate) fn fail(&self, fault: Fault) {
        lock(&self.0).fault = Some(fault);
    }

    /// Clears the fault and keeps the contents.
    pub(crate) fn clear_fault(&self) {
        lock(&self.0).fault = None;
    }

    pub(crate) fn write_takes(&self, duration: Duration) {
        lock(&self.0).write_takes = duration;
    }

    /// Sets the write latency per byte of entry payload.
    pub(crate) fn byte_takes(&self, duration: Duration) {
        lock(&self.0).byte_takes = duration;
    }

    pub(crate) fn damage(&self, group: GroupId, slot: Slot) {
        let mut disk = lock(&self.0);
        disk.groups.entry(group).or_default().entries.remove(&slot);
        disk.damaged.insert((group, slot));
    }

    /// Lowers the stored commit index, as a crash before its sync does.
    pub(crate) fn forget_chosen(&self, group: GroupId, slot: Slot) {
        lock(&self.0).groups.entry(group).or_default().hard_state.chosen = slot.previous();
    }

    /// Corrupts a slot silently: only a read detects the damage. Rewriting the slot repairs it.
    pub(crate) fn corrupt_silently(&self, group: GroupId, slot: Slot) {
        lock(&self.0).corrupted.insert((group, slot));
    }

    /// Whether any silently corrupted slot is still unrepaired.
    pub(crate) fn has_silent_corruption(&self) -> bool {
        !lock(&self.0).corrupted.is_empty()
    }

    pub(crate) fn syncs(&self) -> u64 {
        lock(&self.0).syncs
    }

    pub(crate) fn is_closed(&self) -> bool {
        lock(&self.0).closed
    }
}

#[async_trait]
impl Storage for Disk {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        let mut disk = lock(&self.0);
        disk.incarnation.0 += 1;
        self.1 = disk.incarnation;
        disk.closed = false;
        let mut groups: BTreeMap<_, _> = disk
            .groups
            .iter()
            .map(|(id, group)| {
                let index = group.entries.iter().map(|(slot, accepted)| {
                    let bytes = accepted.entry.payload.len() as u32;
                    (*slot, IndexEntry { ballot: accepted.ballot, bytes })
                });
                let recovered = RecoveredGroup {
                    hard_state: group.hard_state,
                    trimmed: group.trimmed,
                    index: index.collect(),
                    damaged: Vec::new(),
                };
                (*id, recovered)
            })
            .collect();
        for (group, slot) in &disk.damaged {
            groups.entry(*group).or_default().damaged.push(*slot);
        }
        Ok(Recovered { identity: disk.identity, incarnation: disk.incarnation, groups, findings: Vec::new() })
    }

    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        let (takes, fault) = {
            let disk = lock(&self.0);
            let size = |op: &WriteOp| match op {
                WriteOp::Accept { entry, .. } => entry.payload.len() as u32,
                _ => 0,
            };
            let bytes: u32 = batch.ops.iter().map(size).sum();
            (disk.write_takes + disk.byte_takes * bytes, disk.fault)
        };
        if !takes.is_zero() {
            tokio::time::sleep(takes).await;
        }
        let error = |kind| Err(StorageError::io("writing the log", std::io::Error::from(kind)));
        match fault {
            Some(Fault::Full) => return error(std::io::ErrorKind::StorageFull),
            Some(Fault::Broken) => return error(std::io::ErrorKind::Other),
            Some(Fault::Panic) => panic!("the disk is on fire"),
            None => {}
        }
        let mut disk = lock(&self.0);
        if disk.incarnation != self.1 {
            return Err(StorageError::Misuse("opened again meanwhile".into()));
        }
        disk.syncs += u64::from(batch.sync);
        for op in batch.ops {
            let id = op.group();
            match &op {
                WriteOp::Accept { slot, .. } => {
                    disk.damaged.remove(&(id, *slot));
                    disk.corrupted.remove(&(id, *slot));
                }
                WriteOp::Trim { upto, .. } => disk.damaged.retain(|(of, slot)| *of != id || slot > upto),
                _ => {}
            }
            let group = disk.groups.entry(op.group()).or_default();
            match op {
                WriteOp::HardState { state, .. } => {
                    assert!(state.promised >= group.hard_state.promised, "a promise never decreases");
                    group.hard_state = state;
                }
                WriteOp::Accept { slot, ballot, entry, .. } => {
                    group.entries.insert(slot, Accepted { ballot, entry });
                }
                WriteOp::Trim { upto, .. } => {
                    group.entries = group.entries.split_off(&upto.next());
                    group.trimmed = upto;
                }
                WriteOp::RemoveGroup { .. } => *group = DiskGroup::default(),
            }
        }
        Ok(())
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        let disk = lock(&self.0);
        if let Some((_, slot)) =
            disk.corrupted.union(&disk.damaged).find(|(of, slot)| *of == group && slots.contains(slot))
        {
            return Err(StorageError::Corrupt(format!("the record of slot {slot} fails its checksum")));
        }
        let Some(group) = disk.groups.get(&group) else {
            return Ok(Vec::new());
        };
        let mut bytes = 0;
        let entries = group.entries.range(slots).take_while(|(_, accepted)| {
            let first = bytes == 0;
            bytes += accepted.entry.size();
            first || bytes <= max_bytes
        });
        Ok(entries.map(|(slot, accepted)| (*slot, accepted.clone())).collect())
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        lock(&self.0).closed = true;
        Ok(())
    }
}

/// An in-memory snapshot store with fault injection. Clones share the same store.
#[derive(Clone, Default)]
pub(crate) struct Snapshots {
    inner: MemorySnapshots,
    breakage: Arc<Mutex<Option<Breakage>>>,
    holds_saves: Arc<Mutex<Option<Arc<Gate>>>>,
    tries: Arc<AtomicU64>,
    delay: Arc<Mutex<Duration>>,
}

/// How a snapshot store fails.
#[derive(Clone, Copy)]
pub(crate) enum Breakage {
    Full,
    Poisoned,
    Panics,
}

impl Snapshots {
    /// Sets whether writes, removals and chunk reads fail as on a full disk.
    pub(crate) fn fail(&self, fails: bool) {
        *lock(&self.breakage) = fails.then_some(Breakage::Full);
    }

    /// Makes all later writes, removals and chunk reads fail with `breakage`.
    pub(crate) fn fail_with(&self, breakage: Breakage) {
        *lock(&self.breakage) = Some(breakage);
    }

    /// Makes later saves wait at the returned gate. A save that is waiting is not affected by later faults.
    pub(crate) fn hold_saves(&self) -> Arc<Gate> {
        lock(&self.holds_saves).get_or_insert_default().clone()
    }

    /// Makes each later write, removal and chunk read block for this long.
    pub(crate) fn slow_down(&self, delay: Duration) {
        *lock(&self.delay) = delay;
    }

    /// The number of attempted writes, removals and chunk reads.
    pub(crate) fn tries(&self) -> u64 {
        self.tries.load(Relaxed)
    }

    fn check(&self) -> Result<(), SnapshotError> {
        self.tries.fetch_add(1, Relaxed);
        let breakage = *lock(&self.breakage);
        let delay = *lock(&self.delay);
        std::thread::sleep(delay);
        match breakage {
            None => Ok(()),
            Some(Breakage::Full) => {
                let full = std::io::ErrorKind::StorageFull.into();
                Err(SnapshotError::io("writing a snapshot", full))
            }
            Some(Breakage::Poisoned) => Err(SnapshotError::Poisoned("a failed sync".into())),
            Some(Breakage::Panics) => panic!("asked to panic"),
        }
    }
}

impl SnapshotStore for Snapshots {
    fn newest(&self, group: GroupId) -> Result<Found, SnapshotError> {
        self.inner.newest(group)
    }

    fn save(&self, header: &SnapshotHeader, source: Box<dyn SnapshotSource>) -> Result<(), SnapshotError> {
        self.check()?;
        let gate = lock(&self.holds_saves).clone();
        if let Some(gate) = gate {
            gate.pass();
        }
        self.inner.save(header, source)
    }

    fn open(&self, group: GroupId, upto: Slot) -> Result<Box<dyn std::io::Read + Send>, SnapshotError> {
        self.inner.open(group, upto)
    }

    fn read_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        max: usize,
    ) -> Result<Chunk, SnapshotError> {
        self.check()?;
        self.inner.read_chunk(group, upto, offset, max)
    }

    fn store_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        chunk: Chunk,
    ) -> Result<Received, SnapshotError> {
        self.check()?;
        self.inner.store_chunk(group, upto, offset, chunk)
    }

    fn remove_group(&self, group: GroupId) -> Result<(), SnapshotError> {
        self.check()?;
        self.inner.remove_group(group)
    }
}

//! Tests for faults that a record's checksum cannot reveal: missing, stale and resurrected records.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use paxos::{
    Ballot, ClusterId, Entry, EntryKind, GroupId, HardState, NodeId, Slot, Storage, StorageError, WriteOp,
    storage::{Finding, Owner, Recovered, WriteBatch},
};

use super::{Changes, Engine, Extent, Key, Ledger, Opening, Store, Visit};

const A: GroupId = GroupId(1);
const B: GroupId = GroupId(2);

/// An engine that tests can tamper with.
#[derive(Clone, Default)]
struct Tampered {
    records: Arc<Mutex<BTreeMap<Key, Bytes>>>,
    /// The largest number of deletions in a commit.
    most_deletions: Arc<Mutex<usize>>,
    /// The extent last passed to `ensure_space`, which no commit may exceed.
    promised: Arc<Mutex<Extent>>,
}

impl Tampered {
    fn get(&self, key: Key) -> Bytes {
        self.records.lock().expect("one thread").get(&key).cloned().expect("a record")
    }

    fn set(&self, key: Key, record: Bytes) {
        self.records.lock().expect("one thread").insert(key, record);
    }

    fn lose(&self, key: Key) {
        self.records.lock().expect("one thread").remove(&key).expect("a record");
    }

    fn len(&self) -> usize {
        self.records.lock().expect("one thread").len()
    }
}

impl Engine for Tampered {
    const OPENING_BYTES: u64 = 0;

    async fn load(&mut self, _: Opening, visit: &mut Visit<'_>) -> Result<Vec<Finding>, StorageError> {
        for (key, record) in self.records.lock().expect("one thread").clone() {
            visit(key, Some(record));
        }
        Ok(Vec::new())
    }

    fn describe_files(&self) -> String {
        "memory".into()
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn ensure_space(&mut self, extent: Extent, _: &Ledger) -> Result<(), StorageError> {
        *self.promised.lock().expect("one thread") = extent;
        Ok(())
    }

    async fn commit(&mut self, changes: &mut Changes, _: &Ledger, _: bool) -> Result<(), StorageError> {
        let mut records = self.records.lock().expect("one thread");
        let mut most_deletions = self.most_deletions.lock().expect("one thread");
        let promised = *self.promised.lock().expect("one thread");
        if promised != Extent::default() {
            let bytes: usize = changes.iter().filter_map(|(_, record)| Some(record?.len())).sum();
            assert!(changes.iter().count() as u64 <= promised.changes && bytes as u64 <= promised.bytes);
        }
        *most_deletions = changes.iter().filter(|(_, record)| record.is_none()).count().max(*most_deletions);
        for (key, record) in changes.iter() {
            match record {
                Some(record) => records.insert(key, Bytes::copy_from_slice(record)),
                None => records.remove(&key),
            };
        }
        Ok(())
    }

    async fn read(&mut self, group: GroupId, slots: &[Slot]) -> Result<Vec<Option<Bytes>>, StorageError> {
        let records = self.records.lock().expect("one thread");
        Ok(slots.iter().map(|slot| records.get(&Key::Slot(group, *slot)).cloned()).collect())
    }

    async fn close(&mut self, _: &Ledger) -> Result<(), StorageError> {
        Ok(())
    }
}

async fn open(directory: &Path, engine: &Tampered) -> Result<(Store<Tampered>, Recovered), StorageError> {
    let owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
    let mut store = Store::open(directory, "leveldb", owner, engine.clone())?;
    let recovered = store.recover().await?;
    Ok((store, recovered))
}

fn ballot(round: u64) -> Ballot {
    Ballot { round, node: NodeId(1) }
}

fn accept(group: GroupId, slot: u64, round: u64) -> WriteOp {
    WriteOp::Accept {
        group,
        slot: Slot(slot),
        ballot: ballot(round),
        entry: Entry { kind: EntryKind::Commands, payload: Bytes::from(format!("{slot}@{round}")) },
    }
}

fn promise(group: GroupId, round: u64) -> WriteOp {
    let state =
        HardState { promised: ballot(round), chosen: Slot::ZERO, membership: Slot::ZERO, quarantine: None };
    WriteOp::HardState { group, state }
}

/// Creates a store in which slots 3 and 4 were written twice, calls `tamper`, and reopens the store. `tamper`
/// receives the original records of slot 3 and of its group.
async fn tampered(
    tamper: impl FnOnce(&Tampered, Bytes, Bytes),
) -> Result<(Store<Tampered>, Recovered), StorageError> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = Tampered::default();
    let (mut store, _) = open(directory.path(), &engine).await?;
    let mut write = async |ops| store.write(WriteBatch { sync: true, ops }).await;
    let mut ops: Vec<_> = (1..=9).map(|slot| accept(A, slot, 1)).collect();
    ops.extend([promise(A, 1), accept(B, 1, 1)]);
    write(ops).await?;
    let slot = engine.get(Key::Slot(A, Slot(3)));
    let group = engine.get(Key::Group(A));
    write(vec![promise(A, 2), accept(A, 3, 2), accept(A, 4, 2)]).await?;
    drop(store);
    tamper(&engine, slot, group);
    open(directory.path(), &engine).await
}

async fn damaged(tamper: impl FnOnce(&Tampered, Bytes, Bytes)) -> Vec<u64> {
    let (_, recovered) = tampered(tamper).await.expect("entries can be repaired");
    let group = &recovered.groups[&A];
    assert_eq!(group.hard_state.promised, ballot(2));
    assert_eq!(group.index.len() + group.damaged.len(), 9, "every slot is accounted for");
    assert!(recovered.groups[&B].damaged.is_empty(), "the other group is intact");
    let is_reported = matches!(&recovered.findings[..], [Finding::Damaged { group: A, .. }]);
    assert_eq!(is_reported, !group.damaged.is_empty());
    group.damaged.iter().map(|slot| slot.0).collect()
}

#[tokio::test]
async fn an_untouched_store_is_intact() {
    assert!(damaged(|_, _, _| {}).await.is_empty());
}

#[tokio::test]
async fn a_missing_record_is_detected() {
    let lost = damaged(|engine, _, _| engine.lose(Key::Slot(A, Slot(7)))).await;
    assert!(lost.contains(&7), "{lost:?}");
    assert!(lost.iter().all(|slot| [3, 4, 7].contains(slot) || *slot < 4), "{lost:?}");
}

#[tokio::test]
async fn a_stale_record_is_detected() {
    let lost = damaged(|engine, slot, _| engine.set(Key::Slot(A, Slot(3)), slot)).await;
    assert_eq!(lost, [1, 2, 3, 4], "any slot up to the last overwritten one may be stale");
}

#[tokio::test]
async fn only_the_altered_record_is_reported_as_damaged() {
    let lost = damaged(|engine, _, _| {
        let key = Key::Slot(A, Slot(6));
        let mut record = engine.get(key).to_vec();
        *record.last_mut().expect("a payload") ^= 1;
        engine.set(key, record.into());
    })
    .await;
    assert_eq!(lost, [6]);
}

#[tokio::test]
async fn a_misplaced_record_is_reported_as_damaged() {
    let lost = damaged(|engine, _, _| {
        let other = engine.get(Key::Slot(A, Slot(5)));
        engine.set(Key::Slot(A, Slot(6)), other);
    })
    .await;
    assert!(lost.contains(&6) && !lost.contains(&5), "{lost:?}");
}

#[tokio::test]
async fn a_stale_or_missing_promise_is_rejected() {
    let outdated = tampered(|engine, _, group| engine.set(Key::Group(A), group)).await;
    assert!(matches!(outdated, Err(StorageError::Corrupt(_))), "{outdated:?}");
    let missing = tampered(|engine, _, _| engine.lose(Key::Group(B))).await;
    assert!(matches!(missing, Err(StorageError::Corrupt(_))), "{missing:?}");
}

#[tokio::test]
async fn a_store_without_its_store_record_is_rejected() {
    let missing = tampered(|engine, _, _| engine.lose(Key::Store)).await;
    assert!(matches!(missing, Err(StorageError::Corrupt(_))), "{missing:?}");
}

#[tokio::test]
async fn reading_a_record_damaged_while_the_store_is_open_fails() {
    for tamper in [
        (|engine: &Tampered, _| engine.lose(Key::Slot(A, Slot(3)))) as fn(&Tampered, Bytes),
        |engine, old| engine.set(Key::Slot(A, Slot(3)), old),
        |engine, _| engine.set(Key::Slot(A, Slot(3)), Bytes::from_static(b"short")),
    ] {
        let mut kept = None;
        let opened = tampered(|engine, old, _| kept = Some((engine.clone(), old))).await;
        let (mut store, _) = opened.expect("an intact store");
        let (engine, old) = kept.expect("the callback has run");
        tamper(&engine, old);
        let read = store.read(A, Slot(1)..Slot(9), usize::MAX).await;
        assert!(matches!(read, Err(StorageError::Corrupt(_))), "{read:?}");
        let others = store.read(A, Slot(4)..Slot(9), usize::MAX).await.expect("the other slots are intact");
        assert_eq!(others.len(), 5);
    }
}

#[tokio::test]
async fn large_trims_are_deleted_incrementally_and_completely() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = Tampered::default();
    let (mut store, _) = open(directory.path(), &engine).await.expect("a new store");
    let mut write = async |ops| {
        store.write(WriteBatch { sync: true, ops }).await.expect("an intact store");
    };
    write((1..=3_500).map(|slot| accept(A, slot, 1)).collect()).await;
    write(vec![WriteOp::Trim { group: A, upto: Slot(3_400) }]).await;
    assert_eq!(*engine.most_deletions.lock().expect("one thread"), 1_000);
    drop(store);
    // The remaining slots are deleted after reopening.
    let (mut store, recovered) = open(directory.path(), &engine).await.expect("an intact store");
    assert_eq!(recovered.groups[&A].index.len(), 100);
    for _ in 0..4 {
        store.write(WriteBatch { sync: true, ops: Vec::new() }).await.expect("an intact store");
    }
    assert_eq!(engine.len(), 100 + 2, "only the entries, the group record and the store record remain");
    assert_eq!(*engine.most_deletions.lock().expect("one thread"), 1_000);
}

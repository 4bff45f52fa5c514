//! For each requirement of `Storage`, a store that violates only it, and the check that rejects that store.

use std::{io, ops::Range, path::Path};

use async_trait::async_trait;
use paxos::{
    Accepted, GroupId, Slot, Storage, StorageError, WriteOp,
    storage::{Owner, Recovered, WriteBatch},
    testing::storage::{
        Check, OWNER, Place,
        crashes::{Verdict, power_failures_lose_nothing},
    },
};
use paxos_backends::{Memory, MemoryDisk, Wal};

use crate::support::{block_on, missing};

struct Wrong<S> {
    mistake: &'static str,
    inner: S,
    /// Batches that were acknowledged, but not passed on yet.
    held: Vec<WriteBatch>,
    is_full: bool,
}

impl<S: Storage> Wrong<S> {
    const fn new(mistake: &'static str, inner: S) -> Self {
        Self { mistake, inner, held: Vec::new(), is_full: false }
    }

    /// What it writes in place of `batch`.
    fn distort(&mut self, mut batch: WriteBatch) -> Vec<WriteBatch> {
        let bytes = |op: &WriteOp| if let WriteOp::Accept { entry, .. } = op { entry.size() } else { 0 };
        let bytes: usize = batch.ops.iter().map(bytes).sum();
        let ops = &mut batch.ops;
        let synced = |ops: &[WriteOp]| WriteBatch { sync: true, ops: ops.to_vec() };
        let is_held = match (self.mistake, &ops[..]) {
            ("syncs only entries", [_, ..]) => bytes == 0,
            ("syncs no trim", [WriteOp::Trim { .. }])
            | ("syncs no removal", [WriteOp::RemoveGroup { .. }])
            | ("ignores empty batches", []) => true,
            ("syncs no large batch", _) => bytes > 500_000,
            ("ignores empty batches" | "does not sync on close" | "lets synced batches overtake", _) => {
                !batch.sync
            }
            _ => false,
        };
        match self.mistake {
            _ if is_held => {
                self.held.push(batch);
                return Vec::new();
            }
            "lets synced batches overtake" => return vec![batch],
            "splits large batches" if ops.len() > 1_000 => return ops.chunks(1_000).map(synced).collect(),
            "syncs for each group" if ops.len() == 64 => return vec![batch; 64],
            "applies part of a misused batch" => return ops.chunks(1).map(synced).collect(),
            "loses the tail of a large batch" if bytes > 8 << 20 => drop(ops.pop()),
            "reorders operations" => ops.sort_by_key(|op| matches!(op, WriteOp::RemoveGroup { .. })),
            "does not overwrite" => {
                ops.retain(|op| !matches!(op, WriteOp::Accept { ballot, .. } if ballot.round > 1));
            }
            "ignores trims" => ops.retain(|op| !matches!(op, WriteOp::Trim { .. })),
            "ignores removals" => ops.retain(|op| !matches!(op, WriteOp::RemoveGroup { .. })),
            _ => {}
        }
        self.held.drain(..).chain([batch]).collect()
    }
}

#[async_trait]
impl<S: Storage> Storage for Wrong<S> {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        let mut recovered = self.inner.recover().await?;
        match self.mistake {
            "stores no incarnation" => {
                recovered.incarnation = paxos::storage::next_incarnation(paxos::Incarnation(0));
            }
            "counts incarnations from 1" => recovered.incarnation.0 %= 1_000_000,
            "changes its id" => recovered.identity.storage.0 = recovered.incarnation.0,
            "has a fixed id" => recovered.identity.storage.0 = 1,
            "reports no finding" => recovered.findings.clear(),
            "verifies no record" => recovered.groups.values_mut().for_each(|group| group.damaged.clear()),
            "moves the trim point back" => {
                recovered.groups.values_mut().for_each(|group| group.trimmed = Slot(3));
            }
            _ => {}
        }
        Ok(recovered)
    }

    async fn write(&mut self, mut batch: WriteBatch) -> Result<(), StorageError> {
        if self.is_full {
            match self.mistake {
                "writes despite NoRoom" => self.inner.write(batch.clone()).await?,
                "returns another batch" => batch.ops.clear(),
                _ => {}
            }
            return Err(StorageError::io("writing", io::ErrorKind::StorageFull.into()).with_batch(batch));
        }
        for batch in self.distort(batch) {
            match (self.mistake, self.inner.write(batch).await) {
                ("accepts misuse", Err(StorageError::Misuse(_)))
                | ("continues after an error", Err(StorageError::Poisoned(_)))
                | ("ignores a failed sync", _) => {}
                (_, written) => written?,
            }
        }
        Ok(())
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        let (slots, max) = match self.mistake {
            "includes the end" => (slots.start..Slot(slots.end.0.saturating_add(1)), max),
            "swaps a reversed range" => (slots.start.min(slots.end)..slots.start.max(slots.end), max),
            "ignores the limit" => (slots, usize::MAX),
            _ => (slots, max),
        };
        match (self.mistake, self.inner.read(group, slots.clone(), max).await) {
            ("takes damage for absence", Err(_)) => Ok(Vec::new()),
            ("is poisoned by damage", Err(error)) => self.inner.close().await.and(Err(error)),
            ("limits the first entry", Ok(read)) => {
                Ok(read.into_iter().filter(|it| it.1.entry.size() <= max).collect())
            }
            ("stops at a gap", Ok(read)) => Ok(read
                .into_iter()
                .zip(slots.start.0..)
                .map_while(|(it, slot)| (it.0.0 == slot).then_some(it))
                .collect()),
            (_, read) => read,
        }
    }

    async fn reclaim(&mut self) -> Result<bool, StorageError> {
        if self.mistake == "reclaims live entries" {
            self.write(WriteBatch { sync: true, ops: vec![WriteOp::RemoveGroup { group: GroupId(2) }] })
                .await?;
        }
        Ok(self.mistake == "reclaims without end")
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        let closed = self.inner.close().await;
        if self.mistake == "ignores a failed sync" { Ok(()) } else { closed }
    }
}

struct InMemory(&'static str, MemoryDisk);

impl Place for InMemory {
    fn open(&mut self, owner: Owner) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(Wrong::new(
            self.0,
            Memory::open(&self.1, if self.0 == "serves anybody" { OWNER } else { owner })?,
        )))
    }

    fn open_failing(&mut self, owner: Owner, call: u64) -> Option<Result<Box<dyn Storage>, StorageError>> {
        Some(
            Memory::open(&self.1, owner)
                .map(|inner| Box::new(Wrong { is_full: call == 0, ..Wrong::new(self.0, inner) }) as _),
        )
    }

    fn damage(&mut self, group: GroupId, slot: Slot, _: &[u8]) -> bool {
        self.1.damage(group, slot)
    }
}

#[test]
fn the_suite_names_each_mistake() {
    let damage = "a_damaged_slot_is_reported_and_never_read";
    let fault = "a_fault_at_any_call_loses_nothing_acknowledged";
    for (mistake, found_by) in [
        ("serves anybody", "another_node_is_refused"),
        ("changes its id", "the_storage_id_stays"),
        ("has a fixed id", "two_stores_have_two_storage_ids"),
        ("counts incarnations from 1", "every_opening_is_a_new_incarnation"),
        ("accepts misuse", "a_promise_that_goes_down_is_misuse"),
        ("accepts misuse", "slot_zero_is_misuse"),
        ("applies part of a misused batch", "a_misused_batch_changes_nothing"),
        ("reorders operations", "a_group_may_be_replaced_in_one_batch"),
        ("does not overwrite", "a_higher_ballot_overwrites"),
        ("ignores trims", "trimming_drops_everything_up_to_the_mark"),
        ("moves the trim point back", "trimming_below_the_mark_changes_nothing"),
        ("ignores removals", "a_removed_group_comes_back_empty"),
        ("loses the tail of a large batch", "a_large_batch_is_complete"),
        ("lets synced batches overtake", "a_synced_batch_makes_earlier_ones_durable"),
        ("ignores empty batches", "an_empty_synced_batch_makes_earlier_ones_durable"),
        ("does not sync on close", "closing_makes_unsynced_batches_durable"),
        ("includes the end", "the_end_of_a_range_is_left_out"),
        ("swaps a reversed range", "an_empty_or_reversed_range_reads_empty"),
        ("ignores the limit", "max_bytes_counts_entry_sizes"),
        ("limits the first entry", "the_first_entry_is_read_in_any_case"),
        ("stops at a gap", "reads_skip_gaps"),
        ("reclaims live entries", "maintenance_ends_and_changes_nothing"),
        ("reclaims without end", "maintenance_ends_and_changes_nothing"),
        ("verifies no record", damage),
        ("reports no finding", damage),
        ("takes damage for absence", damage),
        ("is poisoned by damage", damage),
        ("writes despite NoRoom", fault),
        ("returns another batch", fault),
    ] {
        let check = Check::named(found_by).unwrap();
        let passes = ["", mistake]
            .map(|mistake| block_on(check.run(|| InMemory(mistake, MemoryDisk::default()))).is_ok());
        assert_eq!(passes, [true, false], "{mistake}: {found_by}");
    }
}

fn assert_found(test: &str, mistake: &'static str, expected: &str) {
    let open = |path: &Path, owner| Ok(Wrong::new(mistake, Wal::open(path, owner)?));
    match power_failures_lose_nothing(
        &[test, "--exact", "--include-ignored", "--nocapture", "--test-threads=1"],
        open,
    ) {
        Ok(Verdict::Holds) => panic!("a store that {mistake} passes"),
        Ok(Verdict::Skipped(_)) => missing("strace"),
        Err(failure) => assert!(failure.to_string().contains(expected), "{failure}"),
    }
}

/// Each needs a test of its own, because the traced process runs that again.
macro_rules! found_by_power_failures {
    ($($test:ident: $mistake:literal => $expected:literal,)*) => {$(
        #[test]
        fn $test() {
            assert_found(concat!("violations::", stringify!($test)), $mistake, $expected);
        }
    )*};
}

found_by_power_failures! {
    a_promise_must_be_synced: "syncs only entries" => "after a batch with only a promise",
    a_trim_must_be_synced: "syncs no trim" => "after a batch with only a trim",
    a_removal_must_be_synced: "syncs no removal" => "after a batch with only a removal",
    an_incarnation_must_be_synced: "stores no incarnation" => "incarnation was not durable",
    an_empty_batch_must_sync: "ignores empty batches" => "after an empty synced batch",
    closing_must_sync: "does not sync on close" => "after `close`",
    a_large_batch_must_be_synced: "syncs no large batch" => "after a batch with a large entry",
    a_large_batch_must_be_atomic: "splits large batches" => "during a large batch",
    groups_must_share_a_sync: "syncs for each group" => "a batch for 64 groups takes",
    a_failed_sync_must_be_reported: "ignores a failed sync" => "ignored or retried it",
    a_failed_sync_must_poison: "continues after an error" => "not `Poisoned`",
}

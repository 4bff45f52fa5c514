//! Generates the storage workload of a busy node.

use std::{
    fmt,
    time::{Duration, Instant},
};

use bytes::Bytes;
use paxos::{
    Ballot, Entry, EntryKind, GroupId, HardState, NodeId, Slot, Storage, WriteOp, storage::WriteBatch,
};
use tokio::runtime::{Builder, Runtime};

/// The number of groups that share the store.
pub const GROUPS: u64 = 16;
/// The size of an entry's payload, in bytes.
pub const PAYLOAD_BYTES: usize = 256;
/// The number of distinct payloads. It is large enough that no engine's compression window sees a repeat.
const PAYLOADS: usize = 4_099;

/// Writes to a store as a busy node does: it appends entries to the groups in round-robin order, and
/// periodically advances the commit index and trims the log.
pub struct Writer {
    storage: Box<dyn Storage>,
    /// All payloads, concatenated.
    payloads: Bytes,
    runtime: Runtime,
    /// Entries written so far.
    written: u64,
    /// The number of entries that each group keeps at its periodic trims, or `None` to never trim.
    kept_slots: Option<u64>,
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer").field("written", &self.written).finish_non_exhaustive()
    }
}

impl Writer {
    /// Recovers an empty store, which will be written from a current-thread tokio runtime. Each group keeps
    /// `kept_slots` entries at its periodic trims; `None` disables them.
    ///
    /// # Panics
    ///
    /// If the store fails. The same applies to the other methods.
    pub fn new(mut storage: Box<dyn Storage>, kept_slots: Option<u64>) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime can be built");
        runtime.block_on(storage.recover()).expect("an empty store recovers");
        Self {
            storage,
            // Pseudorandom bytes resemble compressed data, so no engine benefits from compression.
            payloads: std::iter::repeat_with(rand_byte()).take(PAYLOADS * PAYLOAD_BYTES).collect(),
            runtime,
            written: 0,
            kept_slots,
        }
    }

    /// Writes `batches` durable batches of `entries` entries each, and returns the time spent writing.
    pub fn commit(&mut self, batches: u64, entries: u64) -> Duration {
        let batch = |_| {
            let ops = (0..entries).flat_map(|_| self.next_ops()).collect();
            self.write(ops)
        };
        (0..batches).map(batch).sum()
    }

    /// Trims everything written so far, and returns the elapsed time.
    pub fn trim(&mut self) -> Duration {
        let upto = Slot(self.written / GROUPS);
        let trim = |group| WriteOp::Trim { group: GroupId(group as u32), upto };
        self.write((0..GROUPS).map(trim).collect())
    }

    fn write(&mut self, ops: Vec<WriteOp>) -> Duration {
        let start = Instant::now();
        let written = self.storage.write(WriteBatch { sync: true, ops });
        self.runtime.block_on(written).expect("the store is written");
        start.elapsed()
    }

    fn next_ops(&mut self) -> impl Iterator<Item = WriteOp> + use<> {
        let group = GroupId((self.written % GROUPS) as u32);
        let slot = self.written / GROUPS + 1;
        let payload = (self.written % PAYLOADS as u64) as usize * PAYLOAD_BYTES;
        self.written += 1;
        let ballot = Ballot { round: 1, node: NodeId(1) };
        let accept = WriteOp::Accept {
            group,
            slot: Slot(slot),
            ballot,
            entry: Entry {
                kind: EntryKind::Commands,
                payload: self.payloads.slice(payload..payload + PAYLOAD_BYTES),
            },
        };
        let kept_slots = self.kept_slots.filter(|kept_slots| slot.is_multiple_of(*kept_slots));
        let trim = kept_slots.map(|kept_slots| {
            let state = HardState {
                promised: ballot,
                chosen: Slot(slot - 1),
                membership: Slot::ZERO,
                quarantine: None,
            };
            let upto = Slot(slot - kept_slots);
            [WriteOp::HardState { group, state }, WriteOp::Trim { group, upto }]
        });
        std::iter::once(accept).chain(trim.into_iter().flatten())
    }
}

fn rand_byte() -> impl FnMut() -> u8 {
    let mut state = 0x9e37_79b9_u32;
    move || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    }
}

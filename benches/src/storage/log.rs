//! Drives one store as a node's storage thread does.

use std::{
    mem,
    path::PathBuf,
    time::{Duration, Instant},
};

use paxos::{
    Ballot, ClusterId, Entry, EntryKind, GroupId, HardState, NodeId, Slot, Storage, WriteBatch, WriteOp,
    core::Config, storage::Owner,
};
use tokio::runtime::Runtime;

use crate::{
    directories::Directories,
    harness::{
        FILLER_BYTES, FILLER_ENTRIES, Inspection, Plan, Subject, Until, Workload, inspect, payload, runtime,
        wait_until_idle,
    },
    opener::Opener,
};

const OWNER: Owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
const BALLOT: Ballot = Ballot { round: 1, node: NodeId(1) };

/// The lengths that shape the logs, in slots per group. They depend on the workload but not on the backend.
#[derive(Clone, Copy, Debug)]
struct Lengths {
    /// Retained by a trim: a node's default, but for the whole store.
    kept: u64,
    /// Written between two trims. A node's default would not be reached within a run.
    trim_interval: u64,
    /// Written before a store counts as aged.
    aged: u64,
    /// Written per batch while aging.
    bulk: u64,
}

impl Lengths {
    fn new(Workload { commit_bytes, groups, .. }: Workload, plan: Plan) -> Self {
        let slots = |entries: u64, bytes: u64| (entries / groups).min(bytes / commit_bytes).max(1);
        let Config { keep_entries, keep_bytes, .. } = Config::default();
        Self {
            kept: plan.scale(slots(keep_entries, keep_bytes)),
            trim_interval: plan.scale(slots(1_000 * groups, 32 << 20)),
            aged: plan.scale(slots(50_000, 128 << 20)),
            bulk: plan.scale(slots(1_000, 4 << 20)),
        }
    }
}

/// A store in which each commit appends one entry to every group.
pub(super) struct Log {
    storage: Box<dyn Storage>,
    runtime: Runtime,
    opener: Opener,
    workload: Workload,
    lengths: Lengths,
    /// The filler entries that have yet to be written.
    fillers: u64,
    /// The last slot of every group.
    last: u64,
    /// The value of `last` at the latest trim.
    last_at_trim: u64,
    /// Whether [`Storage::reclaim`] may have work.
    may_reclaim: bool,
    directory: PathBuf,
    directories: Directories,
}

impl Log {
    pub(super) fn new(opener: Opener, workload: Workload, plan: Plan) -> Self {
        let mut directories = Directories::default();
        let directory = directories.create().to_owned();
        let mut storage = opener.open(&directory, OWNER);
        let runtime = runtime();
        runtime.block_on(storage.recover()).expect("an empty store recovers");
        Self {
            storage,
            runtime,
            opener,
            workload,
            lengths: Lengths::new(workload, plan),
            fillers: plan.scale(FILLER_ENTRIES),
            last: 0,
            last_at_trim: 0,
            may_reclaim: false,
            directory,
            directories,
        }
    }

    /// The operations that append `slots` entries to every group, and trim if that is due.
    fn append(&mut self, slots: u64) -> Vec<WriteOp> {
        let Workload { commit_bytes, groups, .. } = self.workload;
        let mut ops = Vec::new();
        for group in 0..groups {
            ops.extend((self.last + 1..=self.last + slots).map(|slot| {
                let payload = payload(slot * groups + group, commit_bytes / groups);
                let entry = Entry { kind: EntryKind::Commands, payload };
                WriteOp::Accept { group: GroupId(group as u32), slot: Slot(slot), ballot: BALLOT, entry }
            }));
        }
        self.last += slots;
        if self.last > self.lengths.kept && self.last - self.last_at_trim >= self.lengths.trim_interval {
            ops.extend(self.trim());
        }
        ops
    }

    fn trim(&mut self) -> Vec<WriteOp> {
        self.last_at_trim = self.last;
        let upto = Slot(self.last.saturating_sub(self.lengths.kept));
        let state = HardState { promised: BALLOT, chosen: Slot(self.last), ..HardState::default() };
        let groups = (0..self.workload.groups as u32).map(GroupId);
        groups
            .flat_map(|group| [WriteOp::HardState { group, state }, WriteOp::Trim { group, upto }])
            .collect()
    }

    /// Writes a durable batch, and returns its latency. A busy node starts a step of reclaiming between two
    /// writes, and the second has to wait for it.
    fn write(&mut self, ops: Vec<WriteOp>) -> Duration {
        let trims = matches!(ops.last(), Some(WriteOp::Trim { .. }));
        let began = Instant::now();
        self.reclaim_step();
        let written = self.storage.write(WriteBatch { sync: true, ops });
        self.runtime.block_on(written).expect("the store is written");
        self.may_reclaim |= trims;
        began.elapsed()
    }

    /// Passes the filler entries through a group of their own, and removes it.
    fn fill(&mut self) {
        let group = GroupId(self.workload.groups as u32);
        let fillers = mem::take(&mut self.fillers);
        for slot in 1..=fillers {
            let entry = Entry { kind: EntryKind::Commands, payload: payload(slot, FILLER_BYTES) };
            let mut ops = vec![WriteOp::Accept { group, slot: Slot(slot), ballot: BALLOT, entry }];
            if slot == fillers {
                ops.push(WriteOp::RemoveGroup { group });
            } else if slot.is_multiple_of(32) {
                let state = HardState { promised: BALLOT, chosen: Slot(slot), ..HardState::default() };
                ops.extend([WriteOp::HardState { group, state }, WriteOp::Trim { group, upto: Slot(slot) }]);
            }
            self.write(ops);
        }
    }

    fn reclaim_step(&mut self) {
        if self.may_reclaim {
            self.may_reclaim =
                self.runtime.block_on(self.storage.reclaim()).expect("the store reclaims space");
        }
    }
}

impl Subject for Log {
    fn age(&mut self) {
        self.fill();
        while self.last < self.lengths.aged {
            let ops = self.append(self.lengths.bulk);
            self.write(ops);
            // Otherwise the large batches would leave a backlog for the rounds.
            while self.may_reclaim {
                self.reclaim_step();
            }
        }
    }

    fn commit(&mut self, until: Until) -> Vec<Duration> {
        let mut latencies = Vec::new();
        while !until.is_reached(latencies.len()) {
            let ops = self.append(1);
            latencies.push(self.write(ops));
        }
        latencies
    }

    fn finish(mut self: Box<Self>) -> Option<Inspection> {
        // Every backend recovers the same number of entries.
        let ops = self.trim();
        self.write(ops);
        wait_until_idle();
        let Self { storage, runtime, opener, directory, directories: _kept, .. } = *self;
        // Without `close`, as in a crash.
        drop((storage, runtime));
        inspect(&directory, || opener.open(&directory, OWNER))
    }
}

#[cfg(test)]
mod tests {
    use paxos_backends::Backend;

    use super::*;

    #[test]
    fn an_aged_log_retains_the_same_entries_in_every_group() {
        let workload = Workload { name: "", commit_bytes: 4 * 300, groups: 4, clients: 1 };
        let mut log = Log::new(Backend::Memory.into(), workload, Plan::Test);
        log.age();
        log.age();
        assert_eq!((log.last, log.last_at_trim, log.lengths.kept), (126, 126, 25));
        assert_eq!(log.commit(Until::Commits(13)).len(), 13);
        for group in (0..4).map(GroupId) {
            let read = log.storage.read(group, Slot(1)..Slot(1_000), usize::MAX);
            let entries = log.runtime.block_on(read).unwrap();
            assert_eq!((entries[0].0, entries.len()), (Slot(112), 25 + 3));
            assert!(entries.iter().all(|(_, accepted)| accepted.entry.payload.len() == 300));
        }
    }
}

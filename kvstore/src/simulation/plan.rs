//! The shape of a run. Each seed enables only some workloads and faults, which makes those more intense and
//! keeps a run short.

use std::time::Duration;

use fastrand::Rng;

/// How long faults are injected. An incident that has begun is completed.
pub(super) const FAULTS_FOR: Duration = Duration::from_secs(10);

/// Faults that pass by themselves. They overlap with incidents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disturbance {
    Partition,
    OneWayCut,
    LossyNetwork,
    SlowDisk,
    WrongClock,
    ResetConnections,
    LeaderTransfer,
}

/// Faults and operations that involve an operator. One happens at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Incident {
    Outage,
    WipedDisks,
    DamagedValues,
    FullDisks,
    Replacement,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    Registers,
    Accounts,
    Jobs,
    Lists,
    Cache,
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) voters: u64,
    pub(super) groups: u16,
    /// The bytes of each node's value cache, by node ID modulo the length; `None` keeps all values in memory.
    pub(super) value_caches: [Option<u64>; 3],
    pub(super) snapshot_entries: u64,
    pub(super) snapshot_tail: u64,
    pub(super) lease_reads: bool,
    /// Whether the cluster has a memory limit, and evicts keys with a TTL.
    pub(super) evicts: bool,
    /// Whether the nodes start at cluster version 1, and are upgraded one by one.
    pub(super) upgrades: bool,
    /// Whether the nodes discover each other, and maintain the membership themselves.
    pub(super) is_automatic: bool,
    /// Whether the run is that of [`sharding`](super::sharding).
    pub(super) is_sharded: bool,
    pub(super) workloads: Vec<Workload>,
    pub(super) disturbances: Vec<Disturbance>,
    pub(super) incidents: Vec<Incident>,
}

impl Plan {
    pub(super) fn new(seed: u64) -> Self {
        use {Disturbance::*, Incident::*, Workload::*};
        let random = &mut Rng::with_seed(seed);
        let incidents = some(random, [Outage, WipedDisks, DamagedValues, FullDisks, Replacement], 1);
        let disturbances =
            [Partition, OneWayCut, LossyNetwork, SlowDisk, WrongClock, ResetConnections, LeaderTransfer];
        let mut workloads = some(random, [Registers, Accounts, Jobs, Lists, Cache], 1);
        let (evicts, damages) = (random.u8(..5) == 0, incidents.contains(&DamagedValues));
        if (evicts || damages) && !workloads.contains(&Cache) {
            workloads.push(Cache);
        }
        // Function libraries cannot be evicted, and would use up the small limit.
        workloads.retain(|workload| !evicts || *workload != Lists);
        let is_tiered = damages || random.bool();
        Self {
            seed,
            voters: if random.u8(..6) == 0 { 5 } else { 3 },
            groups: if random.u8(..3) == 0 { random.u16(2..=3) } else { 1 },
            value_caches: [0, 1, 2].map(|node| {
                let capacity = if random.bool() { 0 } else { 8 << 10 };
                (is_tiered && (node > 0 || random.u8(..4) > 0)).then_some(capacity)
            }),
            snapshot_entries: if random.u8(..4) == 0 { 10_000 } else { random.u64(10..100) },
            snapshot_tail: random.u64(1..30),
            lease_reads: random.u8(..4) == 0,
            evicts,
            upgrades: random.u8(..6) == 0,
            workloads,
            disturbances: some(random, disturbances, 0),
            incidents,
            is_automatic: random.u8(..4) == 0,
            is_sharded: false,
        }
    }

    pub(super) fn sharded(seed: u64) -> Self {
        let mut plan = Self {
            voters: 3,
            groups: 6,
            evicts: false,
            upgrades: false,
            is_sharded: true,
            ..Self::new(seed)
        };
        plan.incidents.retain(|incident| ![Incident::Replacement, Incident::Outage].contains(incident));
        plan.incidents.push(Incident::Outage);
        plan.workloads = vec![Workload::Lists];
        plan
    }

    pub(super) fn value_cache(&self, node: u64) -> Option<u64> {
        self.value_caches[node as usize % self.value_caches.len()]
    }
}

/// From `least` to three of `all`.
fn some<T, const N: usize>(random: &mut Rng, all: [T; N], least: usize) -> Vec<T> {
    let mut all = Vec::from(all);
    random.shuffle(&mut all);
    all.truncate(random.usize(least..=3));
    all
}

//! The shape of a run. Each seed enables only some features, workloads and faults, which makes those more intense and
//! keeps a run short.

use std::time::Duration;

use fastrand::Rng;
use paxos::GroupId;

use super::feature::Feature;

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

/// What happens to the machines while their TTLs are compared with those of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClockEvent {
    /// All nodes stop, and start later.
    Outage,
    /// Most do.
    LostMajority,
    /// Some processes are paused. A sleep that the system counts looks the same.
    Pause,
    /// All are, with their timers and queues.
    PauseOfAll,
    /// Some machines sleep, and their monotonic clocks stand still.
    Suspension,
    /// All wall clocks jump, after late NTP or such a sleep of all machines.
    Correction,
    /// Likewise, and all nodes restart before the step.
    CorrectionAndRestart,
    /// Likewise by a second or two, and longer pauses follow before the step.
    CorrectionAndPauses,
    /// Likewise by so much that the step needs an operator.
    LongSleep,
    /// One node is down, and the clocks of another run fast.
    Slewing,
}

/// Faults and operations that involve an operator. Two may happen at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Incident {
    Outage,
    WipedDisks,
    DamagedValues,
    FullDisks,
    Replacement,
    Upgrade,
    PoisonCommand,
    StoreFault,
    RepeatedRestore,
    Divergence,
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
    pub(super) features: Vec<Feature>,
    pub(super) voters: u64,
    pub(super) groups: u16,
    /// The bytes of each node's value cache, by node ID modulo the length; `None` keeps all values in memory.
    pub(super) value_caches: [Option<u64>; 3],
    pub(super) snapshot_entries: u64,
    pub(super) snapshot_tail: u64,
    /// Whether the cluster has a memory limit, and evicts keys with a TTL.
    pub(super) evicts: bool,
    pub(super) workloads: Vec<Workload>,
    pub(super) disturbances: Vec<Disturbance>,
    /// Those that happen at random. Each feature adds its own.
    pub(super) incidents: Vec<Incident>,
    /// Whether two of them happen at a time.
    pub(super) overlaps: bool,
    /// If there are any, they replace the workloads and the other faults.
    pub(super) clock_events: Vec<ClockEvent>,
}

impl Plan {
    pub(super) fn new(seed: u64) -> Self {
        Self::with(seed, &Feature::choose(&mut Rng::with_seed(!seed)))
    }

    /// The seed chooses everything but the features.
    pub(super) fn with(seed: u64, features: &[Feature]) -> Self {
        use {Disturbance::*, Incident::*, Workload::*};
        let random = &mut Rng::with_seed(seed);
        let [is_service, is_sharded, is_tiered] =
            [Feature::Service, Feature::Sharding, Feature::ValuesOnDisk].map(|it| features.contains(&it));
        let mut incidents = vec![Outage, WipedDisks, FullDisks];
        incidents.extend(is_tiered.then_some(DamagedValues));
        incidents.extend((!is_sharded).then_some(Replacement));
        let disturbances =
            [Partition, OneWayCut, LossyNetwork, SlowDisk, WrongClock, ResetConnections, LeaderTransfer];
        let evicts = !is_service && !is_sharded && random.u8(..5) == 0;
        let mut workloads = some(random, [Registers, Accounts, Jobs, Lists, Cache], 1);
        if (evicts || is_tiered) && !workloads.contains(&Cache) {
            workloads.push(Cache);
        }
        // Function libraries cannot be evicted, and would use up the small limit.
        workloads.retain(|workload| !is_service && (!evicts || *workload != Lists));
        Self {
            seed,
            features: features.into(),
            voters: if !is_sharded && random.u8(..6) == 0 { 5 } else { 3 },
            groups: match random.u8(..3) {
                _ if is_sharded => 6,
                0 if !is_service => random.u16(2..=3),
                _ => 1,
            },
            value_caches: [0, 1, 2].map(|node| {
                let capacity = if random.bool() { 0 } else { 8 << 10 };
                (is_tiered && (node > 0 || random.u8(..4) > 0)).then_some(capacity)
            }),
            snapshot_entries: if random.u8(..4) == 0 { 10_000 } else { random.u64(10..100) },
            snapshot_tail: random.u64(1..30),
            evicts,
            workloads: if is_sharded { vec![Lists] } else { workloads },
            disturbances: some(random, disturbances, 0),
            incidents: some(random, incidents, 1),
            overlaps: random.bool(),
            clock_events: Vec::new(),
        }
    }

    /// One node of the same program, with the same groups.
    pub(super) fn single_node(&self) -> Self {
        let features: Vec<_> = self.has(Feature::Service).then_some(Feature::Service).into_iter().collect();
        Self { voters: 1, groups: self.groups, evicts: false, ..Self::with(self.seed, &features) }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Only the service has a state that the simulation can alter.
    pub(super) fn diverges(&self) -> bool {
        self.has(Feature::Service) && self.has(Feature::Archive)
    }

    pub(super) fn is_witness(&self, node: u64) -> bool {
        self.has(Feature::Witness) && node == self.voters
    }

    pub(super) fn group_ids(&self) -> Vec<GroupId> {
        let first = if self.has(Feature::Service) { paxos_server::GROUP.0 } else { 0 };
        (first..).take(self.groups.into()).map(GroupId).collect()
    }

    pub(super) fn value_cache(&self, node: u64) -> Option<u64> {
        self.value_caches[node as usize % self.value_caches.len()]
    }
}

/// From `least` to three of `all`.
fn some<T>(random: &mut Rng, all: impl Into<Vec<T>>, least: usize) -> Vec<T> {
    let mut all = all.into();
    random.shuffle(&mut all);
    all.truncate(random.usize(least..=3));
    all
}

//! The parameters of a run, which are drawn from its seed.

use core::{fmt::Write, ops::Range, time::Duration};
use std::{string::String, vec::Vec};

use super::{
    Random,
    faults::{Fault, FaultSet, MS, SECOND},
};
use crate::core::{Config, Lease};

/// Overrides for the parameters that a run draws from its seed.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The number of initial members; drawn from the seed if `None`.
    pub nodes: Option<usize>,
    /// The number of groups that share each node's disk; drawn from the seed if `None`.
    pub groups: Option<usize>,
    /// The number of concurrent clients; drawn from the seed if `None`.
    pub clients: Option<usize>,
    /// The number of fault periods; drawn from the seed if `None`.
    pub storms: Option<u32>,
    /// The fault classes that may be drawn.
    pub faults: FaultSet,
    /// Called with one line for every event.
    pub trace: Option<fn(&str)>,
}

impl Default for Options {
    fn default() -> Self {
        Self { nodes: None, groups: None, clients: None, storms: None, faults: FaultSet::ALL, trace: None }
    }
}

impl Options {
    /// These options as command-line flags, each preceded by a space.
    pub fn flags(&self) -> String {
        let mut flags = String::new();
        let numbers = [
            ("nodes", self.nodes),
            ("groups", self.groups),
            ("clients", self.clients),
            ("storms", self.storms.map(|storms| storms as usize)),
        ];
        for (name, number) in numbers {
            if let Some(number) = number {
                let _ = write!(flags, " --{name} {number}");
            }
        }
        if self.faults != FaultSet::ALL {
            let _ = write!(flags, " --faults {}", self.faults);
        }
        flags
    }
}

/// How a run chooses its faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// At random, within the fault tolerance.
    Tolerable,
    /// At random, beyond the fault tolerance. A group may stop permanently, but must not fork.
    SafetyOnly,
    /// By a schedule of the [sweep](super::sweep).
    Sweep,
}

/// The parameters of a run. Times are in microseconds of virtual time.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) mode: Mode,
    pub(super) nodes: usize,
    /// Nodes that are not initial members.
    pub(super) spares: usize,
    /// The initial members that are witnesses.
    pub(super) witnesses: Range<usize>,
    pub(super) groups: usize,
    pub(super) config: Config,
    pub(super) faults: FaultSet,
    pub(super) clients: usize,
    pub(super) reads_permille: u64,
    pub(super) think_mean: u64,
    pub(super) client_timeout: u64,
    pub(super) storms: u32,
    pub(super) storm_mean: u64,
    pub(super) fault_gap_mean: u64,
    pub(super) loss_permille: u64,
    pub(super) duplication_permille: u64,
    pub(super) replay_permille: u64,
    pub(super) delay_mean: u64,
    pub(super) sync_mean: u64,
    pub(super) sync_failure_permille: u64,
    /// The speed of each node's clock, in thousandths of true speed.
    pub(super) clock_rates: Vec<u64>,
    /// The maximum delay of a tick after its deadline.
    pub(super) tick_lateness: u64,
    /// The mean time to write a snapshot.
    pub(super) snapshot_mean: u64,
    /// The mean time to store a received chunk.
    pub(super) store_mean: u64,
    pub(super) install_mean: u64,
    pub(super) snapshot_failure_permille: u64,
    pub(super) chunk_damage_permille: u64,
    /// The number of snapshots that a node keeps per group.
    pub(super) keep_snapshots: usize,
    /// The mean time until a job applies commands or runs queries.
    pub(super) job_mean: u64,
    /// The share of jobs that never finish.
    pub(super) hang_permille: u64,
    pub(super) max_unapplied_bytes: usize,
    pub(super) small_snapshot_bytes: u64,
    pub(super) are_digests_stable: bool,
    /// Whether nodes relay frames around broken links. Without that, partial partitions are harsher.
    pub(super) relays: bool,
}

impl Plan {
    /// Draws every value, even those that the options override, so that overriding a parameter with the value
    /// that it would have had gives the same run.
    pub(super) fn draw(random: &mut Random, options: &Options, mode: Mode) -> Self {
        let drawn = random.pick(&[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 4, 5, 5, 5, 5]);
        let nodes = options.nodes.unwrap_or(drawn).max(1);
        let drawn = random.pick(&[1, 1, 1, 2, 2, 3]);
        let groups = options.groups.unwrap_or(drawn).max(1);
        let absent = random.between(150, 500);
        let mut faults = FaultSet::NONE;
        for fault in Fault::ALL.iter().filter(|fault| **fault != Fault::Alteration) {
            if !random.chance(absent) && options.faults.has(*fault) {
                faults = faults.with(*fault);
            }
        }
        let takes_nodes = faults.has(Fault::Reconfiguration) || faults.has(Fault::LostDisk);
        if faults.has(Fault::Damage) && takes_nodes && mode == Mode::Tolerable {
            // When damage is combined with faults that remove nodes or disks, injections must often be
            // skipped to preserve the last copy of an entry. Two thirds of these runs therefore keep only one
            // of the two kinds.
            faults = match absent % 3 {
                0 => faults.without(Fault::Reconfiguration).without(Fault::LostDisk),
                1 => faults.without(Fault::Damage),
                _ => faults,
            };
        }
        let rate = |random: &mut Random, fault, most: u64| {
            let drawn = random.below(most + 1);
            if faults.has(fault) { drawn } else { 0 }
        };
        let loss_permille = rate(random, Fault::Loss, 300);
        let duplication_permille = rate(random, Fault::Duplication, 300);
        let replay_permille = rate(random, Fault::Replay, 50);
        let drawn = random.between(0, 3) as usize;
        let spares = if faults.has(Fault::Reconfiguration) { drawn } else { 0 };
        let clock_rates = (0..nodes + spares)
            .map(|_| {
                // Most clocks are at the limits that leases allow.
                let drawn = random.between(800, 1_200).clamp(950, 1_050);
                if faults.has(Fault::Drift) { drawn } else { 1_000 }
            })
            .collect();
        let config = Config { snapshots: faults.has(Fault::Snapshots), ..draw_config(random) };
        let clients = random.between(1, 6) as usize;
        let storms = random.between(1, 2) as u32;
        let sync_failure_permille = rate(random, Fault::FailedSync, 5);
        let snapshot_failure_permille = rate(random, Fault::SnapshotFailure, 300);
        let chunk_damage_permille = rate(random, Fault::SnapshotDamage, 200);
        let slow_install = random.pick(&[50 * MS, SECOND, 4 * SECOND, 4 * SECOND]);
        let mut plan = Self {
            mode,
            nodes,
            spares,
            witnesses: 0..0,
            groups,
            config,
            faults,
            clients: options.clients.unwrap_or(clients),
            reads_permille: random.pick(&[100, 300, 500]),
            think_mean: random.between(20, 150) * MS,
            client_timeout: random.between(300, 3_000) * MS,
            storms: options.storms.unwrap_or(storms),
            storm_mean: random.between(1, 4) * SECOND,
            fault_gap_mean: random.between(100, 1_000) * MS,
            loss_permille,
            duplication_permille,
            replay_permille,
            delay_mean: random.between(500, 10 * MS) * random.between(1, 3),
            sync_mean: random.pick(&[100, MS, MS, 5 * MS, 20 * MS]),
            sync_failure_permille,
            clock_rates,
            tick_lateness: random.pick(&[0, 100, 5 * MS]),
            snapshot_mean: random.pick(&[MS, 20 * MS, 300 * MS]),
            store_mean: random.pick(&[MS, MS, 20 * MS, 200 * MS]),
            install_mean: if faults.has(Fault::SlowInstall) { slow_install } else { MS },
            snapshot_failure_permille,
            chunk_damage_permille,
            keep_snapshots: random.pick(&[1, 2]),
            job_mean: random.pick(&[100, 100, 2 * MS, 30 * MS]),
            hang_permille: random.pick(&[0, 0, 0, 5]),
            max_unapplied_bytes: random.pick(&[0, 500, 64 << 20]),
            small_snapshot_bytes: random.pick(&[0, 64 << 20]),
            are_digests_stable: random.chance(700),
            relays: random.chance(400),
        };
        // Drawn last, so that the run is identical with and without this fault until it is injected at the
        // end.
        if random.chance(300) && options.faults.has(Fault::Alteration) {
            plan.faults = plan.faults.with(Fault::Alteration);
        }
        plan
    }

    /// Gives witnesses to a quarter of the runs that can have them.
    pub(super) fn draw_witnesses(&mut self, random: &mut Random) {
        if self.nodes >= 3 && self.config.snapshots && self.config.pin_storages && random.chance(250) {
            self.witnesses = self.nodes - 1 - random.index((self.nodes - 1) / 2)..self.nodes;
        }
    }

    pub(super) fn is_witness(&self, node: usize) -> bool {
        self.witnesses.contains(&node)
    }

    pub(super) const fn heartbeat(&self) -> u64 {
        self.config.heartbeat_interval.as_micros() as u64
    }

    pub(super) const fn election(&self) -> u64 {
        self.config.election_timeout.as_micros() as u64
    }

    /// Scales the byte limits to admit commands of this size. The limits are otherwise small, so that runs
    /// reach them.
    pub(super) fn fit_commands(&mut self, bytes: usize) {
        let config = &mut self.config;
        let factor = (2 * bytes).div_ceil(config.max_command_bytes).max(1);
        config.max_command_bytes *= factor;
        config.max_pending_bytes *= factor;
        config.max_window_bytes *= factor;
        config.max_peer_inflight_bytes *= factor;
    }
}

fn draw_config(random: &mut Random) -> Config {
    let (heartbeat, election) = random.pick(&[(50, 300), (100, 500), (100, 500), (100, 1_000)]);
    let mut config = Config {
        heartbeat_interval: Duration::from_millis(heartbeat),
        election_timeout: Duration::from_millis(election),
        rest_after_heartbeats: random.pick(&[0, 1, 2, 5]),
        max_window_entries: random.pick(&[1, 4, 32, 1_024]),
        max_window_bytes: random.pick(&[4 << 10, 32 << 20]),
        max_batch_commands: random.pick(&[1, 3, 1_024]),
        max_batch_bytes: random.pick(&[256, 1 << 20]),
        max_command_bytes: 2 << 10,
        max_pending_commands: random.pick(&[8, 64, 16_384]),
        max_pending_bytes: random.pick(&[8 << 10, 64 << 20]),
        max_pending_reads: random.pick(&[4, 65_536]),
        max_message_bytes: random.pick(&[256, 4 << 10, 1 << 20]),
        max_peer_inflight_bytes: random.pick(&[2 << 10, 16 << 20]),
        max_cache_bytes: random.pick(&[0, 0, 1 << 10, 16 << 20]),
        max_watermark_delay: Duration::from_millis(random.pick(&[0, 2, 20])),
        max_copy_delay: Duration::from_millis(random.pick(&[0, 2, 20])),
        max_vote_delay: Duration::ZERO,
        balance_leaders: random.chance(300),
        lease: draw_lease(random, election),
        forward: random.chance(800),
        pin_storages: random.chance(800),
        readmit: true,
        promote_learners: random.chance(200),
        snapshots: false,
        snapshot_entries: random.pick(&[0, 5, 5, 20, 1_000]),
        snapshot_bytes: random.pick(&[0, 2 << 10, 1 << 20]),
        keep_entries: random.pick(&[0, 0, 2, 10, 100]),
        keep_bytes: random.pick(&[256, 4 << 10, 1 << 20]),
        max_laggard_entries: random.pick(&[0, 0, 10, 1_000]),
        snapshot_chunk_bytes: random.pick(&[64, 64, 200, 1 << 20]),
    };
    config.max_vote_delay = config.max_copy_delay / 4;
    config
}

/// Half of the runs use leases, with a drift bound that covers the simulated clocks.
fn draw_lease(random: &mut Random, election: u64) -> Option<Lease> {
    let percent = random.pick(&[60, 80, 100, 100]);
    random
        .chance(500)
        .then(|| Lease { duration: Duration::from_millis(election * percent / 100), max_drift_permille: 50 })
}

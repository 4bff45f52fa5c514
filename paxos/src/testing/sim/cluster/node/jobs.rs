//! Runs a host's jobs: late, in any order, with faults, or never.

use core::cell::Cell;
use std::{format, sync::Arc, vec::Vec};

use super::{event_loop::Context, probe::Probe};
use crate::{
    core::Status,
    host::{Done, Job, JobKind},
    snapshot::SnapshotStore,
    testing::sim::{
        cluster::world::{Exposure, World},
        coverage::{Event, MachineEvent},
        faults::{Fault, MS, SECOND},
        files::Mishap,
        oracle::{Check, Violation, ensure},
        timers::{NEVER, Timers},
    },
};

enum Step {
    Run(Job),
    /// The job has run, but the host does not know yet.
    Report(JobKind, Vec<Done>),
}

pub(super) struct Jobs {
    steps: Timers<Step>,
    probe: Arc<Probe>,
    has_hung: bool,
}

impl Jobs {
    pub(super) fn new(probe: Arc<Probe>) -> Self {
        Self { steps: Timers::default(), probe, has_hung: false }
    }

    pub(super) const fn due(&self) -> u64 {
        self.steps.due()
    }

    /// Whether a job will never finish.
    pub(super) const fn has_hung(&self) -> bool {
        self.has_hung
    }

    pub(super) fn spawn(&mut self, cx: &mut Context<'_, '_>, status: &Status, job: Job) -> Check {
        self.check_spawn(cx, job.kind)?;
        let world = &mut *cx.world;
        let node = cx.hardware.index();
        world.coverage.paths.record(&job.kind);
        let mut duration = mean_duration(world, job.kind);
        match job.kind {
            JobKind::SaveCheckpoint(_) => world.expose(Exposure::Checkpoint { node, duration }),
            JobKind::Restore(_) => world.expose(Exposure::Restore { node, duration }),
            // The snapshot's restore must wait for these.
            JobKind::ParallelReads | JobKind::ComputeDigest
                if status.fetch.is_some() && world.has(Fault::SlowInstall) =>
            {
                duration = duration.max(50 * MS);
            }
            JobKind::SerialReads | JobKind::ParallelReads
                if cx.group.oracle.conformance.has_lease(cx.hardware.id) && world.goes_wrong(50) =>
            {
                duration = 2 * world.plan.election();
                world.expose(Exposure::LeaseRead { node });
            }
            _ => {}
        }
        let hangs = world.has(Fault::SlowDisk) && world.goes_wrong(world.plan.hang_permille);
        self.has_hung |= hangs;
        if hangs {
            world.coverage.record_machine(MachineEvent::JobHung);
        }
        let at = if hangs {
            NEVER
        } else {
            world.now + (50 + world.random.exponential(duration)).min(5 * SECOND / 2)
        };
        cx.trace(|| format!("  job {:?}{}", job.kind, if hangs { " hangs" } else { "" }));
        self.steps.push(at, Step::Run(job));
        Ok(())
    }

    fn check_spawn(&self, cx: &Context<'_, '_>, kind: JobKind) -> Check {
        let id = cx.hardware.id;
        match kind {
            JobKind::SaveSnapshot(upto) if !cx.hardware.is_witness() => {
                let frozen_at = self.probe.frozen_at();
                ensure!(
                    frozen_at == upto,
                    "host",
                    "{id} saves the state at slot {frozen_at} as that of {upto}"
                );
            }
            JobKind::Restore(upto) => {
                let reads_state =
                    |kind: &JobKind| matches!(kind, JobKind::ParallelReads | JobKind::ComputeDigest);
                let reader = self.steps.iter().map(Step::kind).find(reads_state);
                ensure!(
                    reader.is_none(),
                    "host",
                    "{id} restores slot {upto} while {reader:?} reads the state"
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Runs the next job, or returns the results of one that has run.
    pub(super) fn step(&mut self, cx: &mut Context<'_, '_>) -> Result<Vec<Done>, Violation> {
        let job = match self.steps.pop() {
            Some(Step::Run(job)) if job.kind.uses_store() && cx.hardware.is_disk_hung() => {
                self.steps.push(cx.world.now + 100 * MS, Step::Run(job));
                return Ok(Vec::new());
            }
            Some(Step::Run(job)) => job,
            Some(Step::Report(_, results)) => return Ok(results),
            None => return Ok(Vec::new()),
        };
        let kind = job.kind;
        let mishap = draw_mishap(cx.world, job.kind);
        cx.trace(|| format!("runs {kind:?}, mishap {mishap:?}"));
        let (results, ended) = run(cx, job, mishap)?;
        let delay =
            if cx.world.goes_wrong(200) { cx.world.random.exponential(cx.world.plan.job_mean) } else { 0 };
        if ended + delay == cx.world.now {
            return Ok(results);
        }
        self.steps.push(ended + delay, Step::Report(kind, results));
        Ok(Vec::new())
    }

    /// Executes a part of each checkpoint or restore in progress, as a crash would.
    pub(super) fn interrupt(self, cx: &mut Context<'_, '_>) -> Check {
        for step in self.steps.into_events() {
            let Step::Run(job) = step else { continue };
            let world = &mut *cx.world;
            let is_on_disk = cx.hardware.has_databases();
            let mishap = match job.kind {
                JobKind::SaveCheckpoint(_) => {
                    world.coverage.record_machine(MachineEvent::CrashedInCheckpoint);
                    if world.random.chance(500) {
                        continue;
                    }
                    // The database is synced, but the checkpoint is not stored.
                    Some(Mishap::Unwritten)
                }
                JobKind::Restore(_) if is_on_disk => {
                    world.coverage.record_machine(MachineEvent::CrashedInRestore);
                    // Half of the time the restore completes, and the crash precedes `set_provenance`.
                    self.probe.crash_in_restore(world.random.index(2_000));
                    None
                }
                _ => continue,
            };
            run(cx, job, mishap)?;
        }
        match self.probe.take_failure() {
            Some(failure) if failure.violation.oracle == "panic" => Err(failure.violation),
            _ => Ok(()),
        }
    }

    /// Runs the jobs of a host that has been dropped, which has cancelled them.
    pub(super) fn finish(self, cx: &mut Context<'_, '_>) {
        for step in self.steps.into_events() {
            if let Step::Run(job) = step {
                let _cancelled = run(cx, job, None);
            }
        }
    }
}

impl Step {
    const fn kind(&self) -> JobKind {
        match self {
            Self::Run(job) => job.kind,
            Self::Report(kind, _) => *kind,
        }
    }
}

/// The mean time until a job runs.
fn mean_duration(world: &mut World<'_>, kind: JobKind) -> u64 {
    let plan = &world.plan;
    let mean = match kind {
        JobKind::SaveSnapshot(_) | JobKind::SaveCheckpoint(_) | JobKind::ComputeDigest => plan.snapshot_mean,
        JobKind::Restore(_) if plan.install_mean >= SECOND && world.random.chance(600) => {
            10 * plan.install_mean
        }
        JobKind::Restore(_) => plan.install_mean,
        JobKind::StoreChunk | JobKind::RemoveSnapshots => plan.store_mean,
        JobKind::LoadChunk => MS,
        _ => plan.job_mean,
    };
    if world.is_calm {
        mean.min(if kind.uses_store() { 20 * MS } else { MS })
    } else if world.has(Fault::SlowDisk) && world.random.chance(20) {
        mean.max(world.plan.election())
    } else {
        mean
    }
}

fn draw_mishap(world: &mut World<'_>, kind: JobKind) -> Option<Mishap> {
    let failures = world.plan.snapshot_failure_permille;
    let flips = world.plan.chunk_damage_permille;
    let permille = match kind {
        JobKind::LoadChunk => {
            return world.goes_wrong(flips).then(|| Mishap::Flipped(world.random.index(1 << 20)));
        }
        JobKind::SaveSnapshot(_) | JobKind::SaveCheckpoint(_) | JobKind::RemoveSnapshots => failures,
        JobKind::StoreChunk => failures / 10,
        _ => return None,
    };
    if !world.goes_wrong(permille) {
        return None;
    }
    world.coverage.record(Event::SnapshotFailed);
    Some(if world.random.chance(50) { Mishap::Poisoned } else { Mishap::Unwritten })
}

/// Returns a job's results, and the time at which it ends.
fn run(cx: &mut Context<'_, '_>, job: Job, mishap: Option<Mishap>) -> Result<(Vec<Done>, u64), Violation> {
    // A job that sees its clock advance may use up its time slice.
    let tick = if cx.world.has(Fault::Pause) && cx.world.goes_wrong(100) { 6 * MS } else { 0 };
    let time = Cell::new(cx.world.now);
    let clock = cx.hardware.clock;
    let kind = job.kind;
    let store = cx.open_store(mishap);
    let mut results = Vec::new();
    job.run(
        store.as_ref().map(|store| store as &dyn SnapshotStore),
        &|| clock.read(time.replace(time.get() + tick)),
        &mut |done| results.push(done),
    );
    if let Some(store) = store {
        cx.world.coverage.record_if(store.damaged.get().is_some(), Event::SnapshotDamaged);
        store.failure.into_inner().map_or(Ok(()), Err)?;
    }
    match (kind, mishap) {
        (JobKind::SaveCheckpoint(_), None) => cx.world.coverage.record_machine(MachineEvent::CheckpointTaken),
        (JobKind::RemoveSnapshots, None) => cx.world.coverage.record_machine(MachineEvent::SnapshotRemoved),
        _ => {}
    }
    Ok((results, time.get()))
}

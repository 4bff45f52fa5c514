//! The course of a run: storms, each followed by a calm period, then the faults that need a healthy cluster.

mod alteration;
mod bounded_reads;
mod calm;
mod cut_link;
mod divergence;
pub(super) mod liveness;
mod own_files;
mod placement;
pub(super) mod poison;
mod recovery;
mod removal;
mod restored_image;
mod second_bootstrap;
mod witness;
mod workload;

use std::{
    format,
    panic::{AssertUnwindSafe, catch_unwind},
    string::String,
};

use super::{
    erased,
    explain::explain,
    faults::{Fault, SECOND},
    machine::Workload,
    oracle::{Check, Violation, is_silenced},
    plan::{Mode, Options},
    report::{Failure, Report},
    simulation::Simulation,
};

/// Whether a failure report includes an explanation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Explain {
    Nothing,
    /// If the state machine is at fault, search for a minimal sequence of commands. This takes a while.
    Commands,
}

/// Runs one seed. A panic in the code under test is reported as a failure.
pub fn run<W: Workload>(seed: u64, options: &Options, workload: &W) -> Report {
    run_in(Mode::Tolerable, seed, options, workload)
}

pub(super) fn run_in<W: Workload>(mode: Mode, seed: u64, options: &Options, workload: &W) -> Report {
    run_and(mode, seed, options, workload, Explain::Commands)
}

/// Like [`run`], without the search for an explanation.
pub(super) fn run_unexplained<W: Workload>(seed: u64, options: &Options, workload: &W) -> Report {
    run_and(Mode::Tolerable, seed, options, workload, Explain::Nothing)
}

fn run_and(
    mode: Mode,
    seed: u64,
    options: &Options,
    workload: &dyn erased::AnyWorkload,
    explain: Explain,
) -> Report {
    let attempt = catch_unwind(AssertUnwindSafe(|| {
        let mut sim = Simulation::new(seed, options, mode, workload);
        let violation = run_phases(&mut sim)
            .and_then(|()| if mode == Mode::SafetyOnly { Ok(()) } else { workload::has_succeeded(&sim) })
            .err();
        let violation =
            violation.map(|found| if explain == Explain::Commands { explained(&sim, found) } else { found });
        report(sim, seed, violation)
    }));
    attempt.unwrap_or_else(|panic| {
        let failure = Failure { seed, violation: Violation::of_panic(&*panic), at: None };
        Report { failure: Some(failure), ..Report::default() }
    })
}

fn run_phases(sim: &mut Simulation<'_>) -> Check {
    sim.cluster.world.trace(|| format!("{:?}", sim.cluster.world.plan));
    for node in 0..sim.cluster.nodes.len() {
        sim.cluster.start(node)?;
    }
    workload::set_up(sim)?;
    if sim.cluster.world.plan.mode == Mode::SafetyOnly {
        return beyond_tolerance(sim);
    }
    let has_witness = !sim.cluster.world.plan.witnesses.is_empty();
    if has_witness {
        witness::fail_in_turn(sim)?;
    } else {
        placement::challenge(sim)?;
        poison::fail_on_replay(sim)?;
    }
    for _ in 0..sim.cluster.world.plan.storms {
        storm(sim)?;
        calm::calm(sim)?;
    }
    cut_link::serve_through_relay(sim)?;
    if has_witness {
        // These runs omit the long phases below, which leaves time for this one.
        calm::converge(sim)?;
        bounded_reads::read_during_catch_up(sim)?;
        return own_files::lose_or_move(sim);
    }
    permanent_faults(sim)?;
    finale(sim)?;
    calm::converge(sim)?;
    if sim.cluster.world.has(Fault::Alteration) {
        restored_image::restore(sim)
    } else {
        own_files::lose_or_move(sim)
    }
}

fn storm(sim: &mut Simulation<'_>) -> Check {
    let world = &mut sim.cluster.world;
    world.trace(|| String::from("-- storm"));
    let loses_disks =
        world.plan.mode == Mode::Tolerable && world.has(Fault::LostDisk) && world.random.chance(400);
    sim.operator.reconfigures = world.has(Fault::Reconfiguration) && !loses_disks;
    sim.clients.start(world);
    sim.operator.schedule_chore(world);
    sim.nemesis.begin_storm(world);
    let duration = SECOND / 2 + world.random.exponential(world.plan.storm_mean).min(10 * SECOND);
    sim.run_for(duration)
}

/// Storms that may destroy any number of records, replicas and disks. Only the safety oracles apply.
fn beyond_tolerance(sim: &mut Simulation<'_>) -> Check {
    for _ in 0..2 * sim.cluster.world.plan.storms {
        // Whatever is left of the group may continue, so that the next storm has something to destroy.
        sim.nemesis.end_storm(&mut sim.cluster)?;
        sim.run_for_elections(3)?;
        if sim.cluster.world.has(Fault::Reconfiguration) && sim.cluster.world.random.chance(300) {
            removal::forget_any(sim)?;
        }
        storm(sim)?;
        let sender = liveness::run_past_any_message(sim)?;
        let fault = sim.cluster.world.random.pick(&[Fault::Crash, Fault::Isolation, Fault::SlowDisk]);
        if sim.cluster.world.has(fault) {
            liveness::fail(&mut sim.cluster, sender, fault)?;
        }
        sim.run_for_elections(3)?;
    }
    Ok(())
}

fn permanent_faults(sim: &mut Simulation<'_>) -> Check {
    match sim.cluster.world.random.below(6) {
        0 | 3 => storm(sim).and_then(|()| liveness::after_message(sim))?,
        1 if sim.cluster.world.has(Fault::Absence) => liveness::during_catch_up(sim)?,
        2 => liveness::during_change(sim)?,
        _ => return Ok(()),
    }
    calm::calm(sim)
}

/// A command is skipped, and the decision must outlast what happens to the replicas next.
fn skip(sim: &mut Simulation<'_>) -> Check {
    let group = sim.cluster.any_group();
    poison::poison(sim, group)?;
    if sim.cluster.world.has(Fault::Reconfiguration) {
        for _ in 0..sim.cluster.world.random.below(5) {
            removal::remove_and_rejoin(sim, group)?;
            poison::decision_is_known(&sim.cluster, group)?;
        }
    }
    storm(sim)?;
    calm::calm(sim)?;
    poison::decision_is_known(&sim.cluster, group)
}

/// Injects at most one of the faults that need a healthy cluster.
fn finale(sim: &mut Simulation<'_>) -> Check {
    let world = &mut sim.cluster.world;
    if world.has(Fault::LostDisk) && world.random.chance(250) {
        let is_majority = world.random.chance(500);
        return if is_majority {
            second_bootstrap::start_majority_empty(sim)
        } else {
            second_bootstrap::bootstrap_again(sim)
        };
    }
    if !world.has(Fault::Alteration) {
        let removes = world.has(Fault::Reconfiguration) && world.random.chance(300);
        let group = sim.cluster.any_group();
        return if removes { removal::remove_and_rejoin(sim, group) } else { Ok(()) };
    }
    match world.random.below(10) {
        0 => divergence::diverge(sim),
        // Only a snapshot store keeps the record of a failure across a restart.
        1..=3 if world.plan.config.snapshots => skip(sim),
        _ => alteration::tamper(sim),
    }
}

/// If the state machine is at fault, adds an explanation derived from the log alone.
fn explained(sim: &Simulation<'_>, mut violation: Violation) -> Violation {
    let log = sim.cluster.groups.iter().find_map(|group| Some(group.history.log(group.results.disputed()?)));
    if let Some(explanation) = log.and_then(|log| explain(sim.cluster.world.workload, log)) {
        violation.detail.push('\n');
        violation.detail.push_str(&explanation);
    }
    violation
}

fn report(Simulation { cluster, .. }: Simulation<'_>, seed: u64, violation: Option<Violation>) -> Report {
    let violation = violation.filter(|it| it.oracle == "specification" || !is_silenced());
    let mut world = cluster.world;
    for group in &cluster.groups {
        world.coverage.steps.add(group.oracle.conformance.steps());
    }
    Report {
        hash: world.fingerprint(),
        failure: violation.map(|violation| Failure { seed, violation, at: Some(world.now) }),
        nodes: world.plan.nodes,
        groups: world.plan.groups,
        messages: cluster.messages,
        chosen: cluster.groups.iter().map(|group| group.oracle.chosen().0).sum(),
        answered: cluster.groups.iter().map(|group| group.history.answered()).sum(),
        virtual_micros: world.now,
        coverage: world.coverage,
    }
}

//! The failures that witnesses tolerate: the nodes with data fail in turn, so that the witnesses alone connect
//! the old leader's log with the new one's.

use std::format;

use super::calm;
use crate::testing::sim::{
    coverage::MachineEvent,
    faults::MS,
    history::Request,
    oracle::{Check, Violation, ensure},
    simulation::Simulation,
};

const GROUP: usize = 0;

/// The snapshot intervals that a witness promises to retain.
const RETAINED: u64 = 4;

pub(super) fn fail_in_turn(sim: &mut Simulation<'_>) -> Check {
    sim.cluster.world.is_calm = true;
    sim.run_for_elections(8)?;
    write(sim, 12)?;
    calm::align(sim)?;
    let data = sim.cluster.data_members(GROUP);
    let cluster = &mut sim.cluster;
    let tolerated = (cluster.world.plan.nodes - 1) / 2;
    let first = data[..tolerated].to_vec();
    let witness = data.len();
    let second = data[data.len() - tolerated..].to_vec();
    cluster.world.trace(|| format!("-- {first:?} fail, and then {second:?} (counted from 0)"));
    first.iter().try_for_each(|node| cluster.crash(*node))?;
    let count = cluster.world.random.pick(&[3, 15, 40]);
    write(sim, count)?;
    sim.run_for_elections(6)?;
    check_retention(sim, witness, first[0])?;

    let cluster = &mut sim.cluster;
    second.iter().try_for_each(|node| cluster.crash(*node))?;
    let up = || data.iter().copied().filter(|node| !second.contains(node));
    up().try_for_each(|node| cluster.start(node))?;
    let reached = up().filter_map(|node| cluster.nodes[node].status(GROUP)).map(|status| status.chosen).max();
    let trimmed = (witness..cluster.world.plan.nodes)
        .filter_map(|node| cluster.nodes[node].status(GROUP))
        .map(|status| status.trimmed)
        .min();
    if trimmed <= reached {
        write(sim, 1)?;
        calm::probe_group(sim, GROUP)?;
        sim.cluster.world.coverage.record_machine(MachineEvent::WitnessBridged);
    } else {
        // The group must wait for a node that has the missing entries. The safety oracles check that it does.
        sim.run_for_elections(8)?;
        sim.cluster.world.coverage.record_machine(MachineEvent::WitnessOutrun);
    }
    data.iter().try_for_each(|node| sim.cluster.start(*node))?;
    write(sim, 1)?;
    calm::align(sim)
}

/// Proposes commands at the leader, one at a time.
fn write(sim: &mut Simulation<'_>, count: u64) -> Check {
    for _ in 0..count {
        sim.run_until(|cluster| cluster.leader(GROUP).is_some())?;
        let leader = sim
            .cluster
            .leader(GROUP)
            .ok_or_else(|| Violation::new("L1", "a quorum that has all entries elects no leader"))?;
        let command = calm::admissible_command(&mut sim.cluster)?;
        sim.cluster.request(leader, GROUP, Request::Write(command));
        sim.run_for(30 * MS)?;
    }
    Ok(())
}

/// The witness's log is bounded, and within that bound it has what the `absent` node lacks.
fn check_retention(sim: &Simulation<'_>, witness: usize, absent: usize) -> Check {
    let cluster = &sim.cluster;
    let config = &sim.cluster.world.plan.config;
    let Some(status) = cluster.nodes[witness].status(GROUP) else { return Ok(()) };
    let needed = cluster.nodes[absent].durable(GROUP).hard.chosen;
    let oracle = &cluster.groups[GROUP].oracle;
    let mut intervals = 0;
    let mut entries = 0;
    let mut bytes = 0;
    for entry in
        (status.snapshot.0 + 1..=status.applied.0).filter_map(|slot| oracle.decided(crate::Slot(slot)))
    {
        entries += 1;
        bytes += entry.size() as u64;
        if entries == config.snapshot_entries || (1..=bytes).contains(&config.snapshot_bytes) {
            intervals += 1;
            entries = 0;
            bytes = 0;
        }
    }
    ensure!(intervals <= RETAINED, "witness", "{} retains {intervals} snapshot intervals", witness + 1);
    let has_skipped =
        cluster.nodes[witness].instance(GROUP).is_some_and(|instance| instance.restored_at() > needed);
    ensure!(
        status.trimmed <= needed || intervals == RETAINED || has_skipped,
        "witness",
        "{} retains only {intervals} snapshot intervals, after slot {}; {} has stored {needed}",
        witness + 1,
        status.trimmed,
        absent + 1
    );
    Ok(())
}

//! Prepares the workload's state before a run, and checks afterwards that its commands have done something.

use std::{format, vec::Vec};

use bytes::Bytes;

use crate::testing::sim::{
    history::{Outcome, Request},
    machine::PayloadKind,
    oracle::{Check, Violation},
    simulation::Simulation,
};

/// Enough to outlast the first election at every node.
const ATTEMPTS: usize = 50;

pub(super) fn set_up(sim: &mut Simulation<'_>) -> Check {
    for command in sim.cluster.world.workload.setup() {
        for group in 0..sim.cluster.groups.len() {
            apply(sim, group, &command)?;
        }
    }
    Ok(())
}

fn apply(sim: &mut Simulation<'_>, group: usize, command: &Bytes) -> Check {
    for node in sim.cluster.data_members(group).into_iter().cycle().take(ATTEMPTS) {
        let Some(token) = sim.cluster.request(node, group, Request::Write(command.clone())) else { continue };
        sim.run_until(|cluster| cluster.outcome(token).is_some())?;
        if sim.cluster.outcome(token) == Some(Outcome::Answered) {
            return Ok(());
        }
        sim.run_for_elections(1)?;
    }
    Err(Violation::new("workload", format!("group {group} does not apply a command of the setup")))
}

pub(super) fn has_succeeded(sim: &Simulation<'_>) -> Check {
    let results: Vec<_> = sim.cluster.groups.iter().map(|group| &group.results).collect();
    let failure = results.iter().find_map(|it| it.failure());
    let Some((command, reply)) = failure.filter(|_| !results.iter().any(|it| it.has_success())) else {
        return Ok(());
    };
    let workload = sim.cluster.world.workload;
    let command = workload.show(PayloadKind::Command, command);
    let reply = workload.show(PayloadKind::Reply, reply);
    let detail = format!(
        "every command has failed, so the run has tested nothing; if the service needs migrations, return them from \
         `Workload::setup`\n    the first command: {command}\n    its reply:         {reply}"
    );
    Err(Violation::new("workload", detail))
}

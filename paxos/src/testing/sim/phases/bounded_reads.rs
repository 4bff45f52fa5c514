//! A follower that gets read indexes long before it can apply them must not count its state as fresh.

use std::format;

use super::calm;
use crate::testing::sim::{faults::MS, history::Request, oracle::Check, simulation::Simulation};

/// Lets a follower of a healthy cluster fall behind by more than the bound, and reads there while it catches up.
pub(super) fn read_during_catch_up(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let group = cluster.any_group();
    let bound = cluster.world.plan.election() / 2;
    let Some(leader) = cluster.leader(group) else { return Ok(()) };
    let Some(follower) = cluster.data_members(group).into_iter().find(|node| *node != leader) else {
        return Ok(());
    };
    cluster.world.trace(|| format!("-- n{} is cut off, and then serves bounded reads", follower + 1));
    cluster.network.isolate(follower);
    for _ in 0..20 {
        sim.cluster.propose(leader, group);
        sim.run_for(10 * MS)?;
    }
    sim.run_for(bound)?;
    sim.cluster.network.heal_all();
    for _ in 0..50 {
        sim.cluster.request(follower, group, Request::BoundedRead(bound));
        sim.run_for(bound / 25)?;
    }
    calm::align(sim)
}

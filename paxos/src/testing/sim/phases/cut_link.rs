//! L3: a member that has lost its link to the leader serves its clients through a relay.

use std::format;

use super::calm;
use crate::testing::sim::{
    cluster::Node,
    faults::{Fault, MS},
    oracle::{Check, ensure},
    simulation::Simulation,
};

/// The election timeouts within which a member must follow its leader again: three to give up on the link, and
/// two for the probes and a heartbeat, which may be only half as frequent.
const ELECTIONS_TO_RECOVER: u64 = 6;

/// Cuts one link of a healthy cluster, in one or both directions, and restores it.
pub(super) fn serve_through_relay(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let group = cluster.any_group();
    let members = cluster.members(group);
    let plan = &cluster.world.plan;
    let applies = plan.relays && plan.config.forward && cluster.world.has(Fault::Cut);
    // The leader must keep a quorum of direct links.
    let Some(leader) =
        cluster.leader(group).filter(|_| applies && cluster.membership(group).voters().count() >= 3)
    else {
        return Ok(());
    };
    let member = cluster.world.random.pick(&members);
    if member == leader {
        return Ok(());
    }
    let out = (leader, member);
    let back = (member, leader);
    let directions = [&[out, back][..], &[out], &[back]];
    let cuts = cluster.world.random.pick(&directions);
    cluster.world.trace(|| format!("-- the link between n{} and n{} breaks", leader + 1, member + 1));
    cuts.iter().for_each(|(from, to)| cluster.network.cut(*from, *to));
    sim.run_for_elections(ELECTIONS_TO_RECOVER)?;
    let began = sim.cluster.world.now;
    calm::probe_group(sim, group)?;
    let took = sim.cluster.world.now - began;
    let bound = 2 * sim.cluster.world.plan.election() + 100 * MS;
    ensure!(took <= bound, "L3", "with one link cut, requests take {} ms", took / MS);

    sim.cluster.network.heal_all();
    sim.run_for_elections(2)?;
    let relaying = sim.cluster.nodes.iter().find(|node| node.uses_a_relay());
    ensure!(relaying.is_none(), "L3", "{:?} uses a relay although all links work", relaying.map(Node::id));
    calm::align(sim)
}

//! The next change to the home group's own membership, as a pure function.

use std::{string::String, vec, vec::Vec};

use super::{
    map::Map,
    planner::Healths,
    voters::{self, Health, Observed, Plan, Policy},
};
use crate::types::{Change, Membership, Role};

/// The home group should outlast the failures that stop a group of three.
const VOTERS: usize = 5;

/// Removes a node that has been drained, or else maintains the voters. A dead node stays a learner, so that it can
/// return.
pub(super) fn next_change(map: &Map, home: &Membership, healths: &Healths) -> Option<Vec<Change>> {
    if map.policy.paused {
        return None;
    }
    let observed = home.members.iter().map(|member| {
        Some(Observed {
            id: member.node,
            is_voter: member.role == Role::Voter,
            is_witness: member.is_witness(),
            priority: member.priority,
            zone: map.zone(member.node),
            health: *healths.get(&member.node)?,
        })
    });
    let mut members: Vec<_> = observed.collect::<Option<_>>()?;
    let is_drained = |it: &&Observed<'_>| {
        let has_released = || map.groups.values().all(|entry| !entry.unreleased.contains(&it.id));
        map.is_draining(it.id) && !map.needs(it.id) && (it.health.is_down() || has_released())
    };
    let is_spare = |it: &&Observed<'_>| {
        !it.is_voter && !it.is_witness && it.health == Health::Stable && !map.is_draining(it.id)
    };
    // A node that is down goes first, so that the remaining voters keep their quorum.
    if let Some(drained) = members.iter().filter(is_drained).max_by_key(|it| it.health.is_down()) {
        return Some(vec![match members.iter().find(is_spare).filter(|_| drained.is_voter) {
            Some(spare) => Change::Replace { node: drained.id, by: spare.id, address: String::new() },
            None => Change::Remove { node: drained.id },
        }]);
    }
    let replace_after = map.policy.replace_after;
    members.retain(|it| it.is_voter || !(it.health.is_dead(replace_after) || map.is_draining(it.id)));
    match voters::plan(Policy { voters: VOTERS, replace_after }, &members) {
        Plan::Take(step, _) => Some(step.changes()),
        Plan::Steady | Plan::Wait(_) => None,
    }
}

//! Automatic membership as a pure function: from the members and their health to the next change.
//!
//! It maintains the voters of the home group, and those of `paxos-server`'s groups. Not a stable interface.

#![allow(missing_docs)]

use std::{cmp::Reverse, fmt, format, string::String, time::Duration, vec, vec::Vec};

pub use super::health::Observer;
use crate::types::{Change, Membership, NodeId, Role};

#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// The target number of voters, which is odd.
    pub voters: usize,
    pub replace_after: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Has been up and in sync for some time.
    Stable,
    /// Is catching up, or came up only recently.
    Settling,
    Down(Duration),
    /// Is neither replaced nor given a new role.
    Maintenance {
        is_down: bool,
    },
}

impl Health {
    pub(super) const fn is_down(self) -> bool {
        matches!(self, Self::Down(_) | Self::Maintenance { is_down: true })
    }

    pub(super) fn is_dead(self, replace_after: Duration) -> bool {
        matches!(self, Self::Down(time) if time >= replace_after)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Observed<'a> {
    pub id: NodeId,
    pub is_voter: bool,
    pub is_witness: bool,
    pub priority: u8,
    pub zone: &'a str,
    pub health: Health,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Promote(NodeId),
    Demote(NodeId),
    /// Atomic, so that the number of voters stays odd.
    Swap {
        voter: NodeId,
        learner: NodeId,
    },
    /// Removes a learner. A voter is demoted first.
    Remove(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    Steady,
    Wait(String),
    /// A step, and its reason.
    Take(Step, &'static str),
}

/// The reason to suspend all changes, if a third of the nodes are down. That suggests a partition or an outage
/// rather than dead machines. Dead learners do not count, or they could never be removed.
pub fn outage(policy: Policy, members: &[Observed<'_>]) -> Option<String> {
    let counted = || members.iter().filter(|it| it.is_voter || !it.health.is_dead(policy.replace_after));
    let down = counted().filter(|it| it.health.is_down()).count();
    let all = counted().count();
    (3 * down >= all).then(|| format!("a third or more of the nodes are down ({down} of {all})"))
}

/// Repairs first, then adjusts the number of voters, then spreads them over the zones.
pub fn plan(policy: Policy, members: &[Observed<'_>]) -> Plan {
    if let Some(why) = outage(policy, members) {
        return Plan::Wait(why);
    }
    let (voters, learners): (Vec<&Observed<'_>>, Vec<_>) = members.iter().partition(|it| it.is_voter);
    let is_dead = |it: &Observed<'_>| it.health.is_dead(policy.replace_after);
    let is_stable = |it: &Observed<'_>| it.health == Health::Stable;
    let voters_in = |zone: &str| voters.iter().filter(|it| it.zone == zone && !is_dead(it)).count();
    let spares = || learners.iter().filter(|it| is_stable(it));
    // A witness is the last to get a vote and the first to lose it, and never takes the place of a copy of the data.
    let rank = |it: &&&Observed<'_>| (it.is_witness, voters_in(it.zone), Reverse(it.priority), it.id);
    let best = spares().min_by_key(rank);
    let worst = voters.iter().max_by_key(rank);
    let successor = |voter: &Observed<'_>| {
        spares()
            .filter(|it| voter.is_witness || !it.is_witness)
            .min_by_key(|it| (voters_in(it.zone), rank(it)))
    };

    if let Some(dead) = voters.iter().find(|it| is_dead(it)) {
        let has_majority = voters.iter().filter(|it| is_stable(it)).count() > voters.len() / 2;
        return match successor(dead) {
            Some(spare) if has_majority => {
                Plan::Take(Step::Swap { voter: dead.id, learner: spare.id }, "the voter is dead")
            }
            Some(_) => Plan::Wait("no majority of the voters is stable".into()),
            None => {
                Plan::Wait(format!("node {} is dead, and no learner can replace it: add a node", dead.id))
            }
        };
    }
    if let Some(unstable) = voters.iter().find(|it| !is_stable(it)) {
        return wait_for(policy, unstable);
    }
    let with_data = voters.iter().chain(spares()).filter(|it| !it.is_witness).count();
    let available = policy.voters.min(voters.len() + spares().count()).min(2 * with_data);
    let target = available.saturating_sub(1) | 1;
    // Two voters keep two copies of every write, so they are not reduced just to be odd.
    let has_useless_voter =
        voters.len() > target.max(3) && learners.iter().all(|it| it.health != Health::Settling);
    match (best, worst, learners.iter().find(|it| is_dead(it)), learners.iter().find(|it| !is_stable(it))) {
        (Some(best), ..) if voters.len() < target => {
            Plan::Take(Step::Promote(best.id), "there are too few voters")
        }
        (_, Some(worst), ..) if voters.len() > policy.voters => {
            Plan::Take(Step::Demote(worst.id), "there are too many voters")
        }
        (_, Some(worst), ..) if has_useless_voter => {
            Plan::Take(Step::Demote(worst.id), "the number of voters is even")
        }
        (_, _, Some(dead), _) => Plan::Take(Step::Remove(dead.id), "it is dead"),
        (.., Some(unstable)) => wait_for(policy, unstable),
        _ => {
            let swaps = voters.iter().filter_map(|voter| Some((voter, successor(voter)?)));
            let spreading = swaps.filter(|(voter, spare)| voters_in(voter.zone) > voters_in(spare.zone) + 1);
            spreading.max_by_key(|(voter, _)| rank(voter)).map_or(Plan::Steady, |(voter, spare)| {
                Plan::Take(Step::Swap { voter: voter.id, learner: spare.id }, "its zone has fewer voters")
            })
        }
    }
}

fn wait_for(policy: Policy, member: &Observed<'_>) -> Plan {
    Plan::Wait(match member.health {
        Health::Down(_) => {
            format!("node {} is down, and counts as dead after {:?}", member.id, policy.replace_after)
        }
        Health::Maintenance { .. } => format!("node {} is in maintenance", member.id),
        _ => format!("node {} is not stable yet", member.id),
    })
}

/// The next step that gives the group `other` the roles of the `first` group. Nodes add themselves.
pub fn follow(first: &Membership, other: &Membership, is_stable: impl Fn(NodeId) -> bool) -> Option<Step> {
    let role = |group: &Membership, node| group.member(node).map(|member| member.role);
    let learner = first.voters().find(|node| role(other, *node) == Some(Role::Learner) && is_stable(*node));
    let voter = other
        .voters()
        .filter(|node| role(first, *node) != Some(Role::Voter))
        .min_by_key(|node| is_stable(*node));
    match (voter, learner) {
        (Some(voter), Some(learner)) => Some(Step::Swap { voter, learner }),
        (None, Some(learner)) => Some(Step::Promote(learner)),
        (Some(voter), None) if other.voters().count() > first.voters().count() => Some(Step::Demote(voter)),
        _ => {
            let is_left_over =
                |node: &NodeId| role(first, *node).is_none() && role(other, *node) == Some(Role::Learner);
            first.removed.iter().copied().find(is_left_over).map(Step::Remove)
        }
    }
}

impl Step {
    pub fn changes(self) -> Vec<Change> {
        match self {
            Self::Promote(node) => vec![Change::Promote { node }],
            Self::Demote(node) => vec![Change::Demote { node }],
            Self::Swap { voter, learner } => {
                vec![Change::Promote { node: learner }, Change::Demote { node: voter }]
            }
            Self::Remove(node) => vec![Change::Remove { node }],
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Promote(node) => write!(f, "promoting node {node}"),
            Self::Demote(node) => write!(f, "demoting node {node}"),
            Self::Swap { voter, learner } => write!(f, "replacing voter {voter} with node {learner}"),
            Self::Remove(node) => write!(f, "removing node {node}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Member;

    use super::*;

    const DEAD: Health = Health::Down(Duration::from_mins(10));
    const HEALTHS: [Health; 4] = [Health::Stable, Health::Settling, Health::Down(Duration::ZERO), DEAD];

    /// Each word is a zone, in upper case for a voter. `~` marks a settling node, `?` one that is down, and `!` a
    /// dead one. A witness ends in `w`.
    fn parse(text: &str) -> Vec<Observed<'static>> {
        let member = |(id, word): (u64, &str)| Observed {
            id: NodeId(id),
            is_voter: word.starts_with(char::is_uppercase),
            is_witness: word.ends_with('w'),
            priority: 0,
            zone: ["a", "b", "c"].into_iter().find(|zone| word[..1].eq_ignore_ascii_case(zone)).unwrap(),
            health: HEALTHS[["", "~", "?", "!"]
                .iter()
                .position(|mark| *mark == word[1..].trim_end_matches('w'))
                .unwrap()],
        };
        (1..).zip(text.split(' ')).map(member).collect()
    }

    /// Follows the plan until it stops, and checks every step.
    fn converge(voters: usize, mut members: Vec<Observed<'_>>) -> Vec<Observed<'_>> {
        let count = |members: &[Observed<'_>], only: Option<Health>| {
            members.iter().filter(|it| it.is_voter && only.is_none_or(|health| it.health == health)).count()
        };
        for _ in 0..=2 * members.len() {
            let policy = Policy { voters, replace_after: Duration::from_mins(10) };
            let Plan::Take(step, _) = plan(policy, &members) else { return members };
            let before = members.clone();
            for change in step.changes() {
                let find = |node| before.iter().position(|it| it.id == node).unwrap();
                match change {
                    Change::Promote { node } if before[find(node)].health == Health::Stable => {
                        members[find(node)].is_voter = true;
                    }
                    Change::Demote { node } => members[find(node)].is_voter = false,
                    Change::Remove { node } if before[find(node)].health == DEAD => {
                        assert!(!members.remove(find(node)).is_voter);
                    }
                    _ => panic!("{step} in {before:?}"),
                }
            }
            assert!(outage(policy, &before).is_none());
            assert!(
                count(&members, Some(Health::Stable)) > count(&members, None) / 2,
                "{step} in {before:?}"
            );
            assert!(count(&members, None) >= count(&before, None).min(voters).min(3), "{step} in {before:?}");
        }
        panic!("no convergence at {members:?}");
    }

    #[test]
    fn the_voters_become_odd_healthy_and_spread() {
        for (policy, members, expected) in [
            (5, "A a", &[1][..]),
            (5, "A a a", &[1, 2, 3]),
            (5, "A A A a", &[1, 2, 3]),
            (5, "A A A a a~", &[1, 2, 3]),
            (5, "A A A a a", &[1, 2, 3, 4, 5]),
            (5, "A A A A", &[1, 2, 3]),
            (5, "A A", &[1, 2]),
            (3, "A bw c", &[1, 2, 3]),
            (3, "A bw cw", &[1]),
            (3, "A bw c c", &[1, 3, 4]),
            (3, "A B! Cw bw", &[1, 2, 3]),
            (3, "A B! Cw b", &[1, 3, 4]),
            (3, "A B C!w a cw", &[1, 2, 5]),
            (3, "A A Cw b", &[1, 3, 4]),
            (1, "Aw B C", &[2]),
            (3, "A B B C C", &[1, 2, 4]),
            (3, "A A A b c", &[1, 4, 5]),
            (3, "A B? C b", &[1, 2, 3]),
            (3, "A B! C a b", &[1, 3, 5]),
            (5, "A A A A A!", &[1, 2, 3, 4, 5]),
            (3, "A B! C a b c?", &[1, 2, 3]),
            (3, "A B C! a! b! c", &[1, 2, 6]),
        ] {
            let voters: Vec<_> =
                converge(policy, parse(members)).iter().filter(|it| it.is_voter).map(|it| it.id.0).collect();
            assert_eq!(voters, expected, "{members}");
        }
    }

    #[test]
    fn every_state_of_up_to_six_nodes_converges_safely() {
        for zones in ["a a", "a b c", "a a b c", "a a a b c", "a a b b c c"] {
            let mut members = parse(zones);
            // The first node is the leader.
            for state in (0..1_usize << (3 * members.len())).step_by(8) {
                for (at, member) in members.iter_mut().enumerate() {
                    member.is_voter = state >> (3 * at) & 4 == 0;
                    member.health = HEALTHS[state >> (3 * at) & 3];
                }
                [1, 3, 5].into_iter().for_each(|voters| drop(converge(voters, members.clone())));
            }
        }
    }

    #[test]
    fn another_group_follows_the_first_without_shrinking_early() {
        let group = |voters: [u64; 3], learners: &[u64]| {
            let mut group = Membership::new(voters.map(|id| Member::voter(NodeId(id), "a:1")));
            group.members.extend(
                learners.iter().map(|id| Member { role: Role::Learner, ..Member::voter(NodeId(*id), "a:1") }),
            );
            group.members.sort_by_key(|member| member.node);
            group
        };
        let mut first = group([1, 2, 4], &[]);
        first.removed.push(NodeId(3));
        for (other, expected) in [
            (group([1, 2, 3], &[]), None),
            (group([1, 2, 3], &[4]), Some(Step::Swap { voter: NodeId(3), learner: NodeId(4) })),
            (group([1, 2, 4], &[3]), Some(Step::Remove(NodeId(3)))),
            (group([1, 2, 4], &[5]), None),
        ] {
            assert_eq!(follow(&first, &other, |_| true), expected);
        }
    }
}

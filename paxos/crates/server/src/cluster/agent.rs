//! Observes the members and executes the [planner]'s steps, on the leader of the first group.
//!
//! It stores nothing: a new leader starts its observations over, which can only delay a step. Every change is
//! conditional on the version that it was planned for, and is never forced.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use paxos::{
    ClusterId, Group, Member, Membership, NodeId, Role, Slot,
    core::Status,
    placement::voters::{self as planner, Health, Observed, Plan, Policy},
    storage::Owner,
};
use tokio::time::{Instant, sleep};

use super::{discovery::probe, setup::Setup};
use crate::admin::Line;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long a member must have kept up to count as stable.
const SETTLING_TIME: Duration = Duration::from_secs(5);
/// A quick restart with another zone may go unnoticed otherwise.
const ZONE_LIFETIME: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    Behind,
    Current,
}

#[derive(Debug)]
struct Record {
    state: State,
    since: Instant,
    /// With the time when it was asked for.
    zone: Option<(String, Instant)>,
}

struct Agent<'a> {
    setup: &'a Setup,
    cluster: ClusterId,
    records: BTreeMap<NodeId, Record>,
    /// The commit index at the previous observation.
    chosen: Slot,
}

/// Returns only if automatic membership is off, or there are no `groups`.
pub(super) async fn run(setup: &Setup, cluster: ClusterId, groups: &[Group], line: &Line) {
    let automatic = &setup.config.automatic;
    let (Some(voters), [first, others @ ..]) = (automatic.voters, groups) else { return };
    let policy = Policy { voters: voters.into(), replace_after: automatic.replace_after };
    let mut agent = Agent { setup, cluster, records: BTreeMap::new(), chosen: Slot::ZERO };
    loop {
        sleep(INTERVAL).await;
        let status = first.status().await.replica;
        if status.leader.is_none_or(|ballot| ballot.node != first.node()) {
            agent.records.clear();
            line.clear();
            continue;
        }
        let records =
            join_all(status.membership.members.iter().map(|member| agent.observe(&status, member))).await;
        (agent.records, agent.chosen) = (records.into_iter().collect(), status.chosen);
        agent.act(policy, (first, &status.membership), others, line).await;
    }
}

impl Agent<'_> {
    async fn observe(&self, status: &Status, member: &Member) -> (NodeId, Record) {
        let is_own = member.node.0 == self.setup.config.id;
        let state = match status.peers.get(&member.node).filter(|peer| peer.alive) {
            _ if is_own => State::Current,
            Some(peer) if peer.matched >= self.chosen && member.storage.is_some() => State::Current,
            Some(_) => State::Behind,
            None => State::Down,
        };
        let earlier = self.records.get(&member.node).filter(|record| record.state == state);
        let mut zone =
            earlier.and_then(|it| it.zone.clone()).filter(|(_, asked)| asked.elapsed() < ZONE_LIFETIME);
        if zone.is_none() && state == State::Current {
            let found = if is_own {
                Some(self.setup.config.automatic.zone.clone())
            } else {
                self.ask_zone(member).await
            };
            zone = found.map(|zone| (zone, Instant::now()));
        }
        (member.node, Record { state, since: earlier.map_or_else(Instant::now, |it| it.since), zone })
    }

    async fn ask_zone(&self, member: &Member) -> Option<String> {
        let (owner, introduction) = probe(self.setup, &member.address).await.ok()?;
        (owner == Owner { cluster: self.cluster, node: member.node }).then_some(introduction.zone)
    }

    fn describe(&self, member: &Member) -> Option<Observed<'_>> {
        let Record { state, since, zone } = self.records.get(&member.node)?;
        let health = match state {
            State::Down => Health::Down(since.elapsed()),
            State::Current if zone.is_some() && since.elapsed() >= SETTLING_TIME => Health::Stable,
            _ => Health::Settling,
        };
        let zone = zone.as_ref().map_or("", |(zone, _)| zone);
        Some(Observed {
            id: member.node,
            is_voter: member.role == Role::Voter,
            is_witness: member.is_witness(),
            priority: member.priority,
            zone,
            health,
        })
    }

    /// Completes the previous step in the `others`, or else takes the next one in the first group.
    async fn act(&self, policy: Policy, (first, now): (&Group, &Membership), others: &[Group], line: &Line) {
        let members: Vec<_> = now.members.iter().filter_map(|member| self.describe(member)).collect();
        let is_stable = |node| members.iter().any(|it| it.id == node && it.health == Health::Stable);
        let following = others.iter().filter(|_| planner::outage(&members).is_none()).filter_map(|group| {
            let theirs = group.membership().borrow().clone();
            Some((
                group,
                theirs.version,
                planner::follow(now, &theirs, is_stable)?,
                "the first group has changed",
            ))
        });
        let mut steps: Vec<_> = following.collect();
        if steps.is_empty() {
            match planner::plan(policy, &members) {
                Plan::Steady => return line.set("nothing to do".into()),
                Plan::Wait(why) => return line.set(format!("waiting, because {why}")),
                Plan::Take(step, why) => steps.push((first, now.version, step, why)),
            }
        }
        for (group, version, step, why) in steps {
            // A deposed leader must not make another group follow an outdated membership.
            if first.read_barrier().await.is_err() || first.membership().borrow().version != now.version {
                return;
            }
            line.set(match group.change_membership(version, step.changes(), false).await {
                Ok(_) => format!("{step} in group {}, because {why}", group.id()),
                Err(error) => format!("{step} in group {} has to wait: {error}", group.id()),
            });
        }
    }
}

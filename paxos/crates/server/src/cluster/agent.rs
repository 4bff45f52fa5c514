//! Observes the members and executes the [planner]'s steps, on the leader of the first group.
//!
//! It stores nothing: a new leader starts its observations over, which can only delay a step. Every change is
//! conditional on the version that it was planned for, and is never forced.

use std::time::Duration;

use paxos::{
    ClusterId, Group, Member, Membership, NodeId, Role,
    internal::{
        SmallMap,
        tasks::join_all,
        voters::{self as planner, Health, Observed, Observer, Plan, Policy, Step},
    },
    storage::Owner,
};
use tokio::time::{Instant, sleep};

use super::{discovery::probe, setup::Setup};
use crate::{admin::LocalNode, node_context::Line};

const INTERVAL: Duration = Duration::from_secs(1);
/// A quick restart with another zone may go unnoticed otherwise.
const ZONE_LIFETIME: Duration = Duration::from_mins(1);

struct Agent<'a> {
    setup: &'a Setup,
    cluster: ClusterId,
    healths: SmallMap<NodeId, Health>,
    /// Of the members that are up, with the time when it was asked for.
    zones: SmallMap<NodeId, (String, Instant)>,
}

/// Returns only if automatic membership is off, or there are no `groups`.
pub(super) async fn run(setup: &Setup, LocalNode { context: local, .. }: &LocalNode, groups: &[Group]) {
    let automatic = &setup.config.automatic;
    let line = &local.activity.planner;
    let (Some(voters), [first, others @ ..]) = (automatic.voters, groups) else { return };
    let policy = Policy { voters: voters.into(), replace_after: automatic.replace_after };
    let mut agent =
        Agent { setup, cluster: local.owner.cluster, healths: SmallMap::new(), zones: SmallMap::new() };
    let mut observer = Observer::default();
    loop {
        sleep(INTERVAL).await;
        let status = first.status_without_digest().await.replica;
        let is_leader = status.leader.is_some_and(|ballot| ballot.node == first.node());
        let node = local.consensus.upgrade().filter(|_| is_leader);
        let Some(healths) = node.map(|node| observer.update(&node, &status, policy.replace_after)) else {
            observer = Observer::default();
            agent.zones.clear();
            line.clear();
            continue;
        };
        agent.healths = healths;
        let zones = join_all(status.membership.members.iter().map(|member| agent.zone_of(member))).await;
        agent.zones = zones.into_iter().flatten().collect();
        agent.act(policy, first, &status.membership, others, line).await;
    }
}

impl Agent<'_> {
    async fn zone_of(&self, member: &Member) -> Option<(NodeId, (String, Instant))> {
        let known = self.zones.get(&member.node).filter(|(_, asked)| asked.elapsed() < ZONE_LIFETIME);
        let zone = match (self.healths.get(&member.node)?, known) {
            (Health::Down(_) | Health::Maintenance { .. }, _) => return None,
            (_, Some(known)) => return Some((member.node, known.clone())),
            _ if member.node.0 == self.setup.config.id => self.setup.config.automatic.zone.clone(),
            _ => self.ask_zone(member).await?,
        };
        Some((member.node, (zone, Instant::now())))
    }

    async fn ask_zone(&self, member: &Member) -> Option<String> {
        let (owner, introduction) = probe(self.setup, &member.address).await.ok()?;
        (owner == Owner { cluster: self.cluster, node: member.node }).then_some(introduction.zone)
    }

    fn describe(&self, member: &Member) -> Option<Observed<'_>> {
        let zone = self.zones.get(&member.node);
        let health = match *self.healths.get(&member.node)? {
            Health::Stable if zone.is_none() => Health::Settling,
            health => health,
        };
        let zone = zone.map_or("", |(zone, _)| zone);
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
    async fn act(&self, policy: Policy, first: &Group, now: &Membership, others: &[Group], line: &Line) {
        let members: Vec<_> = now.members.iter().filter_map(|member| self.describe(member)).collect();
        let is_stable = |node| members.iter().any(|it| it.id == node && it.health == Health::Stable);
        let following =
            others.iter().filter(|_| planner::outage(policy, &members).is_none()).filter_map(|group| {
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
            // Without discovery, a removed node does not rejoin. A restore, whose initial members begin as learners,
            // would never complete.
            let needs_all = members.len() <= policy.voters && !self.setup.config.automatic.discovers();
            match planner::plan(policy, &members) {
                Plan::Steady => return line.set("nothing to do".into()),
                Plan::Wait(why) => return line.set(format!("waiting, because {why}")),
                Plan::Take(Step::Remove(node), _) if needs_all => {
                    return line.set(format!(
                        "waiting, because node {node} is dead, and is needed as a voter: start it, or add a node"
                    ));
                }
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

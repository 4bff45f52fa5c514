//! Executes administrative requests on a node.

use std::time::Duration;

use paxos::{Group, NodeId, Slot, node::Differences};
use paxos::{internal::tasks::join_all, node::ClusterClock};
use serde::Serialize;

use super::{
    context::Context,
    leadership, maintenance,
    membership::{self, Goal},
    outcome::Outcome,
    placement,
    placement_report::PlacementReport,
    poison::{self, PoisonReport},
    request::{Action, Request, RequestError},
};
use crate::net::is_address;

/// Except for the placement and the differences, it serializes as a list with one element per group.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Reply {
    Outcomes(Vec<Outcome>),
    Poison(Vec<PoisonReport>),
    Placement(PlacementReport),
    Differences(Differences),
}

impl Request {
    /// Acts on the selected groups of this node in parallel.
    pub(super) async fn execute(&self, local: &Context<'_>) -> Result<Reply, RequestError> {
        match placement::restrict(local, self)? {
            Some(request) => request.execute_unrestricted(local).await,
            None => Ok(Reply::Outcomes(Vec::new())),
        }
    }

    async fn execute_unrestricted(&self, local: &Context<'_>) -> Result<Reply, RequestError> {
        let groups = self.select(local)?;
        let each = groups.iter();
        let only = || {
            if let [group] = groups { Ok(group) } else { Err("this cluster has several groups; add GROUP n") }
        };
        Ok(Reply::Outcomes(match &self.action {
            Action::Members => join_all(each.map(|it| membership::list(local, it))).await,
            Action::Poison => {
                return Ok(Reply::Poison(each.filter_map(|it| poison::report(local, it)).collect()));
            }
            Action::Placement(change) => {
                return placement::execute(local, change).await.map(Reply::Placement);
            }
            Action::Maintain { node, duration } => vec![maintenance::execute(local, *node, *duration).await?],
            Action::Leader => each.map(leadership::leader).collect(),
            Action::Transfer { to } => join_all(each.map(|it| leadership::transfer(local, it, *to))).await,
            Action::Snapshot => join_all(each.map(leadership::save_snapshot)).await,
            Action::Change { node, goal } => {
                check_goal(*node, goal)?;
                membership::change(local, groups, *node, goal, self.force).await
            }
            Action::Enrol { cluster, .. } if *cluster != local.cluster => {
                return Err(format!("this node belongs to cluster {}, not {cluster}", local.cluster).into());
            }
            Action::Enrol { node, address, .. } => {
                let goal = Goal::Enrolled(address.clone());
                check_goal(*node, &goal)?;
                membership::change(local, groups, *node, &goal, self.force).await
            }
            Action::Diff => {
                return Ok(Reply::Differences(only()?.differences().await.map_err(|why| why.to_string())?));
            }
            Action::Adopt { donor } => {
                let group = only()?;
                let is_kept = self.force && *donor == group.node();
                let chosen = if is_kept { group.keep_state().await } else { group.adopt_state(*donor).await };
                chosen.map_err(|why| why.to_string())?;
                vec![Outcome { group: group.id().0, ok: true, changed: Some(true), ..Outcome::default() }]
            }
            Action::Dismiss { node } => {
                if let Some(other) = groups.iter().map(Group::node).find(|own| own != node) {
                    return Err(format!("this is node {other}; send the request to node {node}").into());
                }
                join_all(each.map(dismiss)).await.into_iter().collect::<Result<_, _>>()?
            }
            Action::StepTime => vec![step_time(local)?],
            Action::TimeLag => vec![measure_step(local, ClusterClock::pending_step)?],
            Action::Skip { slot, command } => {
                let outcome = poison::skip(only()?, Slot(*slot), command.as_deref(), self.force).await;
                let not_stuck =
                    || format!("this node is not stuck at such a command; see '{} skip'", local.program);
                vec![outcome.ok_or_else(not_stuck)?]
            }
        }))
    }

    fn select<'a>(&self, local: &'a Context<'_>) -> Result<&'a [Group], String> {
        let all = &local.groups;
        let count = local.sharding.as_ref().map(|it| u32::from(it.groups));
        let Some(wanted) = self.group else { return Ok(all) };
        all.iter().find(|group| group.id().0 == wanted).map(std::slice::from_ref).ok_or_else(|| {
            let [first, last] = [all.first(), all.last()].map(|group| group.map_or(0, |group| group.id().0));
            match count.map_or(last, |count| count - 1) {
                last if (first..=last).contains(&wanted) => {
                    format!("this node has no replica of group {wanted}")
                }
                last => format!("no such group; the groups are {first} to {last}"),
            }
        })
    }
}

async fn dismiss(group: &Group) -> Result<Outcome, String> {
    let changed =
        group.dismiss_replaced_state().await.map_err(|why| format!("group {}: {why}", group.id()))?;
    Ok(Outcome { group: group.id().0, ok: true, changed: Some(changed), ..Outcome::default() })
}

fn step_time(local: &Context<'_>) -> Result<Outcome, RequestError> {
    let outcome = measure_step(local, ClusterClock::step_to_date)?;
    Ok(Outcome { changed: Some(outcome.step_ms > Some(0)), ..outcome })
}

fn measure_step(
    local: &Context<'_>,
    step: fn(&ClusterClock) -> Option<Duration>,
) -> Result<Outcome, RequestError> {
    let step = local.consensus.upgrade().and_then(|node| step(&node.clock())).ok_or_else(|| {
        RequestError::Unavailable("this node lacks the clocks of a majority; start the other nodes, or retry if its clock has just jumped".into())
    })?;
    let group = local.groups.first().map_or(0, |group| group.id().0);
    Ok(Outcome { group, ok: true, step_ms: Some(step.as_millis() as u64), ..Outcome::default() })
}

fn check_goal(node: NodeId, goal: &Goal) -> Result<(), &'static str> {
    match goal.address(node) {
        Some((NodeId(0), _)) => Err("invalid node ID: expected a number above 0"),
        Some((_, address)) if !is_address(address) => Err("invalid peer address: expected host:port"),
        _ => Ok(()),
    }
}

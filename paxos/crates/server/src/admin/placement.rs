//! Changes of the placement on request, and the membership changes that it rules out.

use paxos::{
    GroupId,
    placement::{Error, Policy},
};

use super::{
    context::Context,
    membership::Goal,
    placement_report::PlacementReport,
    request::{Action, PlacementChange, Request, RequestError},
};
use crate::node_context::Sharding;

impl PlacementChange {
    fn applied_to(&self, mut policy: Policy) -> Policy {
        policy.voters = self.voters.unwrap_or(policy.voters);
        policy.replace_after = self.replace_after.unwrap_or(policy.replace_after);
        policy.paused = self.paused.unwrap_or(policy.paused);
        policy
    }
}

/// Returns the placement after the change.
pub(super) async fn execute(
    local: &Context<'_>,
    change: &PlacementChange,
) -> Result<PlacementReport, RequestError> {
    let program = local.program;
    let is_query = *change == PlacementChange::default();
    let Some(sharding) = &local.sharding else {
        if is_query {
            return Ok(PlacementReport::default());
        }
        return Err(
            "the cluster has only one group, which every node stores; see 'Sharding' in the manual".into()
        );
    };
    let placement = &sharding.placement;
    let map = sharding.placement.map().await?;
    let policy = change.applied_to(map.policy);
    match change.sharded {
        _ if is_query => return Ok(PlacementReport::of(local, &map)),
        Some(false) if sharding.is_permanent => return Err(format!("{program} is always sharded").into()),
        Some(false) => placement.disable().await?,
        Some(true) if !map.is_enabled() => sharding.enable(policy, local.view.sharding_obstacle()).await?,
        None if !map.is_enabled() => {
            return Err(format!(
                "the cluster is not sharded; see '{program} placement set --sharded', or use '{program} member remove' \
                 and 'serve --voters'"
            )
            .into());
        }
        _ if policy != map.policy => placement.set_policy(policy).await?,
        _ => {}
    }
    if let Some((node, is_draining)) = change.drain {
        let has_left = placement.home().membership().borrow().removed.contains(&node);
        if !(has_left && is_draining && !map.nodes.contains_key(&node)) {
            placement.set_draining(node, is_draining).await?;
        }
    }
    match &change.pin {
        Some((0, _)) => return Err("group 0 is on every node, and cannot be moved".into()),
        Some((group, nodes)) => placement.pin(GroupId(*group), nodes.iter().copied().collect()).await?,
        None => {}
    }
    Ok(PlacementReport::of(local, &*placement.map().await?))
}

/// In a sharded cluster, an operator changes only the members of the first group. Returns the request that remains,
/// or `None` if nothing is left to do.
pub(super) fn restrict(local: &Context<'_>, request: &Request) -> Result<Option<Request>, String> {
    let program = local.program;
    let map = local.sharding.as_ref().and_then(Sharding::map);
    let Some(map) = map.filter(|_| matches!(request.action, Action::Change { .. } | Action::Enrol { .. }))
    else {
        return Ok(Some(request.clone()));
    };
    match (&request.action, request.group) {
        // A joining node does not know yet that the cluster is sharded.
        (Action::Enrol { .. }, Some(1..)) => Ok(None),
        (_, Some(group @ 1..)) => {
            Err(format!("placement chooses the members of group {group}; see '{program} member drain'"))
        }
        (Action::Change { node, goal: Goal::Removed | Goal::Replaced(..) }, _) if map.needs(*node) => {
            Err(format!("node {node} still has replicas; run '{program} member drain {node} --wait'"))
        }
        _ => Ok(Some(Request { group: Some(0), ..request.clone() })),
    }
}

impl From<Error> for RequestError {
    fn from(error: Error) -> Self {
        match error {
            Error::Rejected(why) => Self::Invalid(why),
            error => Self::Unavailable(error.to_string()),
        }
    }
}

//! Membership changes on request.
//!
//! A request states a [`Goal`] and changes only what differs from it, so it is idempotent: repeating it after
//! a failure makes the remaining changes. Each change is conditional on the version of the membership that it
//! was derived from, so it cannot undo another operator's change.

use std::{collections::BTreeMap, time::Duration};

use paxos::{
    Change, ChangeError, ChangeRejection, Group, Membership, NodeId, ReadError, Role,
    internal::tasks::join_all, node::Condition,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    address_check::{AddressError, NewAddress},
    context::Context,
    outcome::{Outcome, Reason},
    status,
};
use crate::{node_context::Sharding, program::Program};

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// What a request wants a node to become.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Goal {
    /// A member at this address.
    Added(String),
    /// Like `Added`, but requested by the node itself. Rejected if the node was removed earlier.
    Enrolled(String),
    /// A member that votes.
    Voter,
    /// A member that does not.
    Learner,
    /// No longer a member.
    Removed,
    /// Replaced by another node, at this address.
    Replaced(NodeId, String),
    /// Reachable at this address.
    Moved(String),
    /// A member with this leadership priority.
    Priority(u8),
}

impl Goal {
    /// The node that gets an address, and that address.
    pub(super) fn address(&self, node: NodeId) -> Option<(NodeId, &str)> {
        match self {
            Self::Added(address) | Self::Enrolled(address) | Self::Moved(address) => Some((node, address)),
            Self::Replaced(by, address) => Some((*by, address)),
            Self::Voter | Self::Learner | Self::Removed | Self::Priority(_) => None,
        }
    }

    /// The change that reaches the goal; `None` if it is already reached.
    fn change(
        &self,
        program: Program,
        node: NodeId,
        now: &Membership,
    ) -> Result<Option<Change>, (Reason, String)> {
        let was_removed = now.removed.contains(&node);
        let role = |node: &NodeId| now.member(*node).map(|member| member.role);
        match (self, now.member(node)) {
            (Self::Enrolled(_), None) if was_removed => Err((
                Reason::Removed,
                format!(
                    "node {node} was removed; to add it again: {program} member add {node}=host:port; a replacement \
                     node needs a new ID"
                ),
            )),
            (Self::Added(address) | Self::Enrolled(address), None) => {
                Ok(Some(Change::AddLearner { node, address: address.clone() }))
            }
            (Self::Removed, None) if was_removed => Ok(None),
            (Self::Replaced(by, _), None) if was_removed && role(by) == Some(Role::Voter) => Ok(None),
            // A replacement inherits the old node's role, so the old node was a learner, or was not replaced.
            (Self::Replaced(by, _), None) if was_removed && role(by) == Some(Role::Learner) => Err((
                Reason::Refused,
                format!(
                    "node {node} is already removed and node {by} is a learner; to make it a voter: {program} member \
                     promote {by} --wait; if node {node} was a learner too, nothing is left to do"
                ),
            )),
            (Self::Replaced(by, _), Some(_)) if *by == node => Err((
                Reason::Refused,
                format!("node {node} cannot replace itself; give the new node a new ID"),
            )),
            (_, None) => {
                Err((Reason::NotFound, format!("node {node} is not a member; see '{program} member list'")))
            }
            (_, Some(member)) if self.address(node) == Some((node, &member.address)) => Ok(None),
            (Self::Added(address) | Self::Enrolled(address), Some(member)) => Err((
                Reason::Refused,
                format!(
                    "node {node} is already a member, at {}; if it has moved: {program} member update {node}={address}",
                    member.address
                ),
            )),
            (Self::Moved(address), Some(_)) => {
                Ok(Some(Change::SetAddress { node, address: address.clone() }))
            }
            (&Self::Priority(priority), Some(member)) => {
                Ok((member.priority != priority).then_some(Change::SetPriority { node, priority }))
            }
            (Self::Voter, Some(member)) => {
                Ok((member.role != Role::Voter).then_some(Change::Promote { node }))
            }
            (Self::Learner, Some(member)) => {
                Ok((member.role != Role::Learner).then_some(Change::Demote { node }))
            }
            (Self::Replaced(by, address), Some(_)) if role(by) != Some(Role::Voter) => {
                Ok(Some(Change::Replace { node, by: *by, address: address.clone() }))
            }
            (Self::Removed | Self::Replaced(..), Some(_)) => Ok(Some(Change::Remove { node })),
        }
    }
}

pub(super) async fn list(local: &Context<'_>, replica: &Group) -> Outcome {
    let status = replica.status_without_digest().await.replica;
    let priorities =
        Some(status.membership.members.iter().map(|member| (member.node.0, member.priority)).collect());
    if status.membership.version == 0 {
        return Outcome { priorities, ..not_joined(replica) };
    }
    let members = status::members(local, replica, &status);
    Outcome { version: Some(status.membership.version), members, priorities, ..Outcome::success(replica) }
}

/// Brings `node` to `goal` in each of these groups.
pub(super) async fn change(
    local: &Context<'_>,
    replicas: &[Group],
    node: NodeId,
    goal: &Goal,
    force: bool,
) -> Vec<Outcome> {
    // A node that joins does not know of the restore, and would forward writes to the only voter.
    let is_outsider = local.restorers.as_ref().is_some_and(|initial| !initial.contains(&node.0));
    if is_outsider && !force && matches!(goal, Goal::Added(_) | Goal::Enrolled(_)) {
        let why = "the cluster is being restored; start a majority of its initial members first";
        return replicas.iter().map(|replica| Outcome::failure(replica, Reason::Busy, why)).collect();
    }
    if let Err(error) = check_address(local, replicas, node, goal, force).await {
        return replicas
            .iter()
            .map(|replica| Outcome::failure(replica, Reason::Refused, error.to_string()))
            .collect();
    }
    join_all(replicas.iter().map(|replica| change_group(local, replica, node, goal, force))).await
}

/// Checks the address in the goal, if it is new to any of the groups.
async fn check_address(
    local: &Context<'_>,
    replicas: &[Group],
    subject: NodeId,
    goal: &Goal,
    force: bool,
) -> Result<(), AddressError> {
    let Some((node, address)) = goal.address(subject) else { return Ok(()) };
    let mut members = BTreeMap::new();
    let mut is_new = false;
    for replica in replicas {
        let membership = replica.membership().borrow().clone();
        let changes = matches!(goal.change(local.program, subject, &membership), Ok(Some(_)));
        is_new |= changes && membership.member(node).is_none_or(|member| member.address != address);
        members.extend(membership.members.into_iter().map(|member| (member.node, member.address)));
    }
    // A replacement may take over the old node's address.
    if matches!(goal, Goal::Replaced(..)) {
        members.remove(&subject);
    }
    if !is_new {
        return Ok(());
    }
    let new = NewAddress { cluster: local.cluster, node, address, prober: local.prober };
    new.check(&members, force).await?;
    if local.sharding.as_ref().and_then(Sharding::map).is_some() {
        new.check_has_data().await
    } else {
        Ok(())
    }
}

async fn change_group(
    local: &Context<'_>,
    replica: &Group,
    node: NodeId,
    goal: &Goal,
    force: bool,
) -> Outcome {
    let deadline = Instant::now() + local.request_timeout;
    let done = |version, changed| Outcome {
        changed: Some(changed),
        version: Some(version),
        ..Outcome::success(replica)
    };
    let mut changed = false;
    loop {
        // The local membership must include every change that has been acknowledged. A replica that refuses
        // reads leaves that check to the leader, which compares the version.
        let condition = replica.condition();
        let may_be_stale =
            condition.withholds_state() || condition == Condition::Standby { awaits_upgrade: true };
        if !may_be_stale
            && let Err(error) =
                timeout_at(deadline, replica.read_barrier()).await.unwrap_or(Err(ReadError::Expired))
        {
            let voters: Vec<_> = replica.membership().borrow().voters().collect();
            let up = voters.iter().filter(|voter| local.is_alive(**voter) == Some(true)).count();
            return Outcome::failure(
                replica,
                Reason::NoLeader,
                no_leader(local.program, voters.len(), up, &error),
            );
        }
        let now = replica.membership().borrow().clone();
        let changes = match goal.change(local.program, node, &now) {
            _ if now.version == 0 => return not_joined(replica),
            Ok(Some(change)) => vec![change],
            // The new voters may not have stored it yet. An empty change waits for that.
            Ok(None)
                if may_be_stale
                    || matches!(goal, Goal::Voter | Goal::Learner | Goal::Removed | Goal::Replaced(..)) =>
            {
                Vec::new()
            }
            Ok(None) => return done(now.version, changed),
            Err((reason, error)) => return Outcome::failure(replica, reason, error),
        };
        let error = match timeout_at(deadline, replica.change_membership(now.version, changes, force)).await {
            Ok(Ok(membership)) => return done(membership.version, true),
            Ok(Err(ChangeError::Refused(ChangeRejection::NothingToChange))) => {
                return done(now.version, changed);
            }
            Ok(Err(error)) => error,
            Err(_) => ChangeError::Unknown,
        };
        // If a later attempt finds the goal reached, this attempt most likely made the change.
        changed |= error == ChangeError::Unknown;
        let reason = reason(&error);
        if !matches!(reason, Reason::Unknown | Reason::Busy | Reason::NoLeader)
            || Instant::now() + RETRY_DELAY >= deadline
        {
            return Outcome::failure(replica, reason, error.to_string());
        }
        sleep(RETRY_DELAY).await;
    }
}

fn not_joined(replica: &Group) -> Outcome {
    Outcome::failure(replica, Reason::NoLeader, "this node has not joined the group yet; use another node")
}

fn no_leader(program: Program, voters: usize, up: usize, error: &ReadError) -> String {
    let needed = voters / 2 + 1;
    if up >= needed {
        return format!("no leader answers: {error}");
    }
    format!(
        "{up} of {voters} voters {} up, and {needed} are needed: start the others or, if they are permanently lost, \
         bootstrap a new cluster from a survivor ({program} backup save --data-dir, serve --restore); nothing was changed",
        if up == 1 { "is" } else { "are" }
    )
}

fn reason(error: &ChangeError) -> Reason {
    match error {
        ChangeError::Unknown => Reason::Unknown,
        ChangeError::Overloaded { .. } => Reason::Busy,
        ChangeError::Refused(rejection) => match rejection {
            ChangeRejection::NoLeader => Reason::NoLeader,
            ChangeRejection::Unreachable { .. } => Reason::Unreachable,
            ChangeRejection::Behind { .. } => Reason::Behind,
            ChangeRejection::NoSuchMember { .. } => Reason::NotFound,
            ChangeRejection::VersionMismatch { .. }
            | ChangeRejection::UnderWay
            | ChangeRejection::NotReady => Reason::Busy,
            _ => Reason::Refused,
        },
        _ => Reason::Refused,
    }
}

#[cfg(test)]
mod tests {
    use paxos::Member;

    use super::{Goal::*, *};

    #[test]
    fn a_missing_majority_is_reported_as_such() {
        let error = |voters, up| no_leader(Program::new("test"), voters, up, &ReadError::Expired);
        assert!(error(3, 1).starts_with("1 of 3 voters is up, and 2 are needed"));
        assert!(error(5, 2).starts_with("2 of 5 voters are up, and 3 are needed"));
        assert!(error(3, 2).starts_with("no leader answers"));
    }

    #[test]
    fn only_what_differs_from_the_goal_is_changed() {
        let mut now = Membership::new([Member::voter(NodeId(1), "a:1"), Member::voter(NodeId(2), "b:2")]);
        now.removed.push(NodeId(3));
        now.members.push(Member { role: Role::Learner, ..Member::voter(NodeId(5), "e:5") });
        let replaced = |by, address: &str| Replaced(NodeId(by), address.into());
        let add = |node| Ok(Some(Change::AddLearner { node: NodeId(node), address: "c:3".into() }));
        let node = NodeId(1);
        for (id, goal, expected) in [
            (1, Added("a:1".into()), Ok(None)),
            (1, Enrolled("a:1".into()), Ok(None)),
            (1, Voter, Ok(None)),
            (3, Removed, Ok(None)),
            (3, replaced(2, "b:2"), Ok(None)),
            (2, Moved("b:2".into()), Ok(None)),
            (9, Voter, Err(Reason::NotFound)),
            (9, Removed, Err(Reason::NotFound)),
            (8, replaced(9, "c:3"), Err(Reason::NotFound)),
            (22, replaced(2, "b:2"), Err(Reason::NotFound)),
            (3, Enrolled("c:3".into()), Err(Reason::Removed)),
            (1, Added("c:3".into()), Err(Reason::Refused)),
            (3, replaced(5, "e:5"), Err(Reason::Refused)),
            (1, replaced(1, "a:1"), Err(Reason::Refused)),
            (3, Added("c:3".into()), add(3)),
            (4, Enrolled("c:3".into()), add(4)),
            (1, replaced(2, "b:2"), Ok(Some(Change::Remove { node }))),
            (1, replaced(4, "d:4"), Ok(Some(Change::Replace { node, by: NodeId(4), address: "d:4".into() }))),
            (1, Learner, Ok(Some(Change::Demote { node }))),
            (1, Priority(0), Ok(None)),
            (1, Priority(7), Ok(Some(Change::SetPriority { node, priority: 7 }))),
            (9, Priority(7), Err(Reason::NotFound)),
        ] {
            assert_eq!(
                goal.change(Program::new("test"), NodeId(id), &now).map_err(|(reason, _)| reason),
                expected,
                "{id}: {goal:?}"
            );
        }
    }
}

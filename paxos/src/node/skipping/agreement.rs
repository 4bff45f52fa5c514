//! Coordinates the agreement to skip a command.
//!
//! 1. Every member is asked whether it has applied the command, because learners answer clients too. Nothing
//!    is stored, so a refusal changes nothing.
//! 2. Every member durably promises not to apply it.
//! 3. The coordinator stores the decision, and every replica passes it on.
//!
//! A promise is never withdrawn, so coordinators cannot disagree, and any node can finish an interrupted
//! agreement by starting again.

use std::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::{String, ToString},
    time::Duration,
    vec::Vec,
};

use tokio::time::{Instant, sleep, timeout_at};

use super::voting::REPEAT;
use crate::{
    node::{group::Group, shared::Shared},
    poison::Skip,
    state_machine::ApplyCommand,
    types::{Member, NodeId, Role},
    wire::skip::{Request, SkipMessage, Vote},
};

/// How long each step waits for the voters.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a command was not skipped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SkipError {
    /// Some members did not confirm. The command is not skipped.
    #[error("not skipped: {}", list(voters))]
    Unconfirmed {
        /// Each such member, with the reason and what to do about it.
        voters: Vec<(NodeId, String)>,
    },
    /// The voters have confirmed, but this node could not store the decision. Repeat the call on any node.
    #[error("the voters have confirmed, but this node could not store the decision; repeat the skip")]
    Unknown,
    /// This node knows no voters, or has been shut down.
    #[error("not skipped: this node has stopped or does not know the group's voters; use another node")]
    Unavailable,
}

fn list(voters: &[(NodeId, String)]) -> String {
    voters.iter().map(|(node, why)| format!("node {node} {why}")).collect::<Vec<_>>().join("; ")
}

impl Group {
    /// Skips a poison command (`paxos/book/library/service.md#poison-commands`) on all replicas, present and
    /// future. Take `command` from the [suspects](crate::node::Poison::suspects) of [`poison`](Self::poison).
    ///
    /// Every member must confirm that it has not applied the command. With `force`, a majority of the voters
    /// is enough, and one confirms even if it applied the command before its last restart. That can lose a write
    /// that was acknowledged, and any replica whose state includes the command is
    /// [quarantined](crate::Quarantine).
    ///
    /// Returns when the decision is durable on this node and the voters that confirmed have acknowledged it,
    /// or have had three seconds to. Paused replicas continue at once; halted ones after a restart. The call
    /// is idempotent.
    pub async fn skip(&self, command: &ApplyCommand, force: bool) -> Result<(), SkipError> {
        let group = &self.0;
        let mut voters = group.membership.borrow().members.clone();
        voters.retain(|member| !force || member.role == Role::Voter);
        if voters.is_empty() || group.exchange.is_closed() {
            return Err(SkipError::Unavailable);
        }
        let skip = Skip::of(command);
        let mut asked = voters.clone();
        if !group.guard.decided().contains(&skip) {
            for is_binding in [false, true] {
                let request = Request { skip, is_binding, is_forced: force };
                let votes = collect(group, &asked, request).await;
                tally(&voters, &votes, force)?;
                asked.retain(|voter| votes.get(&voter.node) == Some(&Vote::Confirmed));
            }
        }
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let is_stored = group.guard.decided().contains(&skip);
            let is_known = |voter: &Member| voter.node == group.node || group.guard.gate.may_send(voter.node);
            if is_stored && asked.iter().all(is_known) || Instant::now() >= deadline {
                return is_stored.then_some(()).ok_or(SkipError::Unknown);
            }
            let decision = SkipMessage::Decided { skips: BTreeSet::from([skip]), is_reply: true };
            group.exchange.send(group.id, group.node, decision);
            sleep(REPEAT / 4).await;
        }
    }
}

/// Repeats `request` until all `voters` have answered or the timeout elapses.
async fn collect(group: &Shared, voters: &[Member], request: Request) -> BTreeMap<NodeId, Vote> {
    let (mut arriving, mut votes) = (group.exchange.votes.subscribe(), BTreeMap::new());
    let deadline = Instant::now() + STEP_TIMEOUT;
    while votes.len() < voters.len() && Instant::now() < deadline {
        for voter in voters.iter().filter(|voter| !votes.contains_key(&voter.node)) {
            group.exchange.send(group.id, voter.node, SkipMessage::Request(request));
        }
        let repeat_at = Instant::now() + REPEAT;
        while votes.len() < voters.len()
            && let Ok(Ok((of, answered, from, storage, vote))) = timeout_at(repeat_at, arriving.recv()).await
        {
            let Some(voter) = voters.iter().find(|voter| voter.node == from) else { continue };
            if (of, answered) == (group.id, request) {
                // A new disk does not know what the node applied with its old one.
                let has_memory = request.is_forced || voter.storage.is_none_or(|known| known == storage);
                votes.insert(
                    from,
                    if has_memory { vote } else { Vote::Unable("its disk was replaced".into()) },
                );
            }
        }
    }
    votes
}

/// Succeeds if enough of the `voters` have confirmed.
fn tally(voters: &[Member], votes: &BTreeMap<NodeId, Vote>, force: bool) -> Result<(), SkipError> {
    let reason = |vote: Option<&Vote>| match vote {
        Some(Vote::Confirmed) => None,
        Some(Vote::Applied) => Some("has applied the command, which may have been acknowledged".to_string()),
        Some(Vote::AppliedEarlier) => {
            Some("applied the command before its last restart, so it may have been acknowledged".into())
        }
        Some(Vote::Applying) => Some("is still applying the command: restart it until it pauses".into()),
        Some(Vote::Unable(why)) => Some(format!("cannot confirm: {why}")),
        None => Some("did not answer: start it, with release 0.2.2 or later".into()),
    };
    let objections = voters.iter().filter_map(|voter| Some((voter.node, reason(votes.get(&voter.node))?)));
    let objections: Vec<_> = objections.collect();
    let tolerated = if force { (voters.len() - 1) / 2 } else { 0 };
    if objections.len() <= tolerated { Ok(()) } else { Err(SkipError::Unconfirmed { voters: objections }) }
}

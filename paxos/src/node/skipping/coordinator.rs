//! Runs an [`Agreement`] for the caller of [`Group::skip`].

use std::{collections::BTreeSet, format, string::String, time::Duration, vec::Vec};

use tokio::time::{Instant, sleep, timeout_at};

use super::voting::REPEAT;
use crate::{
    host::poison::Agreement,
    node::{group::Group, shared::Shared},
    recovery::poison::Skip,
    state_machine::ApplyCommand,
    types::NodeId,
    wire::skip::SkipMessage,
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
    /// Every member must have evidence that it never applied the command. With `force`, a majority of the voters
    /// is enough, and one confirms even if it may have applied the command before its last restart. That can lose
    /// a write that was acknowledged, and any replica whose state includes the command is
    /// [quarantined](crate::Quarantine).
    ///
    /// Returns when the decision is durable on this node and the voters that confirmed have acknowledged it,
    /// or have had three seconds to. Paused replicas continue at once; halted ones after a restart. The call
    /// is idempotent.
    ///
    /// A member has that evidence if it has run since before the command was chosen, or each of its processes since
    /// then has ended with a record of its progress. A graceful shutdown, a pause, a panic, an error and a stall
    /// leave one. An abort leaves one only in a command that the state machine says `may_be_slow`, or soon after a
    /// restart. The records are not synced, so they do not count after a reboot. On a system other than Linux,
    /// macOS and FreeBSD, every restart counts as one. A membership change after the command usually
    /// needs `force`, because a former member cannot be asked.
    ///
    /// The other commands in the slot are applied. A caller that still waits, or retries in its session
    /// (`paxos::sessions`), gets `ProposeError::Skipped`. The decision is permanent: it reaches every replica that
    /// joins or returns, and an offline replay (`paxos::replay`) follows it.
    /// A skip does not fix the bug, so stop the client that sent the command first.
    pub async fn skip(&self, command: &ApplyCommand, force: bool) -> Result<(), SkipError> {
        let group = &self.0;
        let membership = group.membership.borrow().clone();
        let skip = Skip::of(command);
        if membership.members.is_empty() || group.exchange.is_closed() {
            return Err(SkipError::Unavailable);
        }
        let mut agreement = Agreement::new(group.node, (self.fence().slot, &membership), skip, force);
        let mut is_agreed = group.guard.decided().contains(&skip);
        while !is_agreed {
            collect_votes(group, &mut agreement).await;
            is_agreed = agreement.end_step().map_err(|voters| SkipError::Unconfirmed { voters })?;
        }
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let is_stored = group.guard.decided().contains(&skip);
            let is_informed = |node| node == group.node || group.guard.gate.may_send(node);
            if is_stored && agreement.pending().all(is_informed) || Instant::now() >= deadline {
                return is_stored.then_some(()).ok_or(SkipError::Unknown);
            }
            group.send_skip(
                group.node,
                SkipMessage::Decided { skips: BTreeSet::from([skip]), is_reply: true },
            );
            sleep(REPEAT / 4).await;
        }
    }
}

/// Repeats the request until all members have answered or the timeout elapses.
async fn collect_votes(group: &Shared, agreement: &mut Agreement) {
    let mut arriving = group.exchange.votes.subscribe();
    let deadline = Instant::now() + STEP_TIMEOUT;
    while agreement.pending().count() > 0 && Instant::now() < deadline {
        agreement.pending().for_each(|node| group.send_skip(node, SkipMessage::Request(agreement.request())));
        let repeat_at = Instant::now() + REPEAT;
        while agreement.pending().count() > 0
            && let Ok(Ok((of, sender, answered, vote))) = timeout_at(repeat_at, arriving.recv()).await
        {
            if of == group.id {
                agreement.on_vote(sender, answered, vote);
            }
        }
    }
}

//! Describes poison commands, and skips them. The JSON field names are a stable interface.

use paxos::{
    ApplyCommand, Slot,
    node::{Group, Poison, PoisonState, SkipError},
};
use serde::{Deserialize, Serialize};

use super::{
    context::Context,
    outcome::{Outcome, Reason},
};

/// Where one group is stuck on a node.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PoisonReport {
    /// The group's number.
    pub group: u32,
    /// The slot that cannot be applied.
    pub slot: u64,
    /// `stalled`, `failed` or `paused`.
    pub state: String,
    /// What happened, and what to do.
    pub description: String,
    /// The commands that may be the cause.
    pub suspects: Vec<SuspectReport>,
}

/// A command that may be a poison command.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SuspectReport {
    /// Its slot.
    pub slot: u64,
    /// Distinguishes it from the other commands in the slot.
    pub id: String,
    /// The command's name and the start of its arguments.
    pub command: String,
}

pub(super) fn report(local: &Context<'_>, replica: &Group) -> Option<PoisonReport> {
    let Poison { state, slot, suspects, description, .. } = replica.poison().borrow().clone()?;
    let state = match state {
        // No command is at fault.
        PoisonState::Waiting => return None,
        PoisonState::Stalled => "stalled",
        PoisonState::Paused => "paused",
        _ => "failed",
    };
    let suspect = |it: &ApplyCommand| SuspectReport {
        slot: it.slot.0,
        id: it.id.to_string(),
        command: local.view.describe(it),
    };
    let suspects = suspects.iter().map(suspect).collect();
    Some(PoisonReport { group: replica.id().0, slot: slot.0, state: state.into(), description, suspects })
}

/// Skips the suspect in `slot`, which `id` selects if there are several. `None` if the group is not stuck
/// there.
pub(super) async fn skip(replica: &Group, slot: Slot, id: Option<&str>, force: bool) -> Option<Outcome> {
    let poison = replica.poison().borrow().clone()?;
    let refused = |why: String| Some(Outcome::failure(replica, Reason::Refused, why));
    if matches!(poison.state, PoisonState::Stalled | PoisonState::Waiting) && poison.slot == slot {
        return refused(poison.description);
    }
    let is_selected = |it: &&ApplyCommand| it.slot == slot && id.is_none_or(|id| id == it.id.to_string());
    let command = match poison.suspects.iter().filter(is_selected).collect::<Vec<_>>()[..] {
        [] => return None,
        [command] => command,
        _ => return refused(format!("slot {slot} holds several suspects; select one with --command")),
    };
    Some(match replica.skip(command, force).await {
        Ok(()) => Outcome { changed: Some(true), ..Outcome::success(replica) },
        Err(error @ SkipError::Unknown) => Outcome::failure(replica, Reason::Unknown, error.to_string()),
        Err(error @ SkipError::Unconfirmed { .. }) if !force => {
            let why =
                format!("{error}. To skip it although that can lose an acknowledged write, add --force");
            Outcome::failure(replica, Reason::Refused, why)
        }
        Err(error) => Outcome::failure(replica, Reason::Refused, error.to_string()),
    })
}

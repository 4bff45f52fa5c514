//! Describes poison commands, and skips them. The JSON field names of `KV.SKIP` are a stable interface.

use kvstore_engine::{codec, op};
use paxos::{
    ApplyCommand, Slot,
    node::{Group, Poison, PoisonState, SkipError},
    sessions::Command,
};
use serde::{Deserialize, Serialize};

use super::outcome::{Outcome, Reason};
use crate::cluster::Replica;

/// How many of a command's arguments are shown, and how many bytes of each.
const SHOWN_ARGUMENTS: usize = 4;
const SHOWN_BYTES: usize = 48;

/// Where one group is stuck on this node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PoisonReport {
    pub(crate) group: u32,
    pub(crate) slot: u64,
    /// `stalled`, `failed` or `paused`.
    pub(crate) state: String,
    pub(crate) description: String,
    pub(crate) suspects: Vec<SuspectReport>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SuspectReport {
    pub(crate) slot: u64,
    pub(crate) id: String,
    /// The command's name and the start of its arguments.
    pub(crate) command: String,
}

pub(crate) fn report(replica: &Replica) -> Option<PoisonReport> {
    let Poison { state, slot, suspects, description, .. } = replica.poison()?;
    let state = match state {
        PoisonState::Stalled => "stalled",
        PoisonState::Paused => "paused",
        _ => "failed",
    };
    let suspect = |it: &ApplyCommand| SuspectReport {
        slot: it.slot.0,
        id: it.id.to_string(),
        command: summary(it, SHOWN_ARGUMENTS),
    };
    let suspects = suspects.iter().map(suspect).collect();
    Some(PoisonReport { group: replica.id().0, slot: slot.0, state: state.into(), description, suspects })
}

/// The name of a logged command, followed by up to `count` arguments as escaped text.
fn summary(command: &ApplyCommand, count: usize) -> String {
    let Some(Command::Call(_, payload) | Command::Bare(payload)) = Command::decode(&command.payload) else {
        return "(session management)".into();
    };
    let Ok((code, operands)) = codec::decode(&payload) else { return "(malformed)".into() };
    let mut summary = match op::by_opcode(code).map(|operation| operation.command.name) {
        _ if code == op::EXEC.code => "EXEC".into(),
        // Internal operations may hold password hashes.
        None | Some("") => return format!("(operation {code})"),
        Some(name) => name.to_uppercase(),
    };
    for operand in operands.take(count) {
        let (shown, rest) = operand.split_at(operand.len().min(SHOWN_BYTES));
        summary =
            format!("{summary} \"{}{}\"", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." });
    }
    summary
}

/// Logs the names of a group's poison commands, which the library cannot decode. Never returns.
pub(crate) async fn log_suspects(group: Group) {
    let mut poison = group.poison();
    loop {
        for suspect in poison.borrow_and_update().iter().flat_map(|poison| &poison.suspects) {
            let (id, slot, name) = (suspect.id, suspect.slot, summary(suspect, 0));
            tracing::error!(group = %group.id(), "command {id} in slot {slot} is {name}; see 'kvstore skip'");
        }
        // Cannot fail, since `group` holds the sender.
        let _ = poison.changed().await;
    }
}

/// Skips the suspect in `slot`, which `id` selects if there are several. `None` if the group is not stuck
/// there.
pub(crate) async fn skip(replica: &Replica, slot: Slot, id: Option<&str>, force: bool) -> Option<Outcome> {
    let poison = replica.poison()?;
    let refused = |why: String| Some(Outcome::failure(replica, Reason::Refused, why));
    if poison.state == PoisonState::Stalled && poison.slot == slot {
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
        Err(error) => Outcome::failure(replica, Reason::Refused, error.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use paxos::{Ballot, ProposalId};

    use super::*;

    #[test]
    fn a_summary_is_one_short_line_of_text() {
        let long = "x".repeat(100);
        let payload = codec::encoded(0, op::SET.code, [&b"a\r\n\x1b\""[..], long.as_bytes()]).freeze();
        let payload = Command::Bare(payload).encode();
        let command =
            ApplyCommand { slot: Slot(1), ballot: Ballot::ZERO, id: ProposalId::default(), payload };
        assert_eq!(summary(&command, 0), "SET");
        assert_eq!(summary(&command, 4), format!(r#"SET "a\r\n\x1b\"" "{}...""#, &long[..SHOWN_BYTES]));
    }
}

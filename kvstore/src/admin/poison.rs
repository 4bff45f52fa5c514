//! Describes poison commands.

use kvstore_engine::{codec, op};
use paxos::{ApplyCommand, Group, sessions::Command};

use crate::backup::logged::{SHOWN_ARGUMENTS, quote};

pub(super) fn describe(command: &ApplyCommand) -> String {
    summary(command, SHOWN_ARGUMENTS)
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
        summary = format!("{summary} {}", quote(operand));
    }
    summary
}

/// Logs the names of a group's poison commands, which the library cannot decode. Never returns.
pub(crate) async fn log_suspects(group: Group) {
    let mut poison = group.poison();
    loop {
        for suspect in poison.borrow_and_update().iter().flat_map(|poison| &poison.suspects) {
            let id = suspect.id;
            let slot = suspect.slot;
            let name = summary(suspect, 0);
            tracing::error!(group = %group.id(), "command {id} in slot {slot} is {name}; see 'kvstore skip'");
        }
        // Cannot fail, since `group` holds the sender.
        let _ = poison.changed().await;
    }
}

#[cfg(test)]
mod tests {
    use paxos::{Ballot, ProposalId, Slot};

    use super::*;

    #[test]
    fn a_summary_is_one_short_line_of_text() {
        let long = "x".repeat(100);
        let payload = codec::encoded(0, op::SET.code, [&b"a\r\n\x1b\""[..], long.as_bytes()]).freeze();
        let payload = Command::Bare(payload).encode();
        let command =
            ApplyCommand { slot: Slot(1), ballot: Ballot::ZERO, id: ProposalId::default(), payload };
        assert_eq!(summary(&command, 0), "SET");
        assert_eq!(summary(&command, 4), format!(r#"SET "a\r\n\x1b\"" "{}...""#, &long[..48]));
    }
}

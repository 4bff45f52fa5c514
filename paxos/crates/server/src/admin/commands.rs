//! Shows the commands of a service to an operator.

use paxos::{ApplyCommand, service};

/// How much of a poison command is shown.
const SHOWN_CHARACTERS: usize = 200;
/// A larger command is shown without decoding it.
const MAX_DECODED_BYTES: usize = 64 << 10;

/// The start of a command on one line: as JSON if it is a typed command, and otherwise as escaped bytes.
pub(crate) fn describe(command: &ApplyCommand) -> String {
    describe_payload(service::payload(&command.payload).unwrap_or(&command.payload))
}

pub(crate) fn describe_payload(payload: &[u8]) -> String {
    let decoded = Some(payload).filter(|it| it.len() <= MAX_DECODED_BYTES).and_then(readable);
    shorten(
        decoded
            .unwrap_or_else(|| payload.escape_ascii().take(SHOWN_CHARACTERS + 1).map(char::from).collect()),
    )
}

/// Like [`describe`], if the whole text of the command contains `part`.
pub(crate) fn describe_matching(command: &ApplyCommand, part: &str) -> Option<String> {
    let text = service::payload(&command.payload).and_then(readable);
    let text = text.unwrap_or_else(|| command.payload.escape_ascii().to_string());
    text.contains(part).then(|| shorten(text))
}

fn readable(payload: &[u8]) -> Option<String> {
    #[cfg(feature = "sql")]
    if let Some(builtin) = paxos_backends::internal::describe_builtin(payload) {
        return Some(builtin);
    }
    json(payload)
}

fn json(mut payload: &[u8]) -> Option<String> {
    let value: ciborium::Value = ciborium::from_reader(&mut payload).ok()?;
    serde_json::to_string(&value).ok().filter(|json| payload.is_empty() && !json.contains(char::is_control))
}

fn shorten(text: String) -> String {
    match text.char_indices().nth(SHOWN_CHARACTERS) {
        Some((end, _)) => format!("{}...", text.split_at(end).0),
        None => text,
    }
}

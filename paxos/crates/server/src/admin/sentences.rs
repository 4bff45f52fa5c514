//! The alarms of [`Report::alarms`](super::Report::alarms), which are sentences.
//!
//! Each has the alarm's text, and for some kinds the program's advice. No code decides by a sentence.

use paxos::alarm::AlarmKind;

use super::report::AlarmReport;
use crate::program::Program;

pub(super) const EXPORT: &str = "backup save FILE --data-dir DIR";
const KEEP_FILES: &str = "; do not delete its files, which may hold the only copy of some writes. If a majority of the \
    voters is healthy, stop the node, move its data directory away with any files of the state machine, and start it empty";

/// How the sentence of a kind starts, after any "group N ", and how it ends.
fn wording(program: Program, kind: AlarmKind, peer: Option<u64>) -> (String, String) {
    let diff = format!("; see '{program} member diff'");
    let (start, end) = match kind {
        AlarmKind::Quarantined => {
            ("has halted: ", format!("{KEEP_FILES}. To export its data: {program} {EXPORT}"))
        }
        AlarmKind::Paused => ("has halted: paused before ", String::new()),
        AlarmKind::PoisonCommand => ("cannot apply slot ", format!(": see '{program} skip'")),
        AlarmKind::Waiting => ("is stalled: the state machine waits", String::new()),
        AlarmKind::Withheld => ("answers no clients", String::new()),
        AlarmKind::Standby => ("is on standby: ", String::new()),
        AlarmKind::StateDisputed => {
            return (
                "has different data here than on another node, and no majority confirms it".into(),
                diff,
            );
        }
        AlarmKind::StateDiffers => ("", diff),
        AlarmKind::StateReplaced => {
            ("", format!("; check that nothing is missing, and run '{program} member dismiss ID'"))
        }
        AlarmKind::Copied => (
            "",
            format!(
                ". If they cannot answer and the copy is current, run '{program} member trust --data-dir DIR' on its machine"
            ),
        ),
        AlarmKind::DirectoryLost => (
            "",
            format!(
                ". Put them back, or run '{program} backup save FILE --rescue ENDPOINT' before you stop the node, and then rebuild it"
            ),
        ),
        AlarmKind::NoMajority => ("group ", ": start them, or recover the cluster".into()),
        AlarmKind::WitnessBehind => {
            return (format!("witness {} is behind", peer.unwrap_or_default()), String::new());
        }
        AlarmKind::CertificateRejected => ("other nodes reject this node's TLS certificate: ", String::new()),
        AlarmKind::HandshakeFails => ("it cannot connect to node ", String::new()),
        AlarmKind::NotReady => ("not ready: ", String::new()),
        _ => ("", String::new()),
    };
    (start.into(), end)
}

pub(crate) fn write(program: Program, alarm: &AlarmReport) -> String {
    let kind = alarm.kind().unwrap_or(AlarmKind::Application);
    let (start, end) = wording(program, kind, alarm.peer);
    let start = if alarm.text.starts_with(&start) { "" } else { &start };
    format!("{}{start}{}{end}", alarm.subject(), alarm.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sentence_has_its_subject_its_start_once_and_the_advice() {
        for (kind, group, text, expected) in [
            (
                AlarmKind::PoisonCommand,
                Some(4),
                "cannot apply slot 5",
                "group 4 cannot apply slot 5: see 'test skip'",
            ),
            (
                AlarmKind::Standby,
                Some(4),
                "it has just started",
                "group 4 is on standby: it has just started",
            ),
            (AlarmKind::NotReady, None, "it is loading", "not ready: it is loading"),
            (AlarmKind::Application, None, "any text", "any text"),
        ] {
            let alarm = AlarmReport { kind: kind.name().into(), group, peer: None, text: text.into() };
            assert_eq!(write(Program::new("test"), &alarm), expected);
        }
    }
}

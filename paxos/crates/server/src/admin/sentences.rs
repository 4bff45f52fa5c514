//! The alarms of [`Report::alarms`](super::Report::alarms), which are sentences.
//!
//! Releases up to 0.2.5 report nothing else, and their `status` decides by the start or the end of a sentence. This module
//! adds those markers to our alarms, whatever their wording, and recognizes them in the reports of such nodes. No other
//! code reads an alarm's text.

use paxos::alarm::AlarmKind;

use super::report::AlarmReport;
use crate::program::Program;

pub(super) const EXPORT: &str = "backup save FILE --data-dir DIR";
const KEEP_FILES: &str = "; do not delete its files, which may hold the only copy of some writes. If a majority of the \
    voters is healthy, stop the node, move its data directory away with any files of the state machine, and start it empty";
const DISPUTED: &str = ", and no majority confirms it";
const NO_MAJORITY: &str = ": start them, or recover the cluster";

/// The kinds that a reader recognizes. A start precedes those that it extends.
const MARKED: [AlarmKind; 13] = [
    AlarmKind::Quarantined,
    AlarmKind::Paused,
    AlarmKind::PoisonCommand,
    AlarmKind::Waiting,
    AlarmKind::Withheld,
    AlarmKind::Standby,
    AlarmKind::StateDisputed,
    AlarmKind::StateDiffers,
    AlarmKind::NoMajority,
    AlarmKind::WitnessBehind,
    AlarmKind::CertificateRejected,
    AlarmKind::HandshakeFails,
    AlarmKind::NotReady,
];

/// How the sentence of a kind starts, after any "group N ", and how it ends.
fn markers(program: Program, kind: AlarmKind, peer: Option<u64>) -> (String, String) {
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
            return (format!("has different data here than on another node{DISPUTED}"), diff);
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
        AlarmKind::DirectoryLost => {
            ("", ". Put them back, or save a backup before you stop the node, and then rebuild it".into())
        }
        AlarmKind::NoMajority => ("group ", NO_MAJORITY.into()),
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
    let (start, end) = markers(program, kind, alarm.peer);
    let start = if alarm.text.starts_with(&start) { "" } else { &start };
    let sentence = format!("{}{start}{}{end}", alarm.subject(), alarm.text);
    // A text may quote a client, whose words must not pass for a marker.
    let is_ending = |marker: &str| end.is_empty() && sentence.ends_with(marker);
    let stop = if [EXPORT, "skip'", "member diff'", "or recover the cluster"].into_iter().any(is_ending) {
        "."
    } else {
        ""
    };
    let sentence = if kind == AlarmKind::StateDisputed {
        sentence
    } else {
        sentence.replace(DISPUTED, ", which no majority confirms")
    };
    sentence + stop
}

/// A sentence without markers counts as the application's.
pub(super) fn read(program: Program, sentence: &str) -> AlarmReport {
    let in_group = number_after::<u32>("group ", sentence);
    let peer = number_after::<u64>("witness ", sentence).map(|(peer, _)| peer);
    let recognize = |kind: AlarmKind| {
        let is_of_group = kind <= AlarmKind::StateDiffers;
        let (group, rest) =
            if is_of_group { in_group.map(|(group, rest)| (Some(group), rest))? } else { (None, sentence) };
        let (start, end) = markers(program, kind, peer);
        let text = rest.strip_suffix(&end).filter(|text| text.starts_with(&start))?;
        let text = if kind == AlarmKind::NotReady { text.strip_prefix(&start)? } else { text };
        Some(AlarmReport { kind: kind.name().into(), group, peer, text: text.into() })
    };
    MARKED.into_iter().find_map(recognize).unwrap_or_else(|| AlarmReport {
        kind: AlarmKind::Application.name().into(),
        group: None,
        peer: None,
        text: sentence.into(),
    })
}

/// The number that follows `word`, and the rest of the sentence.
fn number_after<'a, N: std::str::FromStr>(word: &str, sentence: &'a str) -> Option<(N, &'a str)> {
    let (number, rest) = sentence.strip_prefix(word)?.split_once(' ')?;
    Some((number.parse().ok()?, rest))
}

#[cfg(test)]
mod tests {
    use paxos::{Quarantine, Slot};

    use super::*;

    const PROGRAM: Program = Program::new("test");

    fn alarm(kind: AlarmKind, text: &str) -> AlarmReport {
        let group = (kind <= AlarmKind::IdempotencyKeys).then_some(4);
        let peer = (kind == AlarmKind::WitnessBehind).then_some(3);
        AlarmReport { kind: kind.name().into(), group, peer, text: text.into() }
    }

    /// What the `status` of release 0.2.5 takes a sentence for.
    fn as_released(sentence: &str) -> Vec<AlarmKind> {
        let rules = [
            (
                AlarmKind::Quarantined,
                sentence.starts_with("group 4 has halted") && sentence.ends_with(EXPORT),
            ),
            (AlarmKind::PoisonCommand, sentence.ends_with("see 'test skip'")),
            (AlarmKind::Standby, sentence.starts_with("group 4 is on standby: ")),
            (AlarmKind::StateDisputed, sentence.contains(", and no majority confirms it")),
            (AlarmKind::NoMajority, sentence.ends_with("start them, or recover the cluster")),
            (AlarmKind::WitnessBehind, sentence.starts_with("witness 3 is behind")),
            (
                AlarmKind::CertificateRejected,
                sentence.starts_with("other nodes reject this node's TLS certificate: "),
            ),
            (AlarmKind::HandshakeFails, sentence.starts_with("it cannot connect to node ")),
            (AlarmKind::NotReady, sentence.starts_with("not ready: ")),
        ];
        rules.into_iter().filter_map(|(kind, matches)| matches.then_some(kind)).collect()
    }

    #[test]
    fn no_wording_and_no_quotation_changes_what_a_sentence_is_taken_for() {
        let quotations = [EXPORT, "see 'test skip'", "; see 'test member diff'", DISPUTED, NO_MAJORITY]
            .map(|it| format!("has halted: no key {it}"));
        let is_new = |kind| {
            matches!(
                kind,
                AlarmKind::Paused | AlarmKind::Waiting | AlarmKind::Withheld | AlarmKind::StateDiffers
            )
        };
        for &kind in AlarmKind::ALL {
            for text in quotations.iter().map(String::as_str).chain(["is reworded"]) {
                let sentence = write(PROGRAM, &alarm(kind, text));
                let marked = MARKED.contains(&kind).then_some(kind);
                assert_eq!(
                    read(PROGRAM, &sentence).kind(),
                    marked.or(Some(AlarmKind::Application)),
                    "{sentence}"
                );
                assert_eq!(
                    as_released(&sentence),
                    Vec::from_iter(marked.filter(|it| !is_new(*it))),
                    "{sentence}"
                );
            }
        }
    }

    #[test]
    fn the_sentences_of_an_older_node_are_recognized_and_written_back_unchanged() {
        let quarantine = Quarantine::RolledBack { slot: Slot(9) };
        for (kind, sentence) in [
            (
                AlarmKind::Quarantined,
                &*format!("group 4 has halted: {quarantine}. To export its data: test {EXPORT}"),
            ),
            (AlarmKind::Paused, "group 4 has halted: paused before command 1.1.1 in slot 5: it panicked"),
            (AlarmKind::PoisonCommand, "group 4 cannot apply slot 5: see 'test skip'"),
            (
                AlarmKind::Waiting,
                "group 4 is stalled: the state machine waits, and continues once this is resolved: full",
            ),
            (AlarmKind::Withheld, "group 4 answers no clients, because this replica withholds its state"),
            (AlarmKind::Standby, "group 4 is on standby: it has just started"),
            (
                AlarmKind::StateDisputed,
                "group 4 has different data here than on another node, and no majority confirms it; see 'test member diff'",
            ),
            (
                AlarmKind::NoMajority,
                "group 4 has no majority, because nodes 1, 2 are down: start them, or recover the cluster",
            ),
            (AlarmKind::WitnessBehind, "witness 3 is behind: it is starting"),
            (
                AlarmKind::CertificateRejected,
                "other nodes reject this node's TLS certificate: it has expired",
            ),
            (AlarmKind::HandshakeFails, "it cannot connect to node 2 (unknown issuer)"),
            (AlarmKind::NotReady, "not ready: it is loading"),
            (AlarmKind::Application, "group 4 has halted: the state machine failed"),
        ] {
            let alarm = read(PROGRAM, sentence);
            assert_eq!((alarm.kind(), &*write(PROGRAM, &alarm)), (Some(kind), sentence));
        }
    }
}

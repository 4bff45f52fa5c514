//! The transitions of [`Trust`] and of [`State`], as tables.

use std::{format, string::String, time::Duration, vec, vec::Vec};

use super::{
    record::{Aside, Record, Saved},
    state::{CopyFailure, Event, Machine, Situation, State},
    trust::{Evidence, Trust},
};
use crate::{
    host::audit::{Depth, Replay, Review, Ruling, Vote},
    types::{NodeId, Slot, Time},
    wire::audit::Round,
};

const WAIT: Duration = Duration::from_secs(5);

fn at(seconds: u64) -> Time {
    Time::at(Duration::from_secs(seconds))
}

fn ruling(vote: Vote) -> Ruling {
    let differs = !matches!(vote, Vote::Open | Vote::Confirmed(_));
    Ruling {
        round: Round { slot: Slot(9), nonce: 0 },
        difference: differs.then_some(Depth::Digest),
        best_match: if let Vote::Confirmed(depth) = vote { Some(depth) } else { None },
        vote,
        review: Review::Passed,
        is_stable: false,
        declines_repair: false,
    }
}

fn evidence(name: &str) -> Evidence {
    let round = |vote| Evidence::Round(ruling(vote));
    match name {
        "majority" => round(Vote::Confirmed(Depth::Exact)),
        "majority-of-digests" => round(Vote::Confirmed(Depth::Digest)),
        "one-peer" => Evidence::Round(Ruling { best_match: Some(Depth::Exact), ..ruling(Vote::Open) }),
        "one-digest" => Evidence::Round(Ruling { best_match: Some(Depth::Digest), ..ruling(Vote::Open) }),
        "pending" => round(Vote::Pending(WAIT)),
        "tie" => round(Vote::Disputed),
        "tie-of-rows" => Evidence::Round(Ruling { difference: Some(Depth::Exact), ..ruling(Vote::Disputed) }),
        "outvoted" => round(Vote::Outvoted("why")),
        "refuted" => round(Vote::Refuted(vec![NodeId(2), NodeId(3)])),
        "declined" => Evidence::Round(Ruling { declines_repair: true, ..ruling(Vote::Refuted(vec![])) }),
        "silence" => Evidence::Silence,
        "replay" => Evidence::NewDisk,
        "other-executable" => Evidence::Replayed(Replay::Unchecked),
        "inherited" => Evidence::Replayed(Replay::Inherited(Slot(5))),
        "one-is-missing" => {
            Evidence::Round(Ruling { review: Review::Open, ..ruling(Vote::Confirmed(Depth::Exact)) })
        }
        "equals-rewritten" => {
            Evidence::Round(Ruling { review: Review::Rewritten(Slot(9)), ..ruling(Vote::Open) })
        }
        "reproduced" => Evidence::Replayed(Replay::Accepted),
        "rewritten" => Evidence::Replayed(Replay::Differs(Slot(9))),
        "checksums-lost" => Evidence::ChecksumsLost,
        "alone" => Evidence::NothingToCompare,
        "no-reports" => Evidence::NoPeerReports,
        "last-copy" => Evidence::LastCopy,
        "kept" => Evidence::Kept,
        "requested" => Evidence::Requested,
        "dismissed" => Evidence::Dismissed,
        "caught-up" => Evidence::Restored { is_adopted: false },
        "adopted" => Evidence::Restored { is_adopted: true },
        _ => panic!("unknown evidence {name}"),
    }
}

#[test]
fn a_state_serves_until_a_difference_is_known_and_again_once_it_is_confirmed_or_chosen() {
    // Each piece of evidence comes three seconds after the one before it.
    for (history, expected) in [
        ("majority", "Serving"),
        ("pending", "Serving"),
        ("pending silence", "Serving"),
        ("pending silence silence", "Disputed"),
        ("pending pending silence", "Disputed"),
        ("pending majority-of-digests silence silence", "Serving"),
        ("tie", "Disputed"),
        ("tie pending", "Disputed"),
        ("tie one-peer", "Disputed"),
        ("tie no-reports", "Disputed"),
        ("tie majority-of-digests", "Serving"),
        ("tie alone", "Serving"),
        ("tie-of-rows majority-of-digests", "Disputed"),
        ("tie-of-rows tie majority-of-digests", "Disputed"),
        ("tie-of-rows majority", "Serving"),
        ("tie requested", "Serving"),
        ("tie kept tie silence", "Serving"),
        ("tie kept outvoted", "Disputed"),
        ("tie kept majority tie", "Disputed"),
        ("outvoted", "Withheld"),
        ("outvoted pending", "Withheld"),
        ("outvoted requested", "Withheld"),
        ("outvoted tie", "Withheld"),
        ("outvoted last-copy", "Disputed"),
        ("outvoted majority", "Serving"),
        ("outvoted kept", "Disputed"),
        ("outvoted kept refuted pending", "Disputed"),
        ("outvoted kept tie", "Serving"),
        ("outvoted kept majority", "Serving"),
        ("outvoted dismissed", "Withheld"),
        ("declined silence silence silence", "Serving"),
        ("replay", "Unconfirmed"),
        ("replay majority-of-digests one-digest silence silence", "Unconfirmed"),
        ("replay one-peer", "Serving"),
        ("replay majority", "Serving"),
        ("replay no-reports", "Serving"),
        ("replay caught-up", "Serving"),
        ("replay pending", "Unconfirmed"),
        ("replay tie majority-of-digests", "Disputed"),
        ("other-executable majority alone no-reports", "Unconfirmed"),
        ("other-executable reproduced", "Serving"),
        ("other-executable caught-up", "Serving"),
        ("other-executable rewritten majority one-peer alone no-reports last-copy requested", "Withheld"),
        ("other-executable inherited one-is-missing pending caught-up", "Unconfirmed"),
        ("inherited majority", "Serving"),
        ("inherited one-is-missing no-reports", "Serving"),
        ("inherited alone", "Serving"),
        ("inherited declined", "Serving"),
        ("inherited outvoted", "Withheld"),
        ("inherited equals-rewritten majority", "Withheld"),
        ("inherited majority equals-rewritten", "Serving"),
        ("rewritten kept", "Serving"),
        ("rewritten adopted", "Unconfirmed"),
        ("outvoted other-executable rewritten majority", "Serving"),
        ("checksums-lost", "Unverified"),
        ("checksums-lost majority-of-digests no-reports last-copy silence silence", "Unverified"),
        ("checksums-lost one-peer", "Serving"),
        ("checksums-lost alone", "Serving"),
        ("checksums-lost kept", "Serving"),
        ("tie checksums-lost majority-of-digests", "Disputed"),
        ("refuted caught-up", "Unconfirmed"),
        ("tie adopted", "Unconfirmed"),
        ("adopted", "Unconfirmed"),
        ("adopted majority", "Serving"),
    ] {
        let steps = (0..).step_by(3).zip(history.split(' '));
        let trust =
            steps.fold(Trust::Confirmed, |trust, (time, name)| trust.after(&evidence(name), at(time)));
        assert_eq!(format!("{:?}", trust.condition()), expected, "{history}: {trust:?}");
    }
}

/// Runs a script on node 1 of three, and returns its condition and the names of its effects, apart from its questions.
/// A number is a tick after that many more seconds, and a word with `:` changes the situation.
fn run(script: &str) -> String {
    let mut situation = Situation {
        now: at(0),
        other_voters: Some(vec![NodeId(2), NodeId(3)]),
        is_voter: true,
        leads: false,
        has_left: false,
        has_snapshots: true,
        machine: Machine::Idle,
        reached: Slot(9),
        record: Record::Durable,
        fetched: 0,
    };
    let mut state = State::new(&Saved::default(), situation.now);
    let mut effects = Vec::new();
    for word in script.split(' ') {
        let answer = |node, is_healthy| Event::Answer { from: NodeId(node), is_healthy };
        let event = match word {
            _ if let Some(name) = word.strip_prefix(':') => {
                change(&mut situation, name);
                continue;
            }
            "restart" => {
                state = State::new(&state.saved(), situation.now);
                continue;
            }
            _ if let Ok(seconds) = word.parse() => {
                situation.now = situation.now.plus(Duration::from_secs(seconds));
                Event::Tick
            }
            "stable-refuted" => {
                Event::Evidence(Evidence::Round(Ruling { is_stable: true, ..ruling(Vote::Refuted(vec![])) }))
            }
            "damaged" => Event::Damaged("why".into()),
            "healthy" => Event::Healthy,
            "adopt" => Event::Adopt(NodeId(2)),
            "keep" => Event::Keep,
            "snapshot" => Event::SnapshotArrives,
            "2-well" => answer(2, true),
            "2-ill" => answer(2, false),
            "3-ill" => answer(3, false),
            "copied" => Event::SetAside(Ok(Aside { slot: Slot(9), is_second: false })),
            "unreadable" => Event::SetAside(Err(CopyFailure::Unreadable("why".into()))),
            "restored" => Event::Restored,
            _ => Event::Evidence(evidence(word)),
        };
        effects.extend(state.step(event, &situation).iter().map(|effect| format!("{effect:?}")));
    }
    let names = effects.iter().filter_map(|effect| effect.split('(').next()).filter(|name| *name != "Ask");
    let report = state.replaced.is_some().then_some("reported");
    let condition = format!("{:?}", state.condition());
    [condition.as_str()].into_iter().chain(names).chain(report).collect::<Vec<_>>().join(" ")
}

fn change(situation: &mut Situation, name: &str) {
    match name {
        "leads" => situation.leads = true,
        "new" => situation.is_voter = false,
        "alone" => situation.other_voters = Some(vec![]),
        "no-snapshots" => situation.has_snapshots = false,
        "busy" => situation.machine = Machine::Busy,
        "broken" => situation.machine = Machine::Broken,
        "restoring" => situation.machine = Machine::Restoring,
        "unsaved" => situation.record = Record::Pending,
        "unsavable" => situation.record = Record::Failed,
        _ => panic!("unknown name {name}"),
    }
}

#[test]
fn a_state_is_replaced_only_with_proof_or_on_request_and_after_it_has_been_set_aside() {
    for (script, expected) in [
        ("refuted 0", "Withheld SetAside"),
        ("refuted :busy 0", "Withheld"),
        ("refuted 0 copied 0", "Withheld SetAside Fetch"),
        ("refuted 0 copied 0 restored", "Unconfirmed SetAside Fetch Repaired reported"),
        ("refuted 0 copied restart 0", "Withheld SetAside Fetch"),
        ("refuted 0 copied :unsaved 0", "Withheld SetAside"),
        ("refuted 0 copied :unsavable 0", "Withheld SetAside"),
        ("refuted 0 unreadable 0", "Withheld SetAside"),
        (":leads refuted 0", "Withheld HandOver"),
        (":no-snapshots stable-refuted", "Withheld Quarantine"),
        (":no-snapshots refuted 0 60", "Withheld"),
        ("outvoted 0 2-well 60 restart 60", "Withheld"),
        ("tie 0 2-well 60 restart 60", "Disputed"),
        ("declined 0 60", "Serving"),
        ("keep refuted 0", "Disputed"),
        ("tie keep restart tie 0", "Serving"),
        // One of the replicas that refuse must lead.
        (":leads tie 0 2-ill 1", "Disputed"),
        (":leads checksums-lost 0 2-well 1", "Unverified HandOver"),
        // The last copy.
        ("refuted 0 copied 0 2-ill 3-ill 1", "Disputed SetAside Fetch"),
        ("outvoted 0 2-ill 3-ill 1", "Disputed"),
        ("damaged 0 2-ill 3-ill :busy 1", "Serving SetAside"),
        ("damaged :busy 0 2-ill 1", "Withheld"),
        ("damaged :busy 0 2-ill 3-ill 1 2-well 1 damaged", "Withheld"),
        ("tie damaged :busy 0 2-ill 3-ill 1", "Disputed"),
        (":alone damaged 0", "Serving"),
        (":alone damaged healthy :broken 0", "Serving"),
        (":alone :broken damaged", "Serving Halt"),
        // Damage.
        ("damaged 0 unreadable 0 restored", "Serving SetAside Fetch Repaired"),
        (":broken damaged 0", "Withheld Fetch"),
        ("tie :broken damaged 0 restored", "Unconfirmed Fetch Repaired reported"),
        ("damaged keep", "Withheld"),
        // A rebuild.
        (":new replay outvoted 0 copied 0 restored", "Serving SetAside Fetch Repaired"),
        (":new replay tie 0 copied 0 2-ill 3-ill 1 tie", "Disputed SetAside Fetch"),
        ("replay outvoted 0", "Withheld"),
        // Operators.
        ("tie adopt 0 copied 0 restored", "Unconfirmed SetAside Fetch Repaired"),
        ("adopt 0 copied 0 10", "Serving SetAside Fetch"),
        ("tie adopt 0 copied 0 10", "Disputed SetAside Fetch"),
        ("outvoted adopt restart 0", "Withheld"),
        ("refuted 0 copied 0 keep 0", "Disputed SetAside Fetch"),
        ("refuted :restoring keep", "Withheld"),
        // A replica that falls behind.
        ("snapshot restored", "Serving"),
        (
            "tie snapshot 0 copied 0 snapshot restored",
            "Unconfirmed RefuseSnapshot SetAside Fetch Repaired reported",
        ),
    ] {
        assert_eq!(run(script), expected, "{script}");
    }
}

#[test]
fn a_fourth_repair_waits_for_an_hour() {
    let three = "damaged 0 copied 0 restored ".repeat(3);
    let fetches = |script: &str| run(&format!("{three}{script}")).matches("Fetch").count();
    assert_eq!([fetches(":broken damaged 3599"), fetches(":broken damaged 3600")], [3, 4]);
}

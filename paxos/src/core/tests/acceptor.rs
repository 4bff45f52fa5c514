//! Promises, votes, grants and a follower's reads.

use alloc::vec;

use super::subject::{HIGHER, LEASE, LOWER, OWN, Subject, accept, replacement, voters};
use crate::{
    core::{Input, LogHash, Message, Output, Token, catch_up::Restraint},
    types::{Ballot, Entry, NodeId, Slot, StorageId, Time},
};

fn heartbeat(ballot: Ballot, chosen: u64) -> Message {
    Message::Heartbeat {
        ballot,
        start: Slot(1),
        chosen: Slot(chosen),
        round: 1,
        lease: LEASE,
        checkpoint: LogHash::default(),
    }
}

#[test]
fn a_damaged_vote_is_reported_and_does_not_raise_the_commit_index() {
    let mut node = Subject::with(|start| start.damaged = vec![Slot(3)]);
    node.hear(2, Message::Prepare { ballot: HIGHER, from: Slot(1), released: None });
    assert!(
        matches!(node.sent("promise"), Some(Message::Promise { chosen: Slot::ZERO, reported, .. }) if reported.damaged == [Slot(3)])
    );
}

#[test]
fn a_second_entry_for_one_slot_and_ballot_is_not_committed() {
    let mut node = Subject::new();
    node.hear(2, accept(1, Entry::NOOP, 0));
    node.hear(2, accept(1, replacement(), 1));
    assert!(node.has_alarm("TwoValues") && node.chosen() == 0);
}

#[test]
fn a_lower_leader_is_refused_and_one_with_this_nodes_id_is_ignored() {
    let mut node = Subject::new();
    node.hear(1, heartbeat(OWN, 0));
    assert_eq!(node.replica.base.leader(), None);
    node.hear(2, accept(1, Entry::NOOP, 0));
    node.hear(2, heartbeat(LOWER, 1));
    node.replica.base.on_leader_commit_index(LOWER, Slot(1));
    assert!(node.sent("refuse").is_some() && node.chosen() == 0);
}

#[test]
fn an_unknown_node_is_barred_only_as_a_leader_that_is_not_ahead() {
    let stranger = (NodeId(9), StorageId(9));
    let base = Subject::new().replica.base;
    let messages = [heartbeat(HIGHER, 0), heartbeat(HIGHER, 1), Message::ReadIndex { token: 1 }];
    assert_eq!(messages.map(|it| base.is_barred(stranger, &it)), [true, false, false]);
    let joining = Subject::with(|start| start.membership.membership = voters(0, &[]));
    assert!(!joining.replica.base.is_barred(stranger, &heartbeat(HIGHER, 0)));
}

#[test]
fn a_membership_from_another_bootstrap_does_not_bar_a_voter() {
    let mut node = Subject::new();
    let mut membership = voters(2, &[1, 2, 3]);
    membership.members.iter_mut().for_each(|it| it.storage = Some(StorageId(9)));
    assert!(!membership.may_vote(NodeId(1), StorageId(1)));
    node.hear_disk(2, 9, Message::Members { at: Slot(1), membership: membership.clone() });
    assert!(node.has_alarm("FoundedTwice"));
    node.hear(2, Message::NotAdmitted { at: Slot(1), membership });
    assert!(node.has_alarm("HeldFromBefore") && node.replica.base.is_voter());
}

#[test]
fn a_withheld_state_counts_as_missing_unless_it_is_vouched_for() {
    for is_vouched_for in [false, true] {
        let mut node = Subject::new();
        node.replica.base.catch_up.restraint = Restraint::Withheld;
        node.replica.base.catch_up.is_vouched_for = is_vouched_for;
        node.hear(2, heartbeat(HIGHER, 0));
        let Some(Message::HeartbeatReply { pulse, .. }) = node.sent("heartbeat_reply") else {
            panic!("no reply")
        };
        assert_eq!(pulse.checkpoint != LogHash::NO_STATE, is_vouched_for);
    }
}

#[test]
fn a_withheld_state_does_not_hide_a_diverged_log() {
    let mut node = Subject::new();
    node.hear(2, accept(1, Entry::NOOP, 1));
    node.replica.base.catch_up.restraint = Restraint::Withheld;
    let own = node.replica.base.applying.history.latest();
    node.replica.base.answer_heartbeat(HIGHER, 1, LEASE, LogHash { hash: !own.hash, ..own });
    node.step(Input::Tick);
    assert!(
        matches!(node.sent("heartbeat_reply"), Some(Message::HeartbeatReply { pulse, .. }) if pulse.checkpoint == own)
    );
}

#[test]
fn no_grant_is_empty_or_outlasts_the_wait_after_a_restart() {
    let mut base = Subject::new().replica.base;
    assert_eq!([0, 2].map(|factor| base.grant(LOWER, LEASE * factor)), [false; 2]);
    assert_eq!(base.bound_until(None), None);
}

#[test]
fn only_its_holder_can_shorten_a_grant() {
    let mut base = Subject::new().replica.base;
    base.grant(LOWER, LEASE);
    base.grant(LOWER, LEASE / 2);
    base.release_grant(Some(HIGHER));
    assert_eq!(base.bound_until(Some(HIGHER)), Some(Time::at(LEASE * 2)));
    base.release_grant(Some(LOWER));
    assert_eq!(base.bound_until(Some(HIGHER)), None);
    base.grant(HIGHER, LEASE);
    base.release_grant(Some(LOWER));
    assert_eq!(base.bound_until(Some(LOWER)), Some(Time::at(LEASE * 2)));
}

#[test]
fn a_read_follows_the_leader_and_takes_only_the_reply_to_its_request() {
    let mut node = Subject::new();
    node.hear(2, heartbeat(LOWER, 0));
    node.step(Input::Read { token: Token(1) });
    node.hear(2, heartbeat(HIGHER, 0));
    let Some(&Message::ReadIndex { token: asked }) = node.sent("read_index") else { panic!("no request") };
    node.wait(10);
    node.step(Input::Read { token: Token(2) });
    for token in [asked + 9, asked] {
        node.hear(2, Message::ReadIndexReply { token, slot: Some(Slot::ZERO) });
        assert_eq!(node.outputs.iter().any(|it| matches!(it, Output::ReadReady { .. })), token == asked);
    }
    node.step(Input::Cancel { token: Token(2) });
    node.hear(2, Message::ReadIndexReply { token: asked + 1, slot: Some(Slot::ZERO) });
    assert!(!node.outputs.iter().any(|it| matches!(it, Output::ReadReady { token: Token(2), .. })));
}

#[test]
fn a_witness_gets_confirmations_only_of_durable_state() {
    let mut syncing = Subject::new();
    syncing.is_disk_held = true;
    let witness = Subject::with(|start| start.identity.storage = StorageId(1).to_witness());
    let without_snapshot = Subject::with(|start| {
        start.hard_state.chosen = Slot(1);
        start.trimmed = Slot(1);
    });
    let confirms = [Subject::new(), syncing, witness, without_snapshot].map(|mut node| {
        node.replica.base.report_stored(NodeId(3));
        node.step(Input::Tick);
        node.sent("stored").is_some()
    });
    assert_eq!(confirms, [true, false, false, false]);
}

#[test]
fn a_request_to_quiesce_carries_the_commit_index() {
    let mut node = Subject::new();
    node.hear(2, accept(1, Entry::NOOP, 0));
    node.hear(
        2,
        Message::Rest {
            ballot: HIGHER,
            start: Slot(1),
            chosen: Slot(1),
            round: 1,
            checkpoint: LogHash::default(),
        },
    );
    assert_eq!(node.chosen(), 1);
}

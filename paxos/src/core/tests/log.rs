//! Durability, repairs and the memberships in the log.

use alloc::{vec, vec::Vec};
use core::iter;

use super::subject::{HIGHER, LOWER, Subject, accept, learned, replacement, snapshot, voters};
use crate::{
    core::{DurableState, Input, Message, Output, PersistId, Token, log::Deferred},
    snapshot::SnapshotHeader,
    types::{Accepted, ChosenMembership, Entry, GroupId, NodeId, Quarantine, Slot, StorageId},
};

fn has_announced_members(node: &Subject) -> bool {
    node.outputs.iter().any(|it| matches!(it, Output::Membership { .. }))
}

#[test]
fn nothing_is_committed_until_a_damaged_membership_is_repaired() {
    let mut node = Subject::with(|start| {
        start.membership = ChosenMembership { at: Slot(1), ballot: LOWER, membership: voters(0, &[]) };
        start.hard_state.chosen = Slot(2);
        start.damaged = vec![Slot(1), Slot(2)];
    });
    assert!(!node.replica.base.log.begin_with(ChosenMembership::first(voters(1, &[1]))));
    node.hear(2, learned(2, voters(7, &[4]).to_entry()));
    node.hear(2, accept(3, Entry::NOOP, 3));
    node.hear(2, learned(3, Entry::NOOP));
    assert!(node.chosen() == 2 && !has_announced_members(&node));
    node.hear(2, learned(1, replacement()));
    node.hear(2, learned(3, Entry::NOOP));
    assert!(node.chosen() == 3 && has_announced_members(&node));
}

#[test]
fn a_malformed_membership_has_no_effect_but_an_alarm() {
    let mut node = Subject::new();
    node.hear(2, learned(1, Entry { payload: "?".into(), ..replacement() }));
    assert!(node.has_alarm("Malformed") && !has_announced_members(&node));
}

#[test]
fn a_snapshot_of_this_group_replaces_stale_votes_and_the_membership() {
    let mut node = Subject::with(|start| start.tail = vec![(Slot(1), Accepted::default())]);
    node.step(Input::SnapshotReceived(SnapshotHeader { group: GroupId(2), ..snapshot() }));
    assert_eq!(node.chosen(), 0);
    node.step(Input::SnapshotReceived(snapshot()));
    node.step(Input::Damaged { slots: vec![Slot(5)] });
    let log = &node.replica.base.log;
    assert_eq!((log.get(Slot(1)), log.known(), log.highest_ballot()), (None, Slot(5), HIGHER));
    assert!(has_announced_members(&node) && !log.damage.has(Slot(5)));
}

#[test]
fn a_start_ignores_trimmed_damage_and_does_not_trim_a_quarantined_log() {
    let node = Subject::with(|start| {
        start.hard_state.quarantine = Some(Quarantine::Diverged { slot: Slot(1) });
        start.hard_state.chosen = Slot(1);
        start.trimmed = Slot(1);
        start.damaged = vec![Slot(1)];
        start.snapshot = Some(snapshot());
    });
    assert_eq!((node.replica.base.log.trimmed(), node.replica.base.log.damage.count()), (Slot(1), 0));
}

#[test]
fn a_quarantine_drops_the_promises_that_await_a_sync() {
    let mut node = Subject::new();
    node.is_disk_held = true;
    node.hear(2, Message::Prepare { ballot: HIGHER, from: Slot(1), released: None });
    node.replica.base.log.enter_quarantine(Quarantine::Diverged { slot: Slot(1) });
    node.step(Input::Persisted(PersistId(1)));
    assert_eq!(node.sent("promise"), None);
    node.step(Input::Read { token: Token(1) });
    node.step(Input::Cancel { token: Token(1) });
    assert!(node.outputs.iter().any(|it| matches!(it, Output::Rejected { .. })));
}

#[test]
fn a_sync_does_not_cover_later_writes() {
    let mut node = Subject::with(|start| start.damaged = vec![Slot(1)]);
    node.is_disk_held = true;
    for slot in [2, 3, 1] {
        node.hear(2, accept(slot, Entry::NOOP, 0));
    }
    node.step(Input::Persisted(PersistId(1)));
    let log = &node.replica.base.log;
    assert_eq!(log.holds(), DurableState { slot: Slot(2), promised: HIGHER });
    assert_eq!(log.pending_bytes(), 2 * Entry::NOOP.size());
    assert!(log.damage.has(Slot(1)));
}

#[test]
fn acknowledgments_are_never_carried_over_to_another_ballot() {
    let mut log = Subject::new().replica.base.log;
    log.promise(HIGHER);
    log.begin_to_follow(HIGHER, Slot(1));
    for (ballot, upto) in [(LOWER, 1), (LOWER, 2), (HIGHER, 3)] {
        log.gate.after(Deferred::Accepted { ballot, upto: Slot(upto), is_sent: false });
    }
    let sent: Vec<_> =
        iter::from_fn(|| Some(log.gate.message_after(PersistId(1), NodeId(1), Slot::ZERO)?.1)).collect();
    assert_eq!(
        sent,
        [(LOWER, 2), (HIGHER, 3)].map(|(ballot, upto)| Message::Accepted {
            ballot,
            upto: Slot(upto),
            chosen: Slot::ZERO
        })
    );
    assert!(!log.accepted_durably(LOWER, Slot(2), false));
    assert_eq!(log.take_acknowledgement(), None);
    assert!(log.accepted_durably(HIGHER, Slot(3), false));
}

#[test]
fn a_membership_is_kept_until_its_successor_is_applied() {
    let mut log = Subject::new().replica.base.log;
    log.enact(snapshot().membership);
    for applied in [3, 4] {
        log.forget_memberships_below(Slot(applied));
        assert_eq!(log.memberships.as_of(Slot(3)).is_some(), applied == 3);
    }
}

#[test]
fn a_snapshot_never_takes_a_state_backwards_or_replaces_a_foreign_one() {
    let mut replica = Subject::new().replica;
    assert!(!replica.base.needs_snapshot_at(Slot::ZERO));
    replica.distrust_state(Slot(5));
    assert_eq!([4, 5].map(|upto| replica.base.needs_snapshot_at(Slot(upto))), [false, true]);
    for peer in [2, 3] {
        replica.base.note_peer_behind((NodeId(peer), StorageId(peer)), Slot(5));
    }
    assert!(!replica.base.needs_snapshot_at(Slot(5)));
}

#[test]
fn a_load_that_a_snapshot_has_overtaken_is_ignored() {
    for entries in [vec![], vec![(Slot(1), Accepted::default())]] {
        let mut node = Subject::with(|start| start.hard_state.chosen = Slot(2));
        node.step(Input::Tick);
        node.step(Input::SnapshotReceived(snapshot()));
        node.step(Input::Loaded { from: Slot(1), entries });
        assert!(node.replica.base.applying.applied() == Slot(5) && !node.has_alarm(""));
    }
}

#[test]
fn a_witness_skips_to_the_lowest_header_of_its_group_that_is_ahead() {
    let mut node = Subject::with(|start| start.identity.storage = StorageId(1).to_witness());
    node.replica.base.skip_ahead(NodeId(2));
    for (peer, group, upto) in [(2, 1, 0), (2, 2, 4), (2, 1, 6), (2, 1, 5), (3, 1, 7)] {
        let header = SnapshotHeader { group: GroupId(group), upto: Slot(upto), ..SnapshotHeader::default() };
        node.replica.base.on_stored(NodeId(peer), &header.encode());
    }
    node.step(Input::Tick);
    assert!(
        node.outputs.iter().any(|it| matches!(it, Output::TakeSnapshot(header) if header.upto == Slot(5)))
    );
}

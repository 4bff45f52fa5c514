//! What binds the successor of a removed replica.

use super::subject::{HIGHER, Subject, accept, learned, voters};
use crate::{
    core::{DurableState, Tombstone},
    types::{Ballot, Entry, GroupIdentity, NodeId, Slot},
};

/// Each deleted log is its group's identity, if any, and its last slot.
fn tombstone(logs: impl IntoIterator<Item = (Option<u64>, u64)>) -> Tombstone {
    let mut tombstone = Tombstone::default();
    for (identity, last) in logs {
        tombstone.add(identity.map(GroupIdentity), DurableState { slot: Slot(last), promised: HIGHER });
    }
    tombstone
}

#[test]
fn a_tombstone_has_one_slot_for_each_recent_log_that_was_not_empty() {
    assert_eq!(tombstone([(Some(1), 5), (Some(1), 3), (Some(2), 0)]), tombstone([(Some(1), 5)]));
    let since = |first| tombstone((first..100).map(|identity| (Some(identity), 1)));
    assert_eq!(since(1), since(2));
}

#[test]
fn a_tombstone_of_0_2_4_is_read() {
    let stored = b"\xa2hpromised\xa2eround\x02dnode\x03dlogs\x81\xa2hidentity\x01dlast\x05";
    let promised = Ballot { round: 2, node: NodeId(3) };
    let mut expected = Tombstone::default();
    expected.add(Some(GroupIdentity(1)), DurableState { slot: Slot(5), promised });
    assert_eq!(ciborium::from_reader::<Tombstone, _>(&stored[..]).unwrap(), expected);
}

#[test]
fn a_successor_keeps_the_promise_and_the_highest_slot_until_it_has_learned_that() {
    let mut node = Subject::new();
    node.replica.inherit(tombstone([(Some(1), 2), (None, 1)]));
    node.campaign();
    assert_eq!(node.replica.base.log.promised(), HIGHER);
    for slot in [1, 2] {
        node.hear(2, learned(slot, Entry::NOOP));
        assert_eq!(node.replica.abstains(), slot == 1);
        assert_eq!(node.replica.base.could_lead(), slot == 2);
    }
}

fn with_empty_peers(identity: Option<u64>) -> Subject {
    let mut node = Subject::new();
    node.replica.inherit(tombstone([(identity, 5)]));
    for peer in [2, 3] {
        node.replica.base.note_empty_log(NodeId(peer));
    }
    node
}

#[test]
fn empty_peers_prove_no_new_bootstrap_once_an_entry_or_a_membership_appears() {
    assert!(with_empty_peers(None).replica.revise_tombstone().is_some());
    let mut node = with_empty_peers(None);
    node.hear(2, accept(1, Entry::NOOP, 0));
    assert_eq!(node.replica.revise_tombstone(), None);

    let mut node = with_empty_peers(Some(1));
    assert!(!node.replica.abstains() && !node.replica.base.awaits_identity());
    node.hear(2, learned(1, voters(2, &[1, 2, 3]).to_entry()));
    assert!(node.replica.abstains());
}

#[test]
fn a_new_bootstrap_supersedes_the_deleted_logs_until_the_next_removal() {
    let mut node = with_empty_peers(Some(1));
    let mut stored = node.replica.revise_tombstone().unwrap();
    assert_eq!(node.replica.revise_tombstone(), None);

    let mut restarted = Subject::new();
    restarted.replica.inherit(stored.clone());
    assert!(restarted.replica.supersedes_deleted_logs() && !restarted.replica.abstains());

    stored.add(None, DurableState::default());
    assert_eq!(stored, tombstone([(Some(1), 5)]));
    assert!(!with_empty_peers(None).replica.supersedes_deleted_logs());
}

#[test]
fn a_log_without_an_identity_stays_in_the_tombstone_of_a_replica_with_entries() {
    let mut node = with_empty_peers(Some(1));
    node.replica.inherit(tombstone([(Some(1), 5), (None, 3)]));
    node.hear(2, accept(1, Entry::NOOP, 0));
    assert!(node.replica.revise_tombstone().is_some() && node.replica.abstains());
}

#[test]
fn a_log_without_an_identity_stays_in_the_tombstone_until_the_peers_have_reported() {
    let mut node = Subject::new();
    node.replica.inherit(tombstone([(None, 5)]));
    assert_eq!(node.replica.revise_tombstone(), None);
}

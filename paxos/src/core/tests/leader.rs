//! What a leader counts, when it may propose, and when it is stale.

use alloc::{sync::Arc, vec};
use core::time::Duration;

use super::subject::{
    HIGHER, LEASE, LOWER, OWN, Subject, accepted, learned, promise, replacement, reply, snapshot, voters,
    votes,
};
use crate::{
    core::{Endorsement, Extension, Input, LogHash, Message, Output, Reported, Token, role::Role},
    types::{self, Change, Entry, Incarnation, Membership, NodeId, Slot, StorageId},
};

fn move_of(node: u64) -> Change {
    Change::SetAddress { node: NodeId(node), address: "elsewhere".into() }
}

#[test]
fn a_leader_continues_only_after_learning_its_own_entry_with_no_new_members() {
    let without_effect = voters(7, &[4]).to_entry();
    for (own, peers, leads) in [
        (Entry::NOOP, Entry::NOOP, true),
        (without_effect.clone(), without_effect.clone(), true),
        (Entry::NOOP, without_effect, false),
        (replacement(), replacement(), false),
    ] {
        let mut node = Subject::leader(&[own]);
        node.hear(3, learned(1, peers));
        assert_eq!((node.chosen(), node.leads()), (1, leads));
    }
}

#[test]
fn a_snapshot_beyond_the_commit_index_ends_a_leadership() {
    let mut node = Subject::leader(&[Entry::NOOP]);
    node.step(Input::SnapshotReceived(snapshot()));
    assert_eq!((node.chosen(), node.leads()), (5, false));
}

#[test]
fn votes_count_only_from_admitted_disks_and_for_proposed_slots() {
    let mut node = Subject::leader(&[Entry::NOOP]);
    node.hear_disk(3, 9, accepted(1));
    assert_eq!(node.chosen(), 0);
    let mut node = Subject::leader(&[Entry::NOOP]);
    node.hear(2, accepted(9));
    node.hear(3, accepted(9));
    assert_eq!(node.chosen(), 1);
}

#[test]
fn a_restart_that_loses_a_commit_index_turns_no_slot_into_a_vote() {
    let mut node = Subject::leader(&[Entry::NOOP]);
    node.hear(2, reply(1, |it| [it.accepted, it.chosen] = [Slot(1); 2]));
    node.hear(2, reply(2, |it| it.life.incarnation = Incarnation(2)));
    assert_eq!(node.chosen(), 0);
    node.hear(2, accepted(1));
    assert_eq!(node.chosen(), 1);
}

#[test]
fn a_reply_that_reveals_a_rollback_is_no_vote() {
    let mut node = Subject::leader(&[Entry::NOOP]);
    node.hear(2, reply(1, |it| it.life.holds.promised = OWN));
    node.wait(100);
    node.hear(
        2,
        reply(2, |it| {
            it.life.incarnation = Incarnation(2);
            it.accepted = Slot(1);
        }),
    );
    assert!(node.chosen() == 0 && node.has_alarm("RolledBack") && node.sent("evidence").is_some());
    node.hear(2, Extension::AskStored.message(vec![]));
    assert_eq!(node.sent("stored"), None);
}

#[test]
fn after_a_change_a_leader_adopts_what_the_new_voters_promise_to_its_ballot() {
    let mut node = Subject::leader(&[replacement()]);
    node.hear(2, accepted(1));
    node.hear(4, Message::Promise { ballot: LOWER, chosen: Slot(1), reported: votes(2, &[]) });
    node.hear(4, promise(1, votes(2, &[Entry::NOOP])));
    assert_eq!(node.last(), 2);
}

#[test]
fn an_undecided_slot_that_a_voter_has_since_learned_is_not_free() {
    let mut node = Subject::new();
    node.campaign();
    node.hear(2, promise(0, Reported { damaged: vec![Slot(1)], ..votes(1, &[]) }));
    node.hear(2, promise(1, votes(1, &[])));
    assert!(node.leads() && node.last() == 0);
}

#[test]
fn no_change_begins_before_the_inherited_entries_are_chosen() {
    let mut node = Subject::leader(&[Entry::NOOP]);
    node.force(move_of(2));
    node.hear_disk(3, 9, reply(1, |_| ()));
    node.wait(100);
    assert_eq!(node.last(), 1);
}

#[test]
fn a_disk_is_readmitted_only_if_that_is_enabled_and_no_node_is_draining() {
    for (is_enabled, drains, proposed) in [(true, false, 1), (false, false, 0), (true, true, 0)] {
        let mut node = Subject::leader(&[]);
        Arc::make_mut(&mut node.replica.base.config).readmit = is_enabled;
        node.hear(2, reply(1, |_| ()));
        node.hear_disk(3, 9, reply(1, |_| ()));
        if drains {
            node.force(Change::Remove { node: NodeId(2) });
        }
        node.wait(100);
        assert_eq!(node.last(), proposed);
        assert_eq!(node.replica.role.leader().unwrap().can_fill(&node.replica.base), !is_enabled);
    }
}

#[test]
fn no_ops_that_exceed_the_window_are_reported_as_incomplete() {
    let mut node = Subject::leader(&[]);
    Arc::make_mut(&mut node.replica.base.config).max_window_entries = 1;
    let Role::Leader(leader) = &mut node.replica.role else { unreachable!() };
    assert!(!leader.propose_no_ops(&mut node.replica.base, Slot(2)));
    assert!(!leader.can_fill(&node.replica.base));
    node.hear(2, accepted(1));
    assert_eq!(node.chosen(), 1);
}

#[test]
fn a_command_that_was_forwarded_to_another_ballot_is_not_proposed() {
    let mut node = Subject::leader(&[]);
    for (ballot, proposed) in [(LOWER, 0), (OWN, 1)] {
        node.hear(
            2,
            Message::Forward { ballot, incarnation: Incarnation(1), first: 1, commands: vec!["a".into()] },
        );
        assert_eq!(node.last(), proposed);
    }
}

#[test]
fn held_commands_are_proposed_when_the_hold_ends() {
    let mut node = Subject::leader(&[]);
    let Role::Leader(leader) = &mut node.replica.role else { unreachable!() };
    leader.hold_commands(node.replica.base.now.plus(Duration::from_millis(5)));
    node.step(Input::Propose { token: Token(1), command: "a".into() });
    assert_eq!(node.last(), 0);
    node.wait(5);
    assert_eq!(node.last(), 1);
}

#[test]
fn a_grant_from_a_former_address_does_not_count() {
    for moved in [2, 3] {
        let mut node = Subject::leader(&[]);
        node.hear(2, reply(1, |_| ()));
        node.force(move_of(moved));
        node.hear(2, accepted(1));
        node.hear(2, promise(1, votes(2, &[])));
        assert_eq!(node.replica.lease().is_some(), moved == 3);
    }
}

#[test]
fn an_endorsement_needs_the_admitted_disk_and_a_quorum_of_a_proposed_membership_too() {
    for (disk, is_demoted, suffices) in [(2, false, true), (9, false, false), (2, true, false)] {
        let mut node = Subject::leader(&[]);
        node.hear(2, reply(1, |_| ()));
        if is_demoted {
            node.force(Change::Demote { node: NodeId(2) });
        }
        node.hear_disk(2, disk, Endorsement { ballot: OWN, request: 1 }.message());
        node.hear_disk(2, disk, Message::ReadIndex { token: 1 });
        assert_eq!(node.sent("read_index_reply").is_some(), suffices);
    }
}

#[test]
fn the_reads_of_peers_are_bounded() {
    let mut node = Subject::leader(&[Entry::NOOP]);
    Arc::make_mut(&mut node.replica.base.config).max_pending_reads = 1;
    for token in [1, 2] {
        node.hear(2, Message::ReadIndex { token });
    }
    assert_eq!(node.sent("read_index_reply"), Some(&Message::ReadIndexReply { token: 2, slot: None }));
}

#[test]
fn a_deposed_leader_passes_its_reads_on() {
    let mut node = Subject::leader(&[]);
    node.step(Input::Read { token: Token(1) });
    node.hear(2, Message::Chosen { ballot: HIGHER, start: Slot(1), chosen: Slot::ZERO });
    assert!(node.sent("read_index").is_some());
}

#[test]
fn a_leader_whose_log_differs_from_a_quorums_is_quarantined() {
    let mut node = Subject::leader(&[Entry::NOOP]);
    node.hear(2, accepted(1));
    for peer in [2, 3] {
        node.hear(peer, reply(1, |it| it.checkpoint = LogHash { slot: Slot(1), hash: 7 }));
    }
    assert!(node.replica.base.log.quarantine().is_some());
}

#[test]
fn a_report_from_before_a_change_is_evidence_only_if_its_sender_was_a_voter() {
    for (role, change) in
        [(types::Role::Learner, Change::Promote { node: NodeId(3) }), (types::Role::Voter, move_of(1))]
    {
        let mut node = Subject::elected(|members| members.members[2].role = role);
        node.hear(3, accepted(0));
        node.force(change);
        node.hear(2, accepted(1));
        node.hear(3, reply(1, |it| it.life.holds.promised = OWN));
        node.wait(100);
        node.hear(3, reply(2, |it| it.life.incarnation = Incarnation(2)));
        assert_eq!(node.has_alarm("RolledBack"), role == types::Role::Voter);
    }
}

#[test]
fn an_endorsement_counts_only_for_its_sender_on_its_known_disk() {
    for (sender, disk) in [(2, 9), (9, 2)] {
        let mut node = Subject::elected(|members| members.members[1].storage = None);
        node.hear(2, reply(1, |_| ()));
        node.hear_disk(sender, disk, Endorsement { ballot: OWN, request: 1 }.message());
        node.hear_disk(sender, disk, Message::ReadIndex { token: 1 });
        assert_eq!(node.sent("read_index_reply"), None);
    }
}

#[test]
fn a_late_reply_does_not_reinstate_a_lost_disk() {
    let mut node = Subject::leader(&[]);
    node.hear_disk(2, 9, reply(1, |_| ()));
    node.hear(2, reply(1, |_| ()));
    assert_eq!(node.replica.lease(), None);
}

#[test]
fn a_learner_is_promoted_together_with_its_disk_although_another_disk_is_unknown() {
    for is_requested in [false, true] {
        let mut node = Subject::elected(|members| {
            *members = voters(1, &[1, 2, 3, 4]);
            members.members[2].role = types::Role::Learner;
            members.members[2..].iter_mut().for_each(|it| it.storage = None);
        });
        Arc::make_mut(&mut node.replica.base.config).promote_learners = true;
        for round in 1..8 {
            node.hear(2, reply(round, |_| ()));
            node.hear(3, reply(round, |_| ()));
            if is_requested {
                node.force(Change::Promote { node: NodeId(3) });
            }
            node.wait(100);
        }
        let proposed = Membership::from_entry(&node.replica.base.log.get(Slot(1)).unwrap().entry).unwrap();
        assert_eq!(
            (proposed.members[2].role, proposed.members[2].storage),
            (types::Role::Voter, Some(StorageId(3)))
        );
    }
}

#[test]
fn a_chosen_entry_frees_its_bytes_in_the_windows() {
    let mut node = Subject::leader(&[]);
    let config = Arc::make_mut(&mut node.replica.base.config);
    config.max_window_bytes = 1;
    config.max_peer_inflight_bytes = 1;
    for token in [1, 2] {
        node.step(Input::Propose { token: Token(token), command: "a".into() });
        node.wait(30);
    }
    assert_eq!(node.last(), 1);
    node.hear(2, accepted(1));
    node.wait(30);
    assert!(matches!(node.sent("accept"), Some(Message::Accept { first: Slot(2), .. })));
    node.step(Input::Propose { token: Token(3), command: "a".into() });
    node.hear(2, learned(2, node.replica.base.log.get(Slot(2)).unwrap().entry.clone()));
    assert_eq!(node.last(), 3);
}

#[test]
fn a_lease_does_not_include_its_end() {
    let mut node = Subject::leader(&[]);
    node.hear(2, reply(1, |_| ()));
    node.wait(LEASE.as_millis() as u64);
    node.step(Input::ReadByLease { token: Token(1) });
    assert!(!node.outputs.iter().any(|it| matches!(it, Output::ReadReady { .. })));
}

#[test]
fn a_membership_without_effect_is_no_barrier() {
    assert_eq!(Subject::leader(&[voters(7, &[4]).to_entry(), Entry::NOOP]).last(), 2);
}

#[test]
fn a_cancelled_change_has_an_unknown_outcome() {
    let mut node = Subject::leader(&[]);
    node.step(Input::ChangeMembership {
        token: Token(1),
        expected: 1,
        changes: vec![move_of(2)],
        force: true,
    });
    node.step(Input::Cancel { token: Token(1) });
    assert!(node.outputs.iter().any(|it| matches!(it, Output::Unknown { .. })));
}

#[test]
fn a_cancelled_read_is_not_answered_again() {
    let mut node = Subject::leader(&[]);
    node.step(Input::Read { token: Token(1) });
    node.step(Input::Cancel { token: Token(1) });
    node.hear(2, reply(9, |_| ()));
    assert!(!node.outputs.iter().any(|it| matches!(it, Output::ReadReady { .. })));
}

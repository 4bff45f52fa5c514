//! Damaged disks: how a node behaves when it no longer knows what it accepted, and how it recovers.
//!
//! The [`Rig`] checks the safety invariants on every write and message. A violation fails the test and prints
//! the transcript.

mod lost_snapshots;

use paxos::{
    Change, NodeId, Slot, StorageId,
    core::{Config, Input, Message, Phase, Standing},
    testing::sim::{Ending, Rig},
};

/// Disables the entry cache, so that reads go to the disk.
fn without_cache() -> Config {
    Config { max_cache_bytes: 0, ..Config::default() }
}

/// Snapshots only on request, with no log tail retained.
fn with_snapshots() -> Config {
    Config {
        snapshots: true,
        snapshot_entries: 0,
        snapshot_bytes: 0,
        keep_entries: 0,
        keep_bytes: 0,
        max_laggard_entries: 0,
        ..without_cache()
    }
}

/// Three nodes led by n1, all of which have applied `count` commands.
fn after_commands(count: usize, config: Config) -> Rig {
    let mut rig = Rig::with(3, config);
    rig.elect(1);
    write(&mut rig, count);
    rig.pass(300);
    for node in 1..=3 {
        rig.flush(node);
    }
    rig
}

fn write(rig: &mut Rig, count: usize) {
    for number in 0..count {
        rig.propose(1, format!("command {number}").as_bytes());
        rig.settle();
    }
}

/// Crashes the node, damages the records of `slots`, and restarts it.
fn restart_damaged(rig: &mut Rig, node: u64, slots: &[u64]) {
    rig.crash(node);
    for slot in slots {
        rig.damage(node, *slot);
    }
    rig.restart(node);
}

/// An arbitrary membership change.
fn prefer(node: u64) -> Change {
    let node = NodeId(node);
    let priority = 5;
    Change::SetPriority { node, priority }
}

fn is_intact(rig: &mut Rig, node: u64) -> bool {
    let disk = rig.disk(node).damaged.is_empty();
    disk && rig.status(node).damaged == 0
}

#[test]
fn damaged_chosen_entries_are_learned_again_before_they_are_applied() {
    let mut rig = after_commands(5, Config::default());
    restart_damaged(&mut rig, 3, &[2, 4]);
    assert_eq!(rig.status(3).damaged, 2);
    assert_eq!(rig.status(3).applied, Slot(1), "applying stops at the damage");
    rig.pass(1_000);
    assert_eq!(rig.applied(3), rig.applied(1));
    assert_eq!(rig.status(3).repaired, 2);
    assert!(is_intact(&mut rig, 3));
    rig.crash(3);
    rig.restart(3);
    assert_eq!(rig.status(3).damaged, 0, "the repair is durable");
}

#[test]
fn a_damaged_node_serves_entries_up_to_the_damage_and_leaves_the_rest_to_other_peers() {
    let mut rig = after_commands(5, without_cache());
    restart_damaged(&mut rig, 2, &[3]);
    rig.take(|_| true);
    let learn = |from| {
        let from = Slot(from);
        let upto = Slot(5);
        let message = Message::Learn { from, upto };
        Input::Message { from: NodeId(3), storage: StorageId(3), message }
    };
    for (from, supplied) in [(1, 2), (3, 0), (4, 2)] {
        rig.step(2, learn(from));
        let answers = rig.take(|packet| packet.to == 3 && matches!(packet.message, Message::Learned { .. }));
        let Message::Learned { entries, .. } = &answers[0].message else {
            unreachable!("only Learned messages were taken");
        };
        assert_eq!(entries.len(), supplied, "from slot {from}");
    }
}

/// n1 and n2 have chosen a value that n3 has not seen. Then n1 crashes and n2's record is damaged.
fn the_choosing_quorum_is_damaged() -> (Rig, Slot) {
    let mut rig = after_commands(2, Config::default());
    rig.isolate(3);
    rig.propose(1, b"chosen");
    rig.settle();
    let slot = rig.chosen();
    assert_eq!(slot, rig.status(2).chosen.next(), "n2 does not know that it is chosen");
    rig.crash(1);
    restart_damaged(&mut rig, 2, &[slot.0]);
    rig.take(|_| true);
    rig.heal();
    (rig, slot)
}

#[test]
fn a_damaged_vote_in_the_choosing_quorum_does_not_free_its_slot() {
    let (mut rig, slot) = the_choosing_quorum_is_damaged();
    let other = rig.propose(3, b"something else");
    rig.pass(5_000);
    assert_eq!(rig.chosen(), slot, "no live node knows the chosen value");
    assert_eq!(rig.undecidable(), None, "n1 may still come back");
    rig.restart(1);
    rig.pass(5_000);
    assert_eq!(rig.applied(3)[2], "chosen");
    assert!(matches!(rig.ending(other), Some(Ending::Applied(at)) if at > slot));
    assert!(is_intact(&mut rig, 2));
}

#[test]
fn a_leader_does_not_propose_an_entry_that_it_has_only_learned() {
    let mut rig = after_commands(2, Config::default());
    rig.propose(1, b"chosen");
    rig.settle_where(|packet| matches!(packet.message, Message::Accept { .. } | Message::Accepted { .. }));
    rig.isolate(1);
    rig.take(|_| true);
    let slot = rig.chosen();
    restart_damaged(&mut rig, 2, &[slot.0]);
    rig.pass_for_where(&[3], 3_000, |packet| {
        packet.from != 2 || !matches!(packet.message, Message::Canvass { .. })
    });
    assert_eq!(rig.status(3).undecided, Some(slot));
    rig.heal();
    rig.cut(1, 2);
    rig.pass_for_where(&[3], 1_000, |packet| {
        packet.from != 1 || !matches!(packet.message, Message::Promise { .. })
    });
    rig.heal();
    rig.pass(3_000);
    assert!((1..=3).all(|node| rig.applied(node)[2] == "chosen"));
}

#[test]
fn a_late_promise_from_a_voter_that_knows_the_slot_is_chosen_does_not_free_the_slot() {
    let mut rig = after_commands(2, Config::default());
    rig.isolate(3);
    rig.propose(1, b"chosen");
    rig.settle();
    let slot = rig.chosen();
    // n1 knows that the slot is chosen but tells no peer. n2 has accepted the value and then loses its
    // record.
    rig.pass_for_where(&[1], 150, |packet| packet.from != 1);
    rig.flush(1);
    rig.take(|_| true);
    restart_damaged(&mut rig, 2, &[slot.0]);
    rig.heal();
    rig.isolate(1);
    rig.take(|_| true);
    rig.pass_for(&[2, 3], 3_000);
    assert_eq!(rig.status(3).chosen, slot.previous());
    let leads = |node: &&u64| rig.status(**node).phase == Phase::Leader;
    let leader = [2, 3].iter().find(leads).copied();
    assert_eq!(leader.and_then(|leader| rig.status(leader).undecided), Some(slot));
    rig.heal();
    // Deliver n1's promise before any of its chosen entries.
    let carries_entries = |message: &Message| matches!(message, Message::Learned { .. });
    rig.pass_for_where(&[2, 3], 450, |packet| !carries_entries(&packet.message));
    assert_eq!(rig.status(3).chosen, slot.previous());
    rig.pass(5_000);
    for node in 1..=3 {
        assert_eq!(rig.applied(node)[2], "chosen");
        assert!(is_intact(&mut rig, node));
    }
}

#[test]
fn an_unrecoverable_slot_raises_an_alarm_and_is_never_guessed() {
    let (mut rig, slot) = the_choosing_quorum_is_damaged();
    rig.damage(1, slot.0);
    rig.restart(1);
    rig.pass(9_000);
    assert_eq!(rig.chosen(), slot);
    assert!([2, 3].iter().all(|node| rig.status(*node).chosen < slot));
    assert_eq!(rig.undecidable(), Some(slot));
}

#[test]
fn a_lost_disk_and_a_damaged_record_of_its_readmission_raise_the_alarm() {
    let mut rig = Rig::with_storage_pinning(3, Config::default());
    rig.elect(2);
    rig.pass(1_000);
    let slot = rig.chosen().next();
    rig.lose_disk(1);
    rig.restart(1);
    // n3 accepts the readmission only after the leader has crashed, so no node knows that it is chosen.
    rig.hold_disk(3);
    rig.pass(400);
    rig.crash(2);
    rig.release_disk(3);
    assert_eq!(rig.chosen(), slot);
    restart_damaged(&mut rig, 2, &[slot.0]);
    rig.pass(9_000);
    assert!((1..=3).all(|node| rig.status(node).chosen < slot));
    assert_eq!(rig.undecidable(), Some(slot));
}

#[test]
fn an_unrecoverable_slot_is_decided_once_its_record_is_restored() {
    let (mut rig, slot) = the_choosing_quorum_is_damaged();
    let whole = rig.copy_disk(1);
    rig.damage(1, slot.0);
    rig.restart(1);
    rig.elect(3);
    rig.pass(5_000);
    assert_eq!(rig.undecidable(), Some(slot));
    let leader = rig.status(3).leader;
    rig.crash(1);
    rig.recover(1, slot.0, &whole);
    rig.restart(1);
    rig.pass(2_000);
    assert_eq!(rig.status(3).leader, leader, "the same leader asks again");
    assert_eq!(rig.applied(3)[2], "chosen");
    assert!(is_intact(&mut rig, 2));
}

#[test]
fn a_damaged_vote_is_recovered_from_the_others_and_overwritten_by_the_new_leader() {
    let mut rig = after_commands(2, Config::default());
    rig.propose(1, b"accepted");
    rig.settle();
    let slot = rig.chosen();
    rig.crash(1);
    restart_damaged(&mut rig, 2, &[slot.0]);
    rig.take(|_| true);
    rig.pass(5_000);
    assert_eq!(rig.status(3).chosen, slot.previous(), "n3 alone is not a quorum of undamaged voters");
    rig.restart(1);
    rig.pass(5_000);
    assert_eq!(rig.applied(2)[2], "accepted");
    assert!(is_intact(&mut rig, 2));
}

#[test]
fn the_current_leader_repairs_the_votes_of_a_restarted_follower() {
    let mut rig = after_commands(2, Config::default());
    rig.isolate(3);
    rig.propose(1, b"accepted by two");
    rig.settle();
    let slot = rig.chosen();
    restart_damaged(&mut rig, 2, &[slot.0]);
    rig.pass_for(&[1], 300);
    assert_eq!(rig.leader(), Some(1), "there was no election");
    assert!(is_intact(&mut rig, 2));
    assert_eq!(rig.applied(2)[2], "accepted by two");
}

#[test]
fn a_leader_that_restarts_with_damage_does_not_lead_until_it_is_repaired() {
    let mut rig = after_commands(5, Config::default());
    restart_damaged(&mut rig, 1, &[1, 3]);
    rig.take(|_| true);
    rig.step(1, Input::Tick);
    for _ in 0..2_000 {
        rig.pass_for_where(&[1], 1, |packet| !matches!(packet.message, Message::Learn { .. }));
        assert_ne!(rig.status(1).phase, Phase::Leader, "its repair requests were not delivered");
    }
    rig.pass(3_000);
    assert_eq!(rig.applied(1), rig.applied(2));
    assert!(is_intact(&mut rig, 1));
}

#[test]
fn two_nodes_with_different_damage_repair_each_other() {
    let mut rig = after_commands(5, Config::default());
    rig.crash(1);
    restart_damaged(&mut rig, 2, &[2, 3]);
    restart_damaged(&mut rig, 3, &[4, 5]);
    rig.take(|_| true);
    rig.pass(3_000);
    assert!(is_intact(&mut rig, 2) && is_intact(&mut rig, 3));
    assert_eq!(rig.applied(2).len(), 5);
    assert_eq!(rig.applied(3).len(), 5);
    assert!(rig.leader().is_some());
}

#[test]
fn damage_found_by_a_read_is_repaired_without_halting() {
    let mut rig = after_commands(2, without_cache());
    rig.isolate(3);
    write(&mut rig, 5);
    rig.pass(100);
    rig.damage(1, 4);
    rig.heal();
    rig.pass(2_000);
    assert_eq!(rig.applied(3), rig.applied(1), "n3 learned the entry from n2");
    assert!(is_intact(&mut rig, 1));
    assert_eq!(rig.leader(), Some(1));
}

#[test]
fn a_damaged_entry_that_is_still_in_memory_is_rewritten_from_there() {
    let mut rig = after_commands(2, Config::default());
    rig.propose(1, b"on its way");
    rig.settle_where(|packet| packet.to == 2);
    let slot = rig.status(2).last;
    assert!(slot > rig.status(2).chosen);
    rig.take(|_| true);
    rig.damage(2, slot.0);
    rig.step(2, Input::Damaged { slots: vec![slot] });
    assert!(is_intact(&mut rig, 2));
    assert!(rig.take(|packet| packet.from == 2).is_empty(), "no peer was asked");
}

#[test]
fn a_value_known_chosen_only_by_a_damaged_node_is_recovered_from_the_others() {
    let mut rig = after_commands(1, without_cache());
    rig.propose(1, b"known to n1 only");
    rig.settle();
    let slot = rig.chosen();
    // n1 persists its commit index, but no peer learns it.
    rig.pass_for_where(&[1], 150, |packet| packet.from != 1);
    rig.flush(1);
    rig.take(|_| true);
    restart_damaged(&mut rig, 1, &[slot.0]);
    assert_eq!(rig.status(1).chosen, slot);
    assert!(rig.status(2).chosen < slot && rig.status(3).chosen < slot);
    rig.pass(5_000);
    for node in 1..=3 {
        assert_eq!(rig.applied(node)[1], "known to n1 only");
        assert!(is_intact(&mut rig, node));
    }
}

#[test]
fn a_node_with_a_damaged_membership_entry_does_not_run_for_election_until_it_is_repaired() {
    let mut rig = after_commands(2, Config::default());
    let token = rig.change(1, &[prefer(2)], false);
    rig.pass(1_000);
    assert!(matches!(rig.ending(token), Some(Ending::Changed(_))));
    let at = rig.disk(3).hard.membership;
    restart_damaged(&mut rig, 3, &[at.0]);
    rig.pass_for_where(&[3], 3_000, |_| false);
    assert_eq!(rig.status(3).standing, Standing::Joining, "it does not know the voters");
    assert_eq!(rig.status(3).phase, Phase::Follower);
    rig.pass(2_000);
    assert_eq!(rig.status(3).standing, Standing::Voter);
    assert_eq!(rig.status(3).membership, *rig.membership());
    assert_eq!(rig.applied(3), rig.applied(1));
    assert!(is_intact(&mut rig, 3));
}

#[test]
fn a_damaged_vote_for_a_membership_is_not_treated_as_absent() {
    let mut rig = after_commands(2, Config::default());
    rig.isolate(3);
    rig.change(1, &[prefer(2)], true);
    rig.settle();
    let at = rig.status(1).last;
    rig.crash(1);
    restart_damaged(&mut rig, 2, &[at.0]);
    rig.take(|_| true);
    rig.heal();
    rig.pass(5_000);
    assert_eq!(rig.status(3).chosen, at.previous());
    rig.restart(1);
    rig.pass(5_000);
    assert_eq!(rig.membership().version, 2);
    assert_eq!(rig.status(2).membership, *rig.membership());
}

#[test]
fn damage_in_entries_that_peers_have_trimmed_is_repaired_with_a_snapshot() {
    let mut rig = after_commands(6, with_snapshots());
    for node in [1, 2] {
        rig.step(node, Input::TakeSnapshot);
        rig.settle();
        assert_eq!(rig.status(node).trimmed, Slot(6));
    }
    restart_damaged(&mut rig, 3, &[3]);
    assert_eq!(rig.status(3).chosen, Slot(6));
    rig.pass(3_000);
    assert_eq!(rig.applied(3), rig.applied(1));
    assert_eq!((rig.status(3).trimmed, rig.status(3).chosen), (Slot(6), Slot(6)));
    assert!(is_intact(&mut rig, 3));
}

#[test]
fn a_leader_keeps_leading_if_its_own_snapshot_will_cover_the_damage() {
    let mut rig = after_commands(6, with_snapshots());
    for node in [2, 3] {
        rig.step(node, Input::TakeSnapshot);
        rig.settle();
        assert_eq!(rig.status(node).trimmed, Slot(6));
    }
    let ballot = rig.status(1).leader;
    rig.hold_snapshots(1);
    rig.damage(1, 3);
    let slots = vec![Slot(3)];
    rig.step(1, Input::Damaged { slots });
    rig.pass(3_000);
    assert_eq!(rig.status(1).leader, ballot, "it leads while the snapshot is in progress");
    rig.release_snapshots(1);
    rig.pass(500);
    rig.flush(1);
    assert!(is_intact(&mut rig, 1));
    assert_eq!(rig.status(1).leader, ballot);
}

#[test]
fn damage_covered_by_the_nodes_own_snapshot_is_trimmed() {
    let config = Config { keep_entries: 100, keep_bytes: 1 << 20, ..with_snapshots() };
    let mut rig = after_commands(6, config);
    rig.step(3, Input::TakeSnapshot);
    rig.settle();
    assert_eq!((rig.status(3).snapshot, rig.status(3).trimmed), (Slot(6), Slot::ZERO));
    restart_damaged(&mut rig, 3, &[2, 4]);
    assert_eq!(rig.status(3).trimmed, Slot(4));
    assert_eq!((rig.status(3).damaged, rig.status(3).repaired), (0, 2));
    rig.pass(300);
    assert_eq!(rig.applied(3), rig.applied(1));
}

/// n2 leads, and has just heard from n1, which has a damaged record far above the commit index.
fn with_a_damaged_tail() -> Rig {
    let mut rig = after_commands(1, Config::default());
    rig.isolate(1);
    write(&mut rig, 8);
    rig.flush(1);
    restart_damaged(&mut rig, 1, &[8]);
    rig.elect(2);
    rig.take(|_| true);
    rig.heal();
    rig.pass(100);
    assert_eq!(rig.status(1).damaged, 1);
    rig
}

#[test]
fn an_idle_leader_overwrites_a_damaged_tail_so_that_the_group_survives_its_loss() {
    let mut rig = with_a_damaged_tail();
    rig.pass(1_000);
    rig.crash(2);
    rig.pass(3_000);
    rig.propose(3, b"after");
    rig.pass(1_000);
    assert_eq!(rig.applied(1), ["command 0", "after"]);
}

#[test]
fn going_from_three_voters_to_two_first_overwrites_a_damaged_tail() {
    let mut rig = with_a_damaged_tail();
    rig.change(2, &[Change::Remove { node: NodeId(3) }], false);
    rig.pass(2_000);
    rig.propose(2, b"after");
    rig.pass(1_000);
    assert_eq!((rig.membership().voters().count(), rig.applied(1)), (2, vec!["command 0", "after"]));
}

#[test]
fn a_leader_whose_disk_hangs_finishes_a_membership_change_and_hands_over() {
    let mut rig = Rig::new(5);
    [4, 5].into_iter().for_each(|node| rig.isolate(node));
    rig.elect(1);
    rig.take(|_| true);
    rig.heal();
    rig.pass(1_000);
    rig.hold_disk(1);
    // Of the remaining voters, only the leader has promised its ballot.
    rig.change(1, &[2, 3].map(|node| Change::Remove { node: NodeId(node) }), false);
    rig.pass(5_000);
    rig.propose(4, b"after");
    rig.pass(1_000);
    assert_eq!((rig.membership().voters().count(), rig.applied(5)), (3, vec!["after"]));
    assert_ne!(rig.leader(), Some(1));
}

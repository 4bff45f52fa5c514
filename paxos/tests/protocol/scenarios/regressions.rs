//! Bugs that were found in other systems, and the tests that guard against them here. Unless noted, the tests
//! are in this binary.
//!
//! - W1: a new value reuses the ballot and slot of one that timed out. `a_cancelled_proposal_keeps_its_slot`.
//! - W2: replies are counted for the wrong ballot. `late_acks_of_an_old_ballot_are_ignored`.
//! - W3: a peer being one slot ahead is taken as proof that the local value is chosen.
//!   `a_later_commit_index_does_not_make_a_stale_local_value_chosen`.
//! - W4: a node votes before the sync, or after a failed write.
//!   `an_accept_is_acknowledged_only_after_the_sync`, `a_promise_is_sent_only_after_the_sync`; in `node`,
//!   `a_failed_disk_halts_its_node_and_no_other`.
//! - W5: learning lowers a promise. `learning_never_lowers_a_promise`.
//! - W6: a command that the state machine rejects blocks the group. In `node`,
//!   `a_machine_that_fails_halts_its_group_only` and
//!   `commands_for_unknown_machines_and_rejected_ones_never_wedge_the_group`.
//! - W7: phase 1 is skipped across a membership change. `new_voters_promises_are_collected_after_a_change`,
//!   `nothing_is_proposed_after_a_membership_entry_until_it_is_chosen`.
//! - W8: votes of non-members count. `votes_of_non_members_are_ignored`,
//!   `a_node_that_lost_its_disk_has_no_vote_until_it_is_readmitted`,
//!   `only_one_of_two_changes_to_the_same_version_succeeds`; in `transports`,
//!   `nodes_of_two_clusters_never_connect`; in `backends`,
//!   `opening_with_the_wrong_cluster_or_node_names_the_owner`.
//! - W9: a late message grants a lease or confirms a read. `a_duplicated_old_reply_does_not_renew_a_lease`,
//!   `a_lease_starts_when_the_heartbeat_is_sent`, `a_read_index_reply_to_an_earlier_incarnation_is_ignored`.
//! - W10: timers use the wall clock, and there is no fencing token. The core takes time as an argument, and
//!   lints forbid clocks. `a_ballot_is_never_reused_after_a_restart`.
//! - W11: time units are mixed up. All times have the type `Duration` or `Time`.
//!   `a_lost_entry_is_retransmitted_within_three_heartbeats`.
//! - W12: equal commands are mistaken for each other. `equal_commands_from_two_nodes_are_both_applied`.
//! - W13: retiring the leader has no effect. `a_retired_leader_no_longer_leads`.
//! - W14: a partial or wrong snapshot is installed. `a_damaged_snapshot_is_never_installed`,
//!   `a_crash_between_receiving_and_installing_restarts_from_the_snapshot`,
//!   `a_snapshot_that_the_log_has_overtaken_is_not_installed`.
//! - W15: every "chosen" message is trusted. `a_commit_index_does_not_commit_missing_entries`,
//!   `votes_of_non_members_are_ignored`.
//! - W16: a timeout does not say whether the command may have executed.
//!   `a_cancelled_proposal_that_left_its_node_is_unknown_and_applied_once`,
//!   `a_cancelled_proposal_that_never_left_its_node_is_definitely_not_applied`.

use paxos::{
    Slot,
    core::Message,
    testing::sim::{Ending, Packet},
};

use crate::scenarios::{is_accept, is_accepted, led_by};

#[test]
fn votes_of_non_members_are_ignored() {
    // n2's ack is delivered as if from n9, which is not a member. n3 receives nothing.
    let mut rig = led_by(1, 3);
    rig.isolate(3);
    let token = rig.propose(1, b"a");
    rig.settle_where(|packet| !is_accepted(packet));
    let answers = rig.take(is_accepted);
    assert!(!answers.is_empty());
    for answer in &answers {
        rig.deliver(Packet { from: 9, ..answer.clone() });
    }
    assert_eq!(rig.ending(token), None, "one of three is not a quorum");
    assert_eq!(rig.chosen(), Slot(1), "n2 has accepted it, so it is chosen");
    for answer in answers {
        rig.deliver(answer);
    }
    assert_eq!(rig.ending(token), Some(Ending::Applied(Slot(1))));
}

#[test]
fn a_commit_index_does_not_commit_missing_entries() {
    let mut rig = led_by(1, 3);
    rig.propose(1, b"a");
    rig.settle_where(|packet| packet.to != 3);
    let lost = rig.take(is_accept);
    assert_eq!(lost.len(), 1);
    let of_learning =
        |packet: &Packet| matches!(packet.message, Message::Learn { .. } | Message::Learned { .. });
    rig.settle_where(|packet| !of_learning(packet));
    rig.pass_for_where(&[1], 150, |packet| !of_learning(packet) && !is_accept(packet));
    assert_eq!(rig.status(3).chosen, Slot::ZERO, "{}", rig.transcript());
    rig.pass(1_000);
    assert_eq!(rig.applied(3), ["a"]);
}

#[test]
fn a_lost_entry_is_retransmitted_within_three_heartbeats() {
    let mut rig = led_by(1, 3);
    let token = rig.propose(1, b"a");
    assert_eq!(rig.take(is_accept).len(), 2);
    rig.pass(3 * 100);
    assert_eq!(rig.ending(token), Some(Ending::Applied(Slot(1))));
}

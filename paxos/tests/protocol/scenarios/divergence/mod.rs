//! Divergence: a replica's stored data is altered externally, with a valid checksum. The other replicas must
//! detect this, and the altered one must stop participating.
//!
//! The [`Rig`] checks the safety invariants on every write and message of all other nodes.

mod restored_image;
mod rolled_back_disk;

use paxos::{
    Ballot, Change, EntryKind, NodeId, Quarantine, Slot,
    core::{Alarm, Config, LogHash, Message, Phase},
    testing::sim::{Ending, Packet, Rig},
};

use super::is_evidence;

fn led_by_1(nodes: u64) -> Rig {
    let mut rig = Rig::with_storage_pinning(nodes, Config { readmit: true, ..Config::default() });
    rig.elect(1);
    for command in ["a", "b", "c"] {
        rig.propose(1, command.as_bytes());
        rig.settle();
    }
    rig.pass(300);
    rig
}

/// The slot of the last command.
fn last(rig: &mut Rig) -> Slot {
    let mut held = rig.disk(1).entries.iter().rev();
    let last = held.find(|(_, accepted)| accepted.entry.kind == EntryKind::Commands);
    *last.expect("commands were written").0
}

fn altered_in(rig: &mut Rig, node: u64, slot: Slot) {
    rig.crash(node);
    rig.alter(node, slot);
    rig.restart(node);
}

fn is_quarantined(rig: &Rig, node: u64) -> bool {
    rig.status(node).quarantine.is_some()
}

fn quarantined(rig: &Rig, nodes: u64) -> Vec<u64> {
    (1..=nodes).filter(|node| is_quarantined(rig, *node)).collect()
}

/// The nodes that raised a `HashesDiffer` alarm.
fn alarmed(rig: &Rig) -> Vec<u64> {
    let complaints = rig.alarms().iter();
    let complaints = complaints.filter(|(_, alarm)| matches!(alarm, Alarm::HashesDiffer { .. }));
    let mut nodes: Vec<u64> = complaints.map(|(node, _)| *node).collect();
    nodes.sort_unstable();
    nodes
}

/// Proposes a fourth command on node `at`, and checks that `nodes` apply it.
fn makes_progress(rig: &mut Rig, at: u64, nodes: &[u64]) {
    rig.propose(at, b"d");
    rig.pass(300);
    for node in nodes {
        assert_eq!(rig.applied(*node), ["a", "b", "c", "d"], "n{node}");
    }
}

#[test]
fn an_altered_follower_quarantines_itself_and_the_group_continues() {
    let mut rig = led_by_1(3);
    let slot = last(&mut rig);
    altered_in(&mut rig, 3, slot);
    rig.pass(500);
    assert_eq!(quarantined(&rig, 3), [3]);
    assert_eq!(alarmed(&rig), [1, 3]);
    let why = rig.status(3).quarantine.expect("it is quarantined");
    assert!(matches!(why, Quarantine::Diverged { slot: found } if found >= slot));
    assert!(rig.alarms().contains(&(3, Alarm::Quarantined(why))), "{:?}", rig.alarms());
    makes_progress(&mut rig, 2, &[1, 2]);
}

#[test]
fn an_altered_leader_quarantines_itself_and_another_one_is_elected() {
    let mut rig = led_by_1(3);
    let slot = last(&mut rig);
    altered_in(&mut rig, 1, slot);
    rig.elect(1);
    rig.pass(2_000);
    assert_eq!(quarantined(&rig, 3), [1]);
    let leader = rig.leader().expect("the other nodes elect a leader");
    assert_ne!(leader, 1);
    makes_progress(&mut rig, leader, &[2, 3]);
}

#[test]
fn without_a_majority_there_is_an_alarm_but_no_quarantine() {
    let mut rig = led_by_1(2);
    let slot = last(&mut rig);
    altered_in(&mut rig, 2, slot);
    rig.pass(500);
    assert_eq!(quarantined(&rig, 2), Vec::<u64>::new());
    assert_eq!(alarmed(&rig), [1, 2]);
    rig.propose(2, b"d");
    rig.pass(3_000);
    assert_eq!(rig.applied(1), ["a", "b", "c", "d"]);
    assert!(!rig.status(1).resting, "a diverged group stays active, so that operators notice");
    assert_eq!(alarmed(&rig), [1, 2], "the alarm is raised only once");
}

#[test]
fn quarantine_waits_for_a_majority() {
    let mut rig = led_by_1(3);
    rig.crash(3);
    rig.propose(1, b"d");
    rig.pass(300);
    let slot = last(&mut rig);
    altered_in(&mut rig, 2, slot);
    rig.pass(500);
    assert_eq!(alarmed(&rig), [1, 2]);
    assert!(!is_quarantined(&rig, 1) && !is_quarantined(&rig, 2));
    rig.restart(3);
    rig.pass(500);
    assert_eq!(quarantined(&rig, 3), [2]);
}

#[test]
fn two_altered_nodes_of_five_are_detected_together() {
    let mut rig = led_by_1(5);
    let slot = last(&mut rig);
    altered_in(&mut rig, 4, slot);
    altered_in(&mut rig, 5, slot);
    rig.pass(500);
    assert_eq!(quarantined(&rig, 5), [4, 5]);
}

#[test]
fn a_quarantine_survives_a_restart() {
    let mut rig = led_by_1(3);
    let slot = last(&mut rig);
    altered_in(&mut rig, 3, slot);
    rig.pass(500);
    let why = rig.status(3).quarantine.expect("it is quarantined");
    rig.crash(3);
    rig.restart(3);
    let from_the_start = rig.alarms().last().cloned();
    assert_eq!(from_the_start, Some((3, Alarm::Quarantined(why))));
    rig.crash(2);
    rig.pass(5_000);
    assert_eq!(rig.leader(), None, "a quarantined node neither votes nor leads");
    let sent = rig.take(|packet| packet.from == 3);
    assert_eq!(sent, []);
    assert_eq!(rig.status(3).phase, Phase::Follower);
}

#[test]
fn a_quarantined_node_is_readmitted_with_an_empty_disk() {
    let mut rig = led_by_1(3);
    let slot = last(&mut rig);
    altered_in(&mut rig, 3, slot);
    rig.pass(500);
    rig.lose_disk(3);
    rig.restart(3);
    rig.pass(3_000);
    assert_eq!(quarantined(&rig, 3), Vec::<u64>::new());
    assert_eq!(rig.applied(3), rig.applied(1));
    rig.crash(2);
    // n3 votes again.
    makes_progress(&mut rig, 1, &[1, 3]);
}

#[test]
fn a_stale_or_non_leader_divergence_notice_is_ignored() {
    let mut rig = led_by_1(3);
    let ballot = rig.status(1).leader.expect("n1 leads");
    let own = rig.status(3).checkpoint;
    let wrong = LogHash { hash: own.hash ^ 1, ..own };
    let earlier = Ballot { round: ballot.round - 1, ..ballot };
    let stranger = Ballot { node: NodeId(2), ..ballot };
    let words = [(1, ballot, own), (1, earlier, wrong), (2, ballot, wrong), (2, stranger, wrong)];
    for (from, ballot, right) in words {
        let message = Message::Diverged { ballot, right };
        rig.deliver(Packet { from, to: 3, message });
        assert!(!is_quarantined(&rig, 3));
    }
}

#[test]
fn hashes_are_compared_before_a_group_quiesces() {
    let mut rig = led_by_1(3);
    let slot = last(&mut rig);
    rig.crash(3);
    rig.alter(3, slot);
    rig.restart(3);
    // The replicas look identical until the leader receives n3's hash.
    assert_eq!(rig.status(3).applied, rig.status(1).applied);
    rig.pass(10_000);
    assert_eq!(quarantined(&rig, 3), [3]);
}

//! n2 is restored from an old image while the leader, n1, is down. Only n1 and n2 had accepted "d" and "e".

use paxos::{core::Input, testing::sim::DiskCopy};

use super::*;

fn write(rig: &mut Rig, node: u64, commands: &[&str]) {
    for command in commands {
        let token = rig.propose(node, command.as_bytes());
        rig.settle();
        assert!(matches!(rig.ending(token), Some(Ending::Applied(_))), "{}", rig.transcript());
    }
    rig.pass(700);
}

/// Stops n3, has "d" and "e" acknowledged, stops n1 and restores n2. All three are left stopped.
fn restore(rig: &mut Rig, image: &DiskCopy) {
    rig.flush(3);
    rig.crash(3);
    write(rig, 1, &["d", "e"]);
    rig.flush(1);
    rig.crash(1);
    rig.crash(2);
    rig.take(|_| true);
    rig.roll_back_disk(2, image);
}

/// Only n1 has seen n2 hold more than the image.
fn known_to_the_leader(mut rig: Rig) -> Rig {
    let image = rig.copy_disk(2);
    restore(&mut rig, &image);
    rig
}

/// Exempts n1 and n3 from the oracles, which would rightly report a fork.
fn expect_fork(rig: &mut Rig) {
    for node in [1, 3] {
        let unchanged = rig.copy_disk(node);
        rig.roll_back_disk(node, &unchanged);
    }
}

/// n2 and n3 elect n3, and choose `commands` in the slots of "d" and "e".
fn forked(rig: Rig, commands: &[&str]) -> Rig {
    let mut rig = known_to_the_leader(rig);
    expect_fork(&mut rig);
    rig.restart(2);
    rig.restart(3);
    rig.elect(3);
    write(&mut rig, 3, commands);
    rig
}

/// The nodes that raised an alarm, each with the node that it holds to be rolled back.
fn blame(rig: &Rig) -> Vec<(u64, u64)> {
    let blamed = rig.alarms().iter().filter_map(|(node, alarm)| match alarm {
        Alarm::RolledBack { peer, .. } => Some((*node, peer.0)),
        _ => None,
    });
    let mut blamed: Vec<_> = blamed.collect();
    blamed.sort_unstable();
    blamed
}

fn only_n2_is_quarantined_and_nothing_is_lost(rig: &Rig) {
    assert_eq!(quarantined(rig, 3), [2]);
    assert!(matches!(rig.status(2).quarantine, Some(Quarantine::RolledBack { .. })));
    for node in [1, 3] {
        assert!(rig.applied(node).ends_with(&["d", "e"]), "n{node} has {:?}", rig.applied(node));
    }
}

/// n1 returns to a group that has forked.
fn n1_keeps_its_history_and_n2_is_blamed(mut rig: Rig) {
    let log = rig.disk(1).entries.clone();
    let new_history = rig.applied(3).len();
    rig.restart(1);
    rig.pass(2_000);
    assert_eq!(quarantined(&rig, 3), [1]);
    assert_eq!(rig.applied(1), ["a", "b", "c", "d", "e"]);
    assert_eq!(rig.disk(1).entries, log);
    assert_eq!(blame(&rig), [(1, 2), (2, 2), (3, 2)]);
    write(&mut rig, 3, &["next"]);
    assert_eq!(rig.applied(2).len(), new_history + 1, "the other side continues, with nothing from n1");
}

#[test]
fn a_follower_that_has_evidence_prevents_the_election() {
    for candidate in [2, 3] {
        let mut rig = led_by_1(3);
        let image = rig.copy_disk(2);
        write(&mut rig, 1, &["seen by n3"]);
        restore(&mut rig, &image);
        rig.restart(2);
        rig.restart(3);
        rig.pass_for(&[candidate], 3_000);
        assert_eq!(rig.leader(), None);
        rig.restart(1);
        rig.pass(3_000);
        only_n2_is_quarantined_and_nothing_is_lost(&rig);
    }
}

#[test]
fn a_follower_has_evidence_against_its_leader_too() {
    let mut rig = led_by_1(3);
    let image = rig.copy_disk(1);
    write(&mut rig, 1, &["d"]);
    rig.crash(1);
    rig.roll_back_disk(1, &image);
    rig.restart(1);
    rig.pass(3_000);
    assert_eq!(quarantined(&rig, 3), [1]);
}

#[test]
fn the_restarted_leader_stops_it_as_soon_as_they_connect() {
    let mut rig = known_to_the_leader(led_by_1(3));
    for node in 1..=3 {
        rig.restart(node);
    }
    rig.step(1, Input::Connected(NodeId(2)));
    rig.settle();
    assert_eq!(quarantined(&rig, 3), [2]);
    rig.pass(3_000);
    only_n2_is_quarantined_and_nothing_is_lost(&rig);
}

#[test]
fn evidence_passes_through_a_third_node() {
    let mut rig = known_to_the_leader(led_by_1(3));
    rig.cut(1, 2);
    for node in 1..=3 {
        rig.restart(node);
    }
    rig.step(1, Input::Connected(NodeId(3)));
    rig.pass_for(&[2], 3_000);
    rig.pass(3_000);
    only_n2_is_quarantined_and_nothing_is_lost(&rig);
}

#[test]
fn a_leader_that_it_has_elected_steps_down_before_anything_is_lost() {
    let mut rig = forked(led_by_1(3), &[]);
    let ballot = rig.status(3).leader;
    rig.restart(1);
    rig.step(1, Input::Connected(NodeId(3)));
    rig.pass(3_000);
    assert_ne!(rig.status(3).leader, ballot);
    only_n2_is_quarantined_and_nothing_is_lost(&rig);
}

#[test]
fn after_a_fork_neither_log_is_extended_with_the_other() {
    for commands in [&["x"][..], &["x", "y"], &["x", "y", "z"]] {
        n1_keeps_its_history_and_n2_is_blamed(forked(led_by_1(3), commands));
    }
}

#[test]
fn a_fork_is_recognized_although_the_restored_node_reuses_its_ballot() {
    let mut rig = led_by_1(3);
    let image = rig.copy_disk(2);
    rig.crash(3);
    rig.transfer(1, Some(2));
    rig.pass(300);
    let ballot = rig.status(2).leader;
    restore(&mut rig, &image);
    expect_fork(&mut rig);
    rig.restart(2);
    rig.restart(3);
    rig.elect(2);
    assert_eq!(rig.status(2).leader, ballot);
    write(&mut rig, 3, &["x", "y", "z"]);
    n1_keeps_its_history_and_n2_is_blamed(rig);
}

#[test]
fn after_a_fork_no_snapshot_replaces_the_only_copy() {
    let config = Config { snapshots: true, keep_entries: 0, max_cache_bytes: 0, ..Config::default() };
    let mut rig = Rig::with_storage_pinning(3, config);
    rig.elect(1);
    write(&mut rig, 1, &["a", "b", "c"]);
    let mut rig = forked(rig, &["x", "y", "z"]);
    for node in [2, 3] {
        rig.step(node, Input::TakeSnapshot);
        rig.pass(1_000);
        assert_eq!(rig.status(node).trimmed, rig.status(node).chosen);
    }
    n1_keeps_its_history_and_n2_is_blamed(rig);
}

#[test]
fn after_a_fork_the_old_leader_rejoins_with_a_new_disk() {
    let mut rig = forked(led_by_1(3), &["x", "y"]);
    rig.restart(1);
    rig.pass(2_000);
    rig.lose_disk(1);
    let empty = rig.copy_disk(1);
    rig.roll_back_disk(1, &empty);
    rig.restart(1);
    rig.pass(3_000);
    rig.crash(2);
    write(&mut rig, 3, &["z"]);
    assert_eq!(rig.applied(1), ["a", "b", "c", "x", "y", "z"]);
}

#[test]
fn without_evidence_a_fork_is_still_found_by_its_hash_and_nobody_is_told_to_discard_it() {
    let mut rig = forked(led_by_1(3), &["x", "y"]);
    rig.restart(1);
    rig.pass_for_where(&[1, 2, 3], 2_000, |packet| !is_evidence(packet));
    assert_eq!(quarantined(&rig, 3), [1]);
    let why = rig.status(1).quarantine.expect("it is quarantined").to_string();
    assert!(why.contains("only copy") && why.contains("do not delete") && !why.contains("corrupt"), "{why}");
}

#[test]
fn evidence_is_sent_by_time_and_not_by_command() {
    let mut rig = led_by_1(3);
    rig.pass(1_000);
    for _ in 0..200 {
        rig.propose(1, b"d");
        rig.pass_for_where(&[1, 2, 3], 5, |packet| !is_evidence(packet));
    }
    assert_eq!(rig.take(is_evidence).len(), 4, "twice per second to each follower");
}

#[test]
fn malformed_evidence_is_ignored() {
    let mut rig = led_by_1(3);
    rig.step(1, Input::Connected(NodeId(2)));
    let Some(Packet { message: Message::Forward { ballot, incarnation, first, commands }, .. }) =
        rig.take(is_evidence).pop()
    else {
        panic!("n1 sends its evidence to a new connection");
    };
    for length in 0..commands[0].len() {
        let commands = vec![commands[0].slice(..length)];
        rig.deliver(Packet {
            from: 1,
            to: 2,
            message: Message::Forward { ballot, incarnation, first, commands },
        });
    }
    makes_progress(&mut rig, 2, &[1, 2, 3]);
}

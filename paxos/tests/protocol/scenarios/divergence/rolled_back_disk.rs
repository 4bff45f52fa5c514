use super::*;

/// n3's disk is rolled back to before the last command.
fn forgets_a_command() -> Rig {
    let mut rig = led_by_1(3);
    let copy = rig.copy_disk(3);
    rig.propose(1, b"d");
    rig.pass(300);
    rig.crash(3);
    rig.roll_back_disk(3, &copy);
    rig
}

fn blamed(rig: &Rig) -> bool {
    let mut alarms = rig.alarms().iter();
    alarms.any(|(_, alarm)| matches!(alarm, Alarm::RolledBack { peer: NodeId(3), .. }))
}

#[test]
fn is_detected_and_its_node_quarantines_itself() {
    let mut rig = forgets_a_command();
    rig.restart(3);
    rig.pass(500);
    assert!(blamed(&rig));
    assert_eq!(quarantined(&rig, 3), [3]);
    let why = rig.status(3).quarantine;
    assert!(matches!(why, Some(Quarantine::RolledBack { .. })), "{why:?}");
    rig.propose(2, b"e");
    rig.pass(300);
    assert_eq!(rig.applied(2), ["a", "b", "c", "d", "e"]);
}

#[test]
fn has_no_vote_even_if_its_node_is_not_notified() {
    let mut rig = forgets_a_command();
    rig.restart(3);
    rig.pass_for_where(&[1, 2, 3], 300, |packet| !is_evidence(packet));
    assert!(blamed(&rig) && quarantined(&rig, 3).is_empty());
    let before = rig.chosen();
    rig.crash(2);
    rig.propose(1, b"e");
    rig.pass_for_where(&[1, 3], 200, |packet| !is_evidence(packet));
    assert_eq!(rig.status(1).chosen, before);
}

#[test]
fn makes_no_promise_that_counts_when_the_voters_change() {
    let mut rig = Rig::with(3, Config::default());
    rig.isolate(3);
    rig.elect(1);
    rig.heal();
    rig.pass(300);
    rig.join(4);
    let node = NodeId(4);
    let address = String::from("n4");
    rig.change(1, &[Change::AddLearner { node, address }], false);
    rig.pass(500);
    let copy = rig.copy_disk(3);
    rig.propose(1, b"a");
    rig.pass(300);
    rig.crash(3);
    rig.roll_back_disk(3, &copy);
    rig.restart(3);
    let withheld = |packet: &Packet| match packet.message {
        Message::Promise { .. } => packet.from == 4,
        _ => is_evidence(packet),
    };
    rig.pass_for_where(&[1, 2, 3, 4], 300, |packet| !withheld(packet));
    assert!(blamed(&rig));
    let promoted = rig.change(1, &[Change::Promote { node }], true);
    rig.pass_for_where(&[1, 2, 3, 4], 300, |packet| !withheld(packet));
    assert_eq!(rig.membership().quorum(), 3);
    assert_eq!(rig.ending(promoted), None, "n1 and n2 are not a quorum of four");
    rig.pass(500);
    assert_eq!(rig.ending(promoted), Some(Ending::Changed(3)));
}

#[test]
fn is_detected_from_a_lost_promise_alone() {
    let mut rig = Rig::new(3);
    let copy = rig.copy_disk(3);
    rig.elect(1);
    rig.pass(300);
    rig.crash(3);
    rig.roll_back_disk(3, &copy);
    rig.restart(3);
    rig.pass(500);
    assert_eq!(quarantined(&rig, 3), [3]);
}

#[test]
fn is_detected_although_its_incarnation_numbers_are_reused() {
    for restarts in [0, 1, 2] {
        let mut rig = led_by_1(3);
        let copy = rig.copy_disk(3);
        for _ in 0..restarts {
            rig.crash(3);
            rig.restart(3);
            rig.pass(500);
        }
        rig.propose(1, b"d");
        rig.pass(300);
        rig.crash(3);
        rig.roll_back_disk_and_clock(3, &copy);
        rig.restart(3);
        rig.pass(500);
        assert_eq!(quarantined(&rig, 3), [3], "after {restarts} restarts");
    }
}

#[test]
fn is_detected_although_the_memory_was_rolled_back_too() {
    let mut rig = led_by_1(3);
    let copy = rig.copy_node(3);
    rig.propose(1, b"d");
    rig.pass(300);
    rig.roll_back_node(3, &copy);
    rig.pass(500);
    assert_eq!(quarantined(&rig, 3), [3]);
}

#[test]
fn is_not_inferred_from_reordered_heartbeats() {
    let mut rig = led_by_1(3);
    let is_beat = |packet: &Packet| packet.to == 3 && matches!(packet.message, Message::Heartbeat { .. });
    rig.pass_for_where(&[1], 250, |packet| !is_beat(packet));
    let mut beats = rig.take(is_beat);
    assert!(beats.len() > 1);
    // The reply to the last heartbeat is sent first and arrives last.
    rig.deliver(beats.pop().expect("there is a heartbeat"));
    let answer = rig.take(|packet| packet.from == 3);
    rig.propose(1, b"d");
    rig.settle_where(|packet| !is_beat(packet));
    for beat in beats {
        rig.deliver(beat);
    }
    rig.settle_where(|packet| !is_beat(packet));
    for packet in answer {
        rig.deliver(packet);
    }
    rig.pass(500);
    assert_eq!(rig.alarms(), []);
    assert_eq!(quarantined(&rig, 3), Vec::<u64>::new());
}

#[test]
fn is_not_inferred_for_a_learner_that_discards_its_data() {
    let mut rig = led_by_1(3);
    let node = NodeId(3);
    let is_answer =
        |packet: &Packet| packet.from == 3 && matches!(packet.message, Message::HeartbeatReply { .. });
    rig.pass_for_where(&[1, 2, 3], 150, |packet| !is_answer(packet));
    let late = rig.take(is_answer);
    rig.change(1, &[Change::Demote { node }], false);
    rig.pass(500);
    rig.crash(3);
    rig.remove_group(3);
    rig.restart(3);
    rig.pass(1_000);
    assert_eq!(rig.alarms(), []);
    assert_eq!(quarantined(&rig, 3), Vec::<u64>::new());
    rig.change(1, &[Change::Promote { node }], false);
    rig.pass(500);
    for packet in late {
        rig.deliver(packet);
    }
    assert_eq!(rig.alarms(), [], "its late replies as a voter raise no alarm");
    rig.crash(2);
    // n3 votes again.
    makes_progress(&mut rig, 1, &[1, 3]);
}

#[test]
fn is_not_inferred_from_the_loss_of_unacknowledged_writes() {
    let mut rig = led_by_1(3);
    rig.hold_disk(3);
    for command in ["d", "e"] {
        rig.propose(1, command.as_bytes());
        rig.pass(200);
    }
    rig.crash(3);
    rig.release_disk(3);
    rig.restart(3);
    rig.pass(1_000);
    assert_eq!(quarantined(&rig, 3), Vec::<u64>::new());
    assert_eq!(rig.applied(3), rig.applied(1));
    assert_eq!(rig.alarms(), []);
}

#[test]
fn is_readmitted_after_it_is_replaced() {
    let mut rig = forgets_a_command();
    rig.restart(3);
    rig.pass(500);
    rig.lose_disk(3);
    rig.restart(3);
    rig.pass(3_000);
    assert_eq!(quarantined(&rig, 3), Vec::<u64>::new());
    assert_eq!(rig.applied(3), rig.applied(1));
}

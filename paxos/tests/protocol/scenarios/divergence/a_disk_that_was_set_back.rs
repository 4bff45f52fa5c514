use super::*;

/// n3 comes back without the last of three commands.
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
fn is_noticed_and_its_node_quarantines_itself() {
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
fn has_no_vote_even_if_its_node_is_not_told() {
    let mut rig = forgets_a_command();
    let told = |letter: &Letter| matches!(letter.message, Message::RolledBack { .. });
    rig.restart(3);
    rig.pass_for_where(&[1, 2, 3], 300, |letter| !told(letter));
    assert!(blamed(&rig) && quarantined(&rig, 3).is_empty());
    let before = rig.chosen();
    rig.crash(2);
    rig.propose(1, b"e");
    rig.pass_for_where(&[1, 3], 200, |letter| !told(letter));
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
    let (node, address) = (NodeId(4), String::from("n4"));
    rig.change(1, &[Change::AddLearner { node, address }], false);
    rig.pass(500);
    let copy = rig.copy_disk(3);
    rig.propose(1, b"a");
    rig.pass(300);
    rig.crash(3);
    rig.roll_back_disk(3, &copy);
    rig.restart(3);
    let withheld = |letter: &Letter| match letter.message {
        Message::RolledBack { .. } => true,
        Message::Promise { .. } => letter.from == 4,
        _ => false,
    };
    rig.pass_for_where(&[1, 2, 3, 4], 300, |letter| !withheld(letter));
    assert!(blamed(&rig));
    let promoted = rig.change(1, &[Change::Promote { node }], true);
    rig.pass_for_where(&[1, 2, 3, 4], 300, |letter| !withheld(letter));
    assert_eq!(rig.membership().quorum(), 3);
    assert_eq!(rig.ending(promoted), None, "n1 and n2 are no quorum of four");
    rig.pass(500);
    assert_eq!(rig.ending(promoted), Some(Ending::Changed(3)));
}

#[test]
fn is_noticed_by_a_promise_alone() {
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
fn is_noticed_although_its_lives_are_numbered_from_there() {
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
        assert_eq!(quarantined(&rig, 3), [3], "after {restarts} more lives");
    }
}

#[test]
fn is_noticed_although_the_memory_was_set_back_with_it() {
    let mut rig = led_by_1(3);
    let copy = rig.copy_node(3);
    rig.propose(1, b"d");
    rig.pass(300);
    rig.roll_back_node(3, &copy);
    rig.pass(500);
    assert_eq!(quarantined(&rig, 3), [3]);
}

#[test]
fn is_not_one_whose_heartbeats_overtake_each_other() {
    let mut rig = led_by_1(3);
    let is_beat = |letter: &Letter| letter.to == 3 && matches!(letter.message, Message::Heartbeat { .. });
    rig.pass_for_where(&[1], 250, |letter| !is_beat(letter));
    let mut beats = rig.take(is_beat);
    assert!(beats.len() > 1);
    // The answer to the last one leaves first and comes last.
    rig.deliver(beats.pop().expect("there is one"));
    let answer = rig.take(|letter| letter.from == 3);
    rig.propose(1, b"d");
    rig.settle_where(|letter| !is_beat(letter));
    for beat in beats {
        rig.deliver(beat);
    }
    rig.settle_where(|letter| !is_beat(letter));
    for letter in answer {
        rig.deliver(letter);
    }
    rig.pass(500);
    assert_eq!(rig.alarms(), []);
    assert_eq!(quarantined(&rig, 3), Vec::<u64>::new());
}

#[test]
fn is_not_that_of_a_learner_which_may_forget_all() {
    let mut rig = led_by_1(3);
    let node = NodeId(3);
    let is_answer =
        |letter: &Letter| letter.from == 3 && matches!(letter.message, Message::HeartbeatReply { .. });
    rig.pass_for_where(&[1, 2, 3], 150, |letter| !is_answer(letter));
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
    for letter in late {
        rig.deliver(letter);
    }
    assert_eq!(rig.alarms(), [], "what it said as a voter is forgiven");
    rig.crash(2);
    // It votes again.
    goes_on(&mut rig, 1, &[1, 3]);
}

#[test]
fn is_not_one_that_lost_only_what_was_never_acknowledged() {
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
fn is_forgiven_when_it_is_replaced() {
    let mut rig = forgets_a_command();
    rig.restart(3);
    rig.pass(500);
    rig.lose_disk(3);
    rig.restart(3);
    rig.pass(3_000);
    assert_eq!(quarantined(&rig, 3), Vec::<u64>::new());
    assert_eq!(rig.applied(3), rig.applied(1));
}

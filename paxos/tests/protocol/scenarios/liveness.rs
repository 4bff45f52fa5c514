use super::*;

fn writes(rig: &mut Rig, node: u64) -> bool {
    let token = rig.propose(node, b"alive");
    rig.pass(2_000);
    happened(rig, token)
}

#[test]
fn quorum_loss_every_node_reaches_only_the_hub() {
    let mut rig = led_by(3, 5);
    for a in 2..=5 {
        for b in a + 1..=5 {
            rig.cut(a, b);
        }
    }
    rig.pass(10_000);
    assert_eq!(rig.leader(), Some(1), "only the hub sees a quorum");
    assert!(writes(&mut rig, 1));
}

#[test]
fn constrained_election_the_hub_has_an_old_log() {
    let mut rig = led_by(3, 5);
    rig.isolate(1);
    rig.propose(3, b"a");
    rig.settle();
    rig.heal();
    rig.isolate(3);
    for (a, b) in [(2, 4), (2, 5), (4, 5)] {
        rig.cut(a, b);
    }
    rig.pass(10_000);
    assert_eq!(rig.leader(), Some(1), "only the hub sees a quorum");
    assert!(writes(&mut rig, 1));
    assert_eq!(rig.applied(1), ["a", "alive"]);
}

#[test]
fn chained_the_ends_cannot_see_each_other() {
    let mut rig = led_by(1, 3);
    rig.cut(1, 3);
    rig.pass(5_000);
    assert!(writes(&mut rig, 2));
    let ballot = rig.status(2).leader;
    rig.pass(20_000);
    assert_eq!(rig.status(2).leader, ballot, "the leadership is stable");
}

#[test]
fn a_leader_that_can_send_but_not_receive_is_replaced() {
    let mut rig = led_by(1, 3);
    rig.cut_one_way(2, 1);
    rig.cut_one_way(3, 1);
    rig.pass(10_000);
    assert_ne!(rig.leader(), Some(1));
    assert!(writes(&mut rig, 2));
}

#[test]
fn a_node_that_receives_nothing_does_not_disrupt_the_leader() {
    let mut rig = led_by(1, 3);
    let ballot = rig.status(1).leader;
    rig.cut_one_way(1, 3);
    rig.cut_one_way(2, 3);
    rig.pass(10_000);
    assert_eq!(rig.status(1).leader, ballot);
    assert!(writes(&mut rig, 1));
}

#[test]
fn a_node_catches_up_after_a_long_outage() {
    let mut rig = led_by(1, 3);
    rig.crash(3);
    for _ in 0..50 {
        rig.propose(1, b"x");
    }
    rig.pass(1_000);
    rig.restart(3);
    rig.pass(2_000);
    assert_eq!(rig.applied(3).len(), 50);
}

#[test]
fn a_single_node_makes_progress_but_one_of_two_does_not() {
    let mut one = rig(1);
    one.pass(2_000);
    assert!(writes(&mut one, 1));
    let mut two = rig(2);
    two.elect(1);
    two.crash(2);
    assert!(!writes(&mut two, 1));
}

#[test]
fn a_replica_with_apply_on_hold_votes_and_applies_later() {
    let mut rig = led_by(1, 3);
    rig.isolate(3);
    rig.step(2, Input::HoldApply(true));
    let token = rig.propose(1, b"a");
    rig.settle();
    assert!(happened(&rig, token), "chosen with the vote of 2");
    rig.pass_for(&[1, 2], 500);
    assert_eq!(rig.applied(2), Vec::<&str>::new());
    rig.step(2, Input::HoldApply(false));
    rig.settle();
    assert_eq!(rig.applied(2), ["a"]);
}

#[test]
fn a_replica_with_apply_on_hold_does_not_run_for_election() {
    let mut rig = led_by(1, 3);
    rig.step(2, Input::HoldApply(true));
    rig.crash(1);
    rig.pass_for(&[2, 3], 5_000);
    assert_eq!(rig.leader(), Some(3));
}

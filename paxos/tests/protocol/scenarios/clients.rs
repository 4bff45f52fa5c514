use super::*;

#[test]
fn equal_commands_from_two_nodes_are_both_applied() {
    let mut rig = led_by(1, 3);
    let one = rig.propose(2, b"same");
    let other = rig.propose(3, b"same");
    rig.pass(1_000);
    assert!(happened(&rig, one) && happened(&rig, other));
    assert_eq!(rig.applied(1), ["same", "same"]);
}

#[test]
fn a_cancelled_proposal_that_never_left_its_node_is_definitely_not_applied() {
    let mut rig = rig(3);
    let token = rig.propose(1, b"a");
    rig.step(1, Input::Cancel { token });
    assert_eq!(rig.ending(token), Some(Ending::Rejected(Rejection::Expired)));
    rig.elect(1);
    rig.pass(1_000);
    assert!(rig.applied(1).is_empty());
}

#[test]
fn a_cancelled_proposal_that_left_its_node_is_unknown_and_applied_once() {
    let mut rig = led_by(1, 3);
    let token = rig.propose(2, b"a");
    rig.step(2, Input::Cancel { token });
    assert_eq!(rig.ending(token), Some(Ending::Unknown));
    rig.pass(1_000);
    assert_eq!(rig.applied(2), ["a"]);
}

#[test]
fn oversized_commands_are_rejected_and_empty_ones_are_accepted() {
    let config = Config { max_command_bytes: 3, ..Config::default() };
    let mut rig = Rig::with(3, config);
    rig.elect(1);
    let large = rig.propose(2, b"four");
    let empty = rig.propose(2, b"");
    rig.pass(500);
    assert_eq!(rig.ending(large), Some(Ending::Rejected(Rejection::TooLarge)));
    assert!(happened(&rig, empty));
}

#[test]
fn forwarded_proposals_keep_their_order_across_a_change_of_leader() {
    let mut rig = led_by(1, 3);
    let first = rig.propose(3, b"a");
    rig.settle();
    let rest = [b"b", b"c", b"d"].map(|command| rig.propose(3, command));
    rig.settle_where(|packet| matches!(&packet.message, Message::Forward { first: 3, .. }));
    rig.crash(1);
    rig.take(|_| true);
    rig.elect(2);
    rig.pass(2_000);
    assert!(happened(&rig, first) && rest.into_iter().all(|token| happened(&rig, token)));
    assert_eq!(rig.applied(2), ["a", "b", "c", "d"]);
}

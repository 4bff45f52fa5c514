//! Leadership transfer on request.

use super::*;

#[test]
fn leadership_moves_to_the_named_node_without_a_timer() {
    let mut rig = led_by_1(3);
    let token = rig.transfer(1, Some(3));
    rig.settle();
    assert_eq!(transferred(&rig, token), Some(Ok(3)));
    assert_eq!(rig.leader(), Some(3));
}

#[test]
fn any_node_can_request_a_transfer() {
    let mut rig = led_by_1(3);
    let token = rig.transfer(2, Some(3));
    rig.settle();
    assert_eq!((transferred(&rig, token), rig.leader()), (Some(Ok(3)), Some(3)));
    let token = rig.transfer(2, Some(2));
    rig.settle();
    assert_eq!((transferred(&rig, token), rig.leader()), (Some(Ok(2)), Some(2)));
}

/// Guards against bug W13 in `regressions.rs`.
#[test]
fn a_retired_leader_no_longer_leads() {
    let mut rig = led_by_1(3);
    let token = rig.transfer(1, None);
    rig.settle();
    let leader = rig.leader();
    assert!(matches!(leader, Some(2 | 3)));
    assert_eq!(transferred(&rig, token).map(Result::ok), Some(leader));
    assert_eq!(rig.status(1).phase, Phase::Follower);
    rig.pass(5_000);
    assert_eq!(rig.leader(), leader, "the old leader stays retired");
}

#[test]
fn a_transfer_that_changes_nothing_succeeds_immediately() {
    let mut rig = led_by_1(3);
    let to_itself = rig.transfer(1, Some(1));
    let retire_a_follower = rig.transfer(2, None);
    for token in [to_itself, retire_a_follower] {
        assert_eq!(transferred(&rig, token), Some(Ok(1)));
    }
    let to_the_leader = rig.transfer(2, Some(1));
    rig.settle();
    assert_eq!(transferred(&rig, to_the_leader), Some(Ok(1)), "once the leader has received the request");
}

#[test]
fn in_flight_and_queued_commands_are_applied_once_and_in_order() {
    let mut rig = led_by_1(3);
    let mut tokens = vec![rig.propose(1, b"a"), rig.propose(2, b"x")];
    let accepts = rig.take(is_accept);
    rig.transfer(1, Some(2));
    tokens.push(rig.propose(1, b"b"));
    for accept in accepts {
        rig.deliver(accept);
    }
    tokens.push(rig.propose(1, b"c"));
    tokens.push(rig.propose(2, b"y"));
    rig.settle();
    assert_eq!(rig.leader(), Some(2));
    assert!(tokens.iter().all(|token| happened(&rig, *token)), "{}", rig.transcript());
    let applied = rig.applied(2);
    let of = |commands: [&str; 3]| {
        applied.iter().filter(|command| commands.contains(command)).copied().collect::<Vec<_>>()
    };
    assert_eq!(of(["a", "b", "c"]), ["a", "b", "c"]);
    assert_eq!(of(["x", "y", "-"]), ["x", "y"]);
    assert_eq!(applied.len(), 5);
}

#[test]
fn a_successor_takes_over_only_when_it_has_the_whole_log() {
    let mut rig = led_by_1(3);
    rig.hold_disk(2);
    rig.propose(1, b"a");
    rig.transfer(1, Some(2));
    rig.settle_where(|packet| !is_take_over(packet));
    assert!(rig.take(is_take_over).is_empty());
    rig.release_disk(2);
    rig.settle();
    assert_eq!(rig.leader(), Some(2));
}

#[test]
fn commands_continue_while_the_successor_catches_up() {
    let mut rig = led_by_1(3);
    rig.hold_disk(2);
    rig.propose(1, b"a");
    rig.transfer(1, Some(2));
    let token = rig.propose(1, b"b");
    rig.settle();
    assert!(happened(&rig, token));
    assert_eq!(rig.leader(), Some(1));
}

#[test]
fn an_ineligible_successor_is_rejected_with_the_reason() {
    let mut rig = led_by_1(3);
    rig.crash(3);
    rig.pass_for(&[1, 2], 600);
    for (to, reason) in [
        (3, TransferRejection::NotAlive { node: NodeId(3) }),
        (9, TransferRejection::NotVoter { node: NodeId(9) }),
    ] {
        let own = rig.transfer(1, Some(to));
        let others = rig.transfer(2, Some(to));
        rig.settle();
        assert_eq!(transferred(&rig, own), Some(Err(reason)));
        assert_eq!(transferred(&rig, others), Some(Err(reason)));
    }
}

#[test]
fn the_only_voter_cannot_retire() {
    let mut rig = led_by_1(1);
    let token = rig.transfer(1, None);
    assert_eq!(transferred(&rig, token), Some(Err(TransferRejection::NobodyElse)));
    assert_eq!(rig.leader(), Some(1));
}

#[test]
fn a_transfer_without_a_leader_is_rejected() {
    let mut rig = Rig::with(3, Config::default());
    let token = rig.transfer(1, Some(2));
    assert_eq!(transferred(&rig, token), Some(Err(TransferRejection::NoLeader)));
}

#[test]
fn a_conflicting_concurrent_transfer_is_rejected() {
    let mut rig = led_by_1(3);
    let first = rig.transfer(1, Some(2));
    let same = rig.transfer(1, Some(2));
    let other = rig.transfer(1, Some(3));
    rig.settle();
    assert_eq!(transferred(&rig, first), Some(Ok(2)));
    assert_eq!(transferred(&rig, same), Some(Ok(2)));
    let under_way = TransferRejection::UnderWay { to: NodeId(2) };
    assert_eq!(transferred(&rig, other), Some(Err(under_way)));
}

#[test]
fn a_failed_transfer_times_out_and_the_leader_continues() {
    let mut rig = led_by_1(3);
    let token = rig.transfer(1, Some(2));
    let command = rig.propose(1, b"a");
    rig.pass_for_where(&[1, 2, 3], 600, |packet| !is_take_over(packet));
    assert_eq!(transferred(&rig, token), Some(Err(TransferRejection::TimedOut)));
    assert!(happened(&rig, command));
    assert_eq!(rig.leader(), Some(1));
}

#[test]
fn a_duplicated_takeover_starts_only_one_election() {
    let mut rig = led_by_1(3);
    rig.transfer(1, Some(2));
    let take_overs = rig.take(is_take_over);
    rig.deliver(take_overs[0].clone());
    rig.settle();
    let ballot = rig.status(2).leader;
    assert_eq!(rig.leader(), Some(2));
    rig.deliver(take_overs[0].clone());
    rig.settle();
    assert_eq!(rig.status(2).leader, ballot);
}

#[test]
fn a_takeover_from_a_deposed_leader_is_ignored() {
    let mut rig = led_by_1(3);
    rig.transfer(1, Some(2));
    let take_overs = rig.take(is_take_over);
    rig.isolate(1);
    rig.elect(3);
    rig.heal();
    rig.pass(500);
    rig.deliver(take_overs[0].clone());
    rig.settle();
    assert_eq!(rig.leader(), Some(3));
}

#[test]
fn reads_continue_during_a_transfer() {
    let mut rig = led_by_1(3);
    rig.transfer(1, Some(2));
    let own = rig.read(1);
    let others = rig.read(3);
    rig.settle_where(|packet| !is_take_over(packet));
    assert!(rig.ending(own).is_some() && rig.ending(others).is_some());
}

#[test]
fn a_lost_transfer_request_is_sent_again() {
    let mut rig = led_by_1(3);
    let token = rig.transfer(2, Some(3));
    rig.take(|_| true);
    rig.pass(500);
    assert_eq!((transferred(&rig, token), rig.leader()), (Some(Ok(3)), Some(3)));
}

#[test]
fn a_repeated_request_that_arrives_after_the_handover_does_not_fail_the_transfer() {
    let mut rig = led_by_1(3);
    let token = rig.transfer(2, Some(3));
    rig.pass_for_where(&[2], 300, |packet| (packet.from, packet.to) != (3, 2));
    rig.settle();
    assert_eq!(transferred(&rig, token), Some(Ok(3)));
}

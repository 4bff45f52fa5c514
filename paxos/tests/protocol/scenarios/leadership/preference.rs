//! Leader preference: the target of an explicit transfer, or else a member with the highest priority.

use super::*;

fn with_priorities(priorities: &[u8]) -> Rig {
    let members = (1..).zip(priorities);
    let members =
        members.map(|(node, priority)| paxos::Member::voter(NodeId(node), "").with_priority(*priority));
    let config = Config { pin_storages: false, ..Config::default() };
    Rig::of(paxos::Membership::new(members), config)
}

#[test]
fn the_member_with_the_highest_priority_eventually_leads() {
    let mut rig = with_priorities(&[0, 0, 1]);
    rig.elect(1);
    rig.pass(1_000);
    assert_eq!(rig.leader(), Some(1), "the transfer is not immediate");
    rig.pass(2_000);
    assert_eq!(rig.leader(), Some(3));
}

#[test]
#[ignore = "slow"]
fn failed_automatic_transfers_back_off() {
    // With leases, every failed transfer costs a new ballot.
    let members = [(1, 0), (2, 0), (3, 1)];
    let members = members.map(|(node, priority)| {
        let member = paxos::Member::voter(NodeId(node), "");
        member.with_priority(priority)
    });
    let lease = Lease { duration: Duration::from_millis(500), max_drift_permille: 0 };
    let config = Config { pin_storages: false, lease: Some(lease), ..Config::default() };
    let mut rig = Rig::of(paxos::Membership::new(members), config);
    rig.elect(1);
    let is_take_over = |packet: &Packet| matches!(packet.message, Message::TakeOver { .. });
    rig.pass_for_where(&[1, 2, 3], 60_000, |packet| !is_take_over(packet));
    let ballot = rig.status(1).leader.expect("n1 leads");
    assert_eq!(ballot.node, NodeId(1));
    assert!((2..10).contains(&ballot.round), "{ballot}");
}

#[test]
fn the_next_best_member_leads_until_the_preferred_one_returns() {
    let mut rig = with_priorities(&[0, 1, 2]);
    rig.elect(1);
    rig.crash(3);
    rig.pass_for(&[1, 2], 3_000);
    assert_eq!(rig.leader(), Some(2));
    rig.restart(3);
    rig.pass(3_000);
    assert_eq!(rig.leader(), Some(3));
}

#[test]
fn leadership_does_not_move_between_equal_priorities() {
    let mut rig = with_priorities(&[1, 1, 0]);
    rig.elect(2);
    let ballot = rig.status(2).leader;
    rig.pass(10_000);
    assert_eq!(rig.status(2).leader, ballot);
}

#[test]
fn a_retiring_leader_transfers_to_the_highest_priority() {
    let mut rig = with_priorities(&[9, 1, 2, 1]);
    rig.elect(1);
    rig.pass(200);
    rig.transfer(1, None);
    rig.settle();
    assert_eq!(rig.leader(), Some(3));
}

#[test]
#[ignore = "slow"]
fn the_target_of_an_explicit_transfer_keeps_leading() {
    for asked in 1..=3 {
        let mut rig = with_priorities(&[1, 1, 0]);
        rig.elect(1);
        rig.pass(200);
        rig.transfer(asked, Some(3));
        rig.pass(60_000);
        assert_eq!(rig.leader(), Some(3), "asked at {asked}");
    }
}

#[test]
#[ignore = "slow"]
fn an_explicit_transfer_to_the_current_leader_pins_it() {
    for asked in 1..=3 {
        let mut rig = with_priorities(&[0, 1, 1]);
        rig.elect(1);
        rig.pass(200);
        rig.transfer(asked, Some(1));
        rig.pass(60_000);
        assert_eq!(rig.leader(), Some(1), "asked at {asked}");
    }
}

#[test]
fn an_explicit_transfer_to_the_current_leader_is_retransmitted() {
    let is_transfer_request = |packet: &Packet| matches!(packet.message, Message::TransferLeadership { .. });
    let mut rig = with_priorities(&[0, 1, 1]);
    rig.elect(1);
    rig.pass(200);
    let token = rig.transfer(2, Some(1));
    rig.pass_for_where(&[1, 2, 3], 100, |packet| !is_transfer_request(packet));
    assert_eq!(rig.take(is_transfer_request).len(), 1);
    assert_eq!(rig.ending(token), None, "the leader has not confirmed the request");
    rig.pass(60_000);
    assert_eq!(rig.ending(token), Some(Ending::Transferred(Ok(NodeId(1)))));
    assert_eq!(rig.leader(), Some(1));
}

#[test]
fn a_transfer_request_that_never_reaches_the_leader_times_out() {
    let is_transfer_request = |packet: &Packet| matches!(packet.message, Message::TransferLeadership { .. });
    let mut rig = led_by_1(3);
    let token = rig.transfer(2, Some(1));
    rig.pass_for_where(&[1, 2, 3], 5_000, |packet| !is_transfer_request(packet));
    assert_eq!(rig.ending(token), Some(Ending::Transferred(Err(TransferRejection::TimedOut))));
}

#[test]
fn an_explicit_preference_ends_with_that_leadership() {
    let mut rig = with_priorities(&[2, 1, 0]);
    rig.elect(1);
    rig.pass(200);
    rig.transfer(1, Some(3));
    rig.pass(10_000);
    rig.crash(3);
    rig.pass_for(&[1, 2], 5_000);
    rig.restart(3);
    rig.pass(10_000);
    assert_eq!(rig.leader(), Some(1));
}

#[test]
fn an_explicit_preference_ends_when_priorities_change() {
    let mut rig = with_priorities(&[2, 1, 0]);
    rig.elect(1);
    rig.pass(200);
    rig.transfer(1, Some(3));
    rig.pass(10_000);
    let priority = paxos::Change::SetPriority { node: NodeId(2), priority: 3 };
    rig.change(3, &[priority], false);
    rig.pass(10_000);
    assert_eq!(rig.leader(), Some(2));
}

#[test]
#[ignore = "slow"]
fn transfers_to_a_preferred_node_that_cannot_take_over_back_off() {
    let mut rig = with_priorities(&[0, 0, 1]);
    rig.elect(1);
    let mut tries = Vec::new();
    for second in 0..60 {
        rig.pass_for_where(&[1, 2, 3], 1_000, |packet| !is_take_over(packet));
        if !rig.take(is_take_over).is_empty() {
            tries.push(second);
        }
    }
    assert_eq!(rig.leader(), Some(1));
    assert!((3..8).contains(&tries.len()), "{tries:?}");
}

fn is_signal(packet: &Packet) -> bool {
    matches!(packet.message.name(), "survey" | "ping" | "pong" | "fitness" | "handover")
}

#[test]
fn a_fast_leader_that_is_not_outranked_sends_no_surveys() {
    let mut rig = led_by_1(3);
    rig.pass_for_where(&[1, 2, 3], 5_000, |packet| !is_signal(packet));
    assert_eq!(rig.take(is_signal), []);
}

#[test]
fn a_preferred_node_that_reaches_only_the_leader_is_not_asked_to_take_over() {
    let mut rig = with_priorities(&[0, 0, 0, 0, 1]);
    rig.elect(1);
    (2..=4).for_each(|node| rig.cut(5, node));
    rig.pass_for_where(&[1, 2, 3, 4, 5], 15_000, |packet| !is_take_over(packet));
    assert_eq!(rig.take(is_take_over), []);
    rig.heal();
    rig.pass(3_000);
    assert_eq!(rig.leader(), Some(5));
}

#[test]
fn a_preferred_node_whose_idle_disk_hangs_is_not_asked_to_take_over() {
    let mut rig = with_priorities(&[0, 0, 1]);
    rig.elect(1);
    rig.hold_disk(3);
    rig.pass_for_where(&[1, 2, 3], 10_000, |packet| !is_take_over(packet));
    assert_eq!(rig.take(is_take_over), []);
}

#[test]
fn a_preferred_node_waits_twice_as_long_after_each_outage() {
    let mut rig = with_priorities(&[0, 0, 1]);
    rig.elect(1);
    let peer = NodeId(3);
    for input in [Input::PeerAlive, Input::PeerSilent, Input::PeerAlive, Input::PeerSilent, Input::PeerAlive]
    {
        rig.step(1, input(peer));
    }
    rig.pass(19_000);
    assert_eq!(rig.leader(), Some(1));
    rig.pass(3_000);
    assert_eq!(rig.leader(), Some(3));
}

#[test]
fn a_node_that_answers_no_surveys_does_not_take_over() {
    let mut rig = with_priorities(&[0, 0, 1]);
    rig.elect(1);
    rig.pass_for_where(&[1, 2, 3], 10_000, |packet| !is_signal(packet));
    assert_eq!(rig.leader(), Some(1));
}

#[test]
fn health_outranks_priority() {
    let mut rig = with_priorities(&[9, 0, 0]);
    rig.elect(1);
    rig.hold_disk(1);
    rig.propose(1, b"stuck");
    rig.pass(2_000);
    rig.release_disk(1);
    rig.pass(8_000);
    assert_ne!(rig.leader(), Some(1), "a disk that has just recovered may hang again");
    rig.pass(5_000);
    assert_eq!(rig.leader(), Some(1));
}

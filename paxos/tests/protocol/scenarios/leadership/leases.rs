//! Leases: when a leader may serve reads locally, and for how long.

use super::*;

/// Granted for 400 ms, of which 361 ms are usable after allowing for clock drift.
const LEASE: Lease = Lease { duration: Duration::from_millis(400), max_drift_permille: 50 };

/// n1 leads under a lease.
fn leased(nodes: u64) -> Rig {
    let config = Config { lease: Some(LEASE), ..Config::default() };
    let rig = led_by_1_with(nodes, config);
    assert!(rig.holds_lease(1));
    rig
}

fn is_heartbeat(packet: &Packet) -> bool {
    matches!(packet.message, Message::Heartbeat { .. })
}

fn is_heartbeat_reply(packet: &Packet) -> bool {
    matches!(packet.message, Message::HeartbeatReply { .. })
}

#[test]
fn a_leader_with_a_lease_reads_without_sending_messages() {
    let mut rig = leased(3);
    rig.take(|_| true);
    let token = rig.read_by_lease(1);
    assert!(matches!(rig.ending(token), Some(Ending::Read(_))));
    assert!(rig.was_by_lease(token));
    assert!(rig.take(|_| true).is_empty());
}

#[test]
fn without_a_lease_the_read_asks_a_quorum() {
    let mut rig = led_by_1(3);
    let token = rig.read_by_lease(1);
    rig.settle();
    assert!(matches!(rig.ending(token), Some(Ending::Read(_))));
    assert!(!rig.was_by_lease(token));
    let mut rig = leased(3);
    let token = rig.read_by_lease(2);
    rig.settle();
    assert!(matches!(rig.ending(token), Some(Ending::Read(_))));
    assert!(!rig.was_by_lease(token), "a follower has no lease");
}

#[test]
fn an_unrenewed_lease_expires_before_its_grants_do() {
    let mut rig = leased(3);
    rig.pass_for(&[1], 100);
    rig.isolate(1);
    rig.pass_for(&[], 250);
    assert!(rig.holds_lease(1));
    rig.pass_for(&[], 120);
    assert!(!rig.holds_lease(1), "362 ms have passed");
}

/// Detects the planted bug `LeaseFromArrival` (see `.ci/helpers/planted`).
#[test]
fn a_lease_starts_when_the_heartbeat_is_sent() {
    let mut rig = leased(3);
    rig.pass_for_where(&[1], 100, |packet| !is_heartbeat_reply(packet));
    let replies = rig.take(is_heartbeat_reply);
    rig.isolate(1);
    rig.pass_for(&[], 370);
    assert!(!rig.holds_lease(1));
    rig.heal();
    for reply in replies {
        rig.deliver(reply);
    }
    assert!(!rig.holds_lease(1), "the replies were delayed past the lease");
}

/// Guards against bug W9 in `regressions.rs`.
#[test]
fn a_duplicated_old_reply_does_not_renew_a_lease() {
    let mut rig = leased(3);
    rig.pass_for_where(&[1], 100, |packet| !is_heartbeat_reply(packet));
    let replies = rig.take(is_heartbeat_reply);
    for reply in &replies {
        rig.deliver(reply.clone());
    }
    rig.isolate(1);
    rig.pass_for(&[], 370);
    rig.heal();
    for reply in replies {
        rig.deliver(reply);
    }
    assert!(!rig.holds_lease(1));
}

/// Like `leased`, with the group quiesced.
fn quiesced() -> Rig {
    let mut rig = leased(3);
    for (node, peer) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        rig.step(node, Input::PeerAlive(NodeId(peer)));
    }
    rig.pass(1_500);
    assert!((1..=3).all(|node| rig.status(node).resting));
    rig
}

#[test]
fn a_lease_expires_while_the_group_is_quiesced_and_the_first_read_renews_it() {
    let mut rig = quiesced();
    rig.pass(400);
    assert!(!rig.holds_lease(1));
    let first = rig.read_by_lease(1);
    rig.settle();
    assert!(matches!(rig.ending(first), Some(Ending::Read(_))), "the read completes without a timer");
    assert!(!rig.was_by_lease(first));
    assert!(rig.holds_lease(1));
    let second = rig.read_by_lease(1);
    assert!(rig.was_by_lease(second));
    rig.pass(2_000);
    assert!((1..=3).all(|node| rig.status(node).resting), "the group quiesces again");
}

#[test]
fn a_quiesced_leader_that_was_replaced_serves_no_read() {
    let mut rig = quiesced();
    rig.isolate(1);
    for node in [2, 3] {
        rig.step(node, Input::PeerSilent(NodeId(1)));
    }
    rig.pass_for(&[2, 3], 1_500);
    let leader = rig.leader().expect("the other nodes have elected a leader");
    assert!(leader != 1 && rig.status(1).phase == Phase::Leader && rig.status(1).resting);
    let write = rig.propose(leader, b"newer");
    rig.pass_for(&[2, 3], 100);
    assert!(happened(&rig, write));
    let read = rig.read_by_lease(1);
    rig.pass(2_000);
    assert!(!matches!(rig.ending(read), Some(Ending::Read(_))), "{}", rig.transcript());
}

#[test]
fn a_quiesced_follower_honors_its_grant() {
    let mut rig = leased(3);
    for (node, peer) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        rig.step(node, Input::PeerAlive(NodeId(peer)));
    }
    // The followers lose contact with the leader as soon as the group quiesces.
    while !rig.status(2).resting {
        rig.pass(1);
    }
    for node in [2, 3] {
        rig.step(node, Input::PeerSilent(NodeId(1)));
        rig.step(node, Input::Disconnected(NodeId(1)));
    }
    while rig.holds_lease(1) {
        assert_eq!(rig.leader(), Some(1));
        rig.pass_for(&[2, 3], 1);
    }
    rig.isolate(1);
    rig.pass_for(&[2, 3], 1_500);
    assert_ne!(rig.leader(), Some(1));
}

#[test]
fn a_grantor_supports_no_other_candidate_while_the_lease_lasts() {
    let mut rig = leased(3);
    rig.isolate(1);
    for node in [2, 3] {
        rig.step(node, Input::Disconnected(NodeId(1)));
    }
    while rig.holds_lease(1) {
        assert_eq!(rig.leader(), Some(1));
        rig.pass_for(&[2, 3], 1);
    }
    rig.pass_for(&[2, 3], 400);
    assert!(matches!(rig.leader(), Some(2 | 3)), "a new leader is elected soon after the lease expires");
}

#[test]
fn a_restarted_grantor_honors_its_grant() {
    let mut rig = leased(3);
    rig.isolate(1);
    for node in [2, 3] {
        rig.crash(node);
        rig.restart(node);
        rig.step(node, Input::Disconnected(NodeId(1)));
    }
    let ballot = paxos::Ballot { round: 77, node: NodeId(2) };
    rig.deliver(Packet {
        from: 2,
        to: 3,
        message: Message::Prepare { ballot, from: paxos::Slot(1), released: None },
    });
    assert!(rig.holds_lease(1));
    assert!(rig.status(3).promised < ballot);
}

#[test]
fn a_leader_gives_up_its_lease_when_it_starts_a_transfer() {
    let mut rig = leased(3);
    rig.transfer(1, Some(2));
    assert!(!rig.take(is_take_over).is_empty());
    assert!(!rig.holds_lease(1));
    rig.pass_for_where(&[1, 2, 3], 300, |packet| !is_take_over(packet));
    assert!(!rig.holds_lease(1), "heartbeat replies do not renew the lease");
}

#[test]
fn a_transfer_does_not_wait_for_the_lease() {
    let mut rig = leased(3);
    let token = rig.transfer(1, Some(2));
    rig.settle();
    assert_eq!(transferred(&rig, token), Some(Ok(2)));
    assert!(rig.holds_lease(2) && !rig.holds_lease(1));
}

#[test]
fn a_leader_regains_its_lease_after_a_failed_transfer() {
    let mut rig = leased(3);
    let before = rig.status(1).leader;
    rig.transfer(1, Some(2));
    rig.pass_for_where(&[1, 2, 3], 700, |packet| !is_take_over(packet));
    assert!(rig.leader() == Some(1) && rig.holds_lease(1));
    assert!(rig.status(1).leader > before, "it leads at a new ballot that it has not released");
    let late = rig.take(is_take_over);
    assert!(!late.is_empty());
    for packet in late {
        rig.deliver(packet);
    }
    rig.settle();
    assert_eq!(rig.leader(), Some(1), "takeover messages at the old ballot are ignored");
}

#[test]
fn no_lease_is_held_during_a_membership_change() {
    let mut rig = leased(3);
    let changes = vec![paxos::Change::SetPriority { node: NodeId(2), priority: 1 }];
    rig.step(1, Input::ChangeMembership { token: Token(1_000), expected: 1, changes, force: false });
    assert!(!rig.holds_lease(1));
    rig.pass(200);
    assert!(rig.holds_lease(1), "the change is complete");
}

#[test]
fn a_new_leader_serves_no_read_until_its_adopted_entries_are_chosen() {
    let mut rig = leased(3);
    rig.propose(1, b"a");
    rig.settle_where(|packet| packet.to != 1);
    rig.take(|_| true);
    rig.isolate(1);
    rig.crash(1);
    for _ in 0..3_000 {
        rig.pass_for_where(&[2, 3], 1, |packet| !is_accept(packet));
        if rig.leader().is_some_and(|leader| leader != 1) {
            break;
        }
    }
    rig.pass_for_where(&[2, 3], 200, |packet| !is_accept(packet));
    let leader = rig.leader().expect("there is a leader");
    assert!(!rig.holds_lease(leader));
    rig.pass_for(&[2, 3], 500);
    assert!(rig.holds_lease(rig.leader().expect("there is a leader")));
}

#[test]
fn heartbeats_request_no_lease_when_leases_are_off() {
    let mut rig = led_by_1(3);
    rig.pass_for_where(&[1], 100, |_| false);
    let asked = rig.take(is_heartbeat);
    assert!(!asked.is_empty());
    for packet in asked {
        assert!(matches!(packet.message, Message::Heartbeat { lease: Duration::ZERO, .. }));
    }
}

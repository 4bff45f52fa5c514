use super::*;

#[test]
fn an_accept_is_acknowledged_only_after_the_sync() {
    let mut rig = led_by(1, 3);
    rig.hold_disk(2);
    rig.propose(1, b"a");
    rig.settle_where(|packet| !is_accepted(packet));
    assert!(rig.take(|packet| packet.from == 2 && is_accepted(packet)).is_empty());
    rig.release_disk(2);
    assert_eq!(rig.take(|packet| packet.from == 2 && is_accepted(packet)).len(), 1);
}

#[test]
fn a_promise_is_sent_only_after_the_sync() {
    let mut rig = rig(3);
    rig.hold_disk(2);
    rig.hold_disk(3);
    rig.pass_for_where(&[1], 1_200, |packet| !precedes_pre_vote(packet));
    assert_eq!(rig.status(1).phase, Phase::Candidate);
    rig.release_disk(2);
    rig.settle();
    assert_eq!(rig.status(1).phase, Phase::Leader);
}

#[test]
fn a_candidate_prepares_only_after_its_own_promise_is_durable() {
    let mut rig = rig(3);
    let of_its_pre_vote = |packet: &Packet| {
        packet.from == 1 && !is_prepare(packet) || matches!(packet.message, Message::CanvassReply { .. })
    };
    rig.hold_disk(1);
    rig.pass_for_where(&[1], 1_200, of_its_pre_vote);
    assert_eq!(rig.status(1).phase, Phase::Candidate);
    assert!(rig.take(is_prepare).is_empty());
    rig.release_disk(1);
    rig.settle();
    assert_eq!(rig.status(1).phase, Phase::Leader);
}

#[test]
fn a_ballot_is_never_reused_after_a_restart() {
    let mut rig = led_by(1, 3);
    let first = rig.status(1).leader;
    rig.crash(1);
    rig.restart(1);
    rig.elect(1);
    assert!(rig.status(1).leader > first);
}

#[test]
fn chosen_entries_survive_a_crash_of_all_nodes() {
    let mut rig = led_by(1, 3);
    let tokens = [b"a", b"b", b"c"].map(|command| rig.propose(1, command));
    rig.settle();
    assert!(tokens.into_iter().all(|token| happened(&rig, token)));
    for node in 1..=3 {
        rig.crash(node);
    }
    for node in 1..=3 {
        rig.restart(node);
    }
    rig.pass(3_000);
    for node in 1..=3 {
        assert_eq!(rig.applied(node), ["a", "b", "c"], "node {node}");
    }
}

#[test]
fn a_node_that_lost_unsynced_writes_catches_up() {
    let mut rig = led_by(1, 3);
    rig.hold_disk(2);
    let token = rig.propose(1, b"a");
    rig.settle();
    assert!(happened(&rig, token), "two of three are a quorum");
    rig.crash(2);
    rig.release_disk(2);
    rig.restart(2);
    rig.pass(1_000);
    assert_eq!(rig.applied(2), ["a"]);
}

#[test]
fn entries_recovered_from_disk_are_acknowledged() {
    // n2 accepts and crashes before its ack is delivered. With n3 down, that ack is needed.
    let mut rig = led_by(1, 3);
    rig.crash(3);
    let token = rig.propose(1, b"a");
    rig.settle_where(|packet| !is_accepted(packet));
    rig.take(is_accepted);
    rig.crash(2);
    rig.restart(2);
    rig.pass_for(&[1], 300);
    assert!(happened(&rig, token));
}

#[test]
fn learning_never_lowers_a_promise() {
    let mut rig = led_by(1, 3);
    rig.isolate(3);
    rig.propose(1, b"a");
    rig.settle();
    rig.heal();
    let ballot = Ballot { round: 77, node: NodeId(2) };
    let message = Message::Prepare { ballot, from: Slot(1), released: None };
    rig.deliver(Packet { from: 2, to: 3, message });
    rig.take(|_| true);
    rig.pass(3_000);
    assert_eq!(rig.applied(3), ["a"]);
    assert!(rig.disk(3).hard.promised >= ballot);
}

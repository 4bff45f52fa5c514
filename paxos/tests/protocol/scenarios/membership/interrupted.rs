//! Failures just after one particular message.

use super::*;

fn assert_serves(rig: &mut Rig, node: u64) {
    rig.pass(30_000);
    let write = rig.propose(node, b"b");
    rig.pass(10_000);
    assert!(happened(rig, write), "a healthy majority does not serve");
}

fn with_learner(config: Config) -> Rig {
    let mut rig = Rig::with_storage_pinning(3, config);
    rig.elect(1);
    rig.pass(1_000);
    rig.join(4);
    rig.change(1, &[add(4)], false);
    rig.pass(1_000);
    rig
}

fn replace() -> Change {
    Change::Replace { node: NodeId(3), by: NodeId(4), address: String::new() }
}

/// Node 4 replaces node 3. Only nodes 1 and 4 learn that, and nodes 2 and 3 elect node 2.
fn split_during_replace(config: Config) -> Rig {
    let mut rig = with_learner(config);
    let token = rig.change(1, &[replace()], false);
    rig.settle_where(is_drain);
    rig.settle_where(|packet| is_accept(packet) || is_accepted(packet));
    for (a, b) in [(1, 2), (1, 3), (4, 2), (4, 3)] {
        rig.cut(a, b);
    }
    while rig.status(2).phase != Phase::Leader {
        rig.pass_for(&[1, 2, 4], 1);
    }
    assert!(changed(&rig, token));
    rig
}

#[test]
fn a_lease_read_is_current_after_a_replacement() {
    let lease = Some(Lease { duration: Duration::from_millis(400), max_drift_permille: 50 });
    let mut rig = split_during_replace(Config { lease, ..Config::default() });
    rig.heal();
    rig.isolate(1);
    let write = rig.propose(2, b"new");
    while !happened(&rig, write) {
        rig.pass(1);
    }
    let read = rig.read_by_lease(1);
    assert!(!rig.was_by_lease(read), "node 1 answered by lease after node 2 acknowledged a write");
}

#[test]
fn a_leader_does_not_wait_for_a_dead_voters_commit_index() {
    let mut rig = split_during_replace(Config::default());
    let write = rig.propose(1, b"a");
    rig.settle();
    assert!(happened(&rig, write));
    rig.heal();
    rig.cut(1, 4);
    let is_learn = |packet: &Packet| matches!(packet.message, Message::Learn { .. });
    rig.pass_for_where(&[2], 200, |packet| !is_learn(packet));
    rig.crash(1);
    assert_serves(&mut rig, 2);
}

#[test]
fn the_votes_of_a_restarted_witness_count() {
    let mut rig = Rig::with_storage_pinning(3, Config { snapshots: true, ..Config::default() });
    rig.make_witness(3);
    rig.elect(1);
    rig.pass(1_000);
    rig.propose(1, b"a");
    rig.settle();
    rig.cut(1, 2);
    rig.cut(2, 3);
    rig.pass(100);
    rig.crash(1);
    rig.restart(1);
    rig.heal();
    rig.isolate(3);
    while rig.status(2).phase != Phase::Leader {
        rig.pass_for_where(&[2], 1, |packet| !is_accept(packet));
    }
    rig.crash(1);
    rig.take(|_| true);
    rig.heal();
    rig.pass_for_where(&[2], 100, |packet| {
        matches!(packet.message, Message::Heartbeat { .. } | Message::HeartbeatReply { .. })
    });
    rig.crash(3);
    rig.take(|_| true);
    rig.restart(3);
    assert_serves(&mut rig, 2);
}

#[test]
fn an_acknowledged_change_survives_the_leader() {
    let mut rig = with_learner(Config::default());
    rig.crash(3);
    rig.pass(1_000);
    let token = rig.change(1, &[replace()], false);
    rig.settle_where(|packet| is_accept(packet) || is_accepted(packet));
    assert!(!changed(&rig, token), "only the leader knows that the change is chosen");
    while !changed(&rig, token) {
        let packets = rig.take(|_| true);
        assert!(!packets.is_empty(), "the change needs no timer");
        packets.into_iter().for_each(|packet| rig.deliver(packet));
    }
    for node in [2, 4] {
        rig.crash(node);
        rig.restart(node);
    }
    rig.crash(1);
    rig.take(|_| true);
    assert_serves(&mut rig, 2);
}

#[test]
fn a_former_sole_voter_does_not_fork_the_log_after_a_restart() {
    let mut rig = Rig::with_storage_pinning(1, Config { max_message_bytes: 64, ..Config::default() });
    rig.elect(1);
    rig.pass(1_000);
    rig.propose(1, &[b'a'; 64]);
    rig.join(2);
    for change in [add(2), Change::Promote { node: NodeId(2) }, Change::Remove { node: NodeId(1) }] {
        let token = rig.change(1, &[change], false);
        rig.pass(2_000);
        assert!(changed(&rig, token));
    }
    rig.crash(1);
    rig.remove_group(1);
    rig.restart(1);
    rig.change(2, &[add(1)], false);
    let is_late = |packet: &Packet| matches!(packet.message, Message::Learned { from, .. } if from.0 > 1);
    while rig.status(1).standing != Standing::Voter {
        rig.pass_for_where(&[1, 2], 1, |packet| !is_late(packet));
    }
    rig.crash(1);
    rig.take(|_| true);
    rig.restart(1);
    rig.pass_for_where(&[1, 2], 3_000, |_| false);
    let write = rig.propose(1, b"fork");
    assert!(!happened(&rig, write), "node 1 acknowledged a write alone, on a forked log");
}

#[test]
fn an_absurd_last_slot_causes_few_no_ops() {
    let mut rig = with_learner(Config::default());
    let is_reply =
        |packet: &Packet| packet.from == 3 && matches!(packet.message, Message::HeartbeatReply { .. });
    rig.pass_for_where(&[1], 100, |packet| !is_reply(packet));
    let mut reply = rig.take(is_reply).pop().unwrap();
    if let Message::HeartbeatReply { pulse, .. } = &mut reply.message {
        pulse.life.holds.slot = paxos::Slot(1 << 40);
    }
    rig.deliver(reply);
    rig.crash(3);
    let before = rig.chosen();
    rig.pass(500);
    assert!(rig.chosen().since(before) < 100, "the leader keeps writing no-ops");
}

#[test]
fn a_change_is_not_acknowledged_until_the_new_voters_have_synced_it() {
    for (change, asked) in [(remove(3), 1), (remove(1), 1), (remove(1), 3)] {
        let mut rig = with_pinning(1, 3);
        let token = rig.change(asked, &[change], false);
        rig.settle_where(|packet| !is_accepted(packet));
        rig.hold_disk(2);
        rig.pass(300);
        assert_eq!((rig.status(2).membership.voters().count(), rig.ending(token)), (2, None));
        rig.release_disk(2);
        rig.settle();
        assert!(changed(&rig, token), "{}", rig.transcript());
    }
}

#[test]
fn an_empty_change_waits_for_one_whose_outcome_was_unknown() {
    let mut rig = with_pinning(1, 3);
    let token = rig.change(1, &[remove(3)], false);
    rig.settle_where(|packet| !is_accepted(packet));
    rig.hold_disk(2);
    rig.settle();
    rig.step(1, paxos::core::Input::Cancel { token });
    assert_eq!(rig.ending(token), Some(Ending::Unknown));
    let token = rig.change(1, &[], false);
    rig.pass(300);
    assert_eq!(rig.ending(token), None);
    rig.release_disk(2);
    rig.settle();
    assert_eq!(refusal(&rig, token), Some(ChangeRejection::NothingToChange));
}

use super::*;

fn is_endorsement(packet: &Packet) -> bool {
    packet.message.name() == "endorsement"
}

fn is_heartbeat(packet: &Packet) -> bool {
    matches!(packet.message, Message::Heartbeat { .. } | Message::HeartbeatReply { .. })
}

/// Whether a read at `node` is answered without a heartbeat round. In any case it must be answered with one.
fn takes_one_round_trip(rig: &mut Rig, node: u64, is_lost: impl Fn(&Packet) -> bool) -> bool {
    let read = rig.read(node);
    rig.take(is_lost);
    rig.settle_where(|packet| !is_heartbeat(packet));
    let is_answered = rig.ending(read).is_some();
    rig.settle();
    assert!(matches!(rig.ending(read), Some(Ending::Read(_))), "{}", rig.transcript());
    is_answered
}

fn demote(node: u64) -> Change {
    Change::Demote { node: NodeId(node) }
}

fn promote(node: u64) -> Change {
    Change::Promote { node: NodeId(node) }
}

/// Five members, led by node 1. Nodes 4 and 5 are learners.
fn with_learners() -> Rig {
    let mut rig = led_by(1, 5);
    rig.change(1, &[demote(4), demote(5)], true);
    rig.pass(200);
    rig
}

/// Makes node 2 start phase 1 now, as a delayed `TakeOver` would.
fn node_2_takes_over(rig: &mut Rig) {
    let ballot = rig.status(2).leader.expect("node 2 follows node 1");
    let message = Message::TakeOver { ballot, start: Slot(1), chosen: Slot::ZERO, by_hand: false };
    rig.deliver(Packet { from: 1, to: 2, message });
}

fn among(nodes: &[u64]) -> impl Fn(&Packet) -> bool {
    |packet| nodes.contains(&packet.from) && nodes.contains(&packet.to)
}

#[test]
fn only_a_voter_that_forms_a_quorum_with_the_leader_reads_in_one_round_trip() {
    assert!(takes_one_round_trip(&mut with_learners(), 3, |_| false));
    assert!(!takes_one_round_trip(&mut with_learners(), 4, |_| false));
    assert!(!takes_one_round_trip(&mut led_by(1, 5), 3, |_| false));
}

/// Releases before 0.2.2 neither send nor understand one.
#[test]
fn a_request_without_an_endorsement_is_confirmed_by_a_round() {
    assert!(!takes_one_round_trip(&mut led_by(1, 3), 3, is_endorsement));
}

#[test]
fn a_voter_whose_new_disk_is_not_admitted_cannot_confirm_its_read() {
    let mut rig = Rig::with_storage_pinning(3, Config { readmit: false, ..Config::default() });
    rig.elect(1);
    rig.pass(1_000);
    rig.lose_disk(3);
    rig.restart(3);
    // It still believes in the initial membership, in which it is a voter with any disk.
    rig.pass_for_where(&[1], 100, is_heartbeat);
    rig.take(|_| true);
    rig.read(3);
    rig.settle_where(|packet| packet.to == 1);
    assert!(rig.transcript().contains("n1 <- n3 endorsement"), "{}", rig.transcript());
    assert_eq!(rig.take(|packet| matches!(packet.message, Message::ReadIndexReply { .. })), []);
}

#[test]
fn an_endorsement_does_not_count_for_a_leader_at_an_older_ballot() {
    let mut rig = led_by(1, 3);
    let image = rig.copy_node(1);
    for (from, to) in [(1, 2), (2, 1)] {
        rig.transfer(from, Some(to));
        rig.pass(100);
    }
    rig.propose(1, b"a");
    rig.settle();
    rig.roll_back_node(1, &image);
    let read = rig.read(3);
    rig.settle();
    assert_eq!(rig.ending(read), None, "{}", rig.transcript());
}

#[test]
fn a_reply_answers_the_earlier_requests_but_not_the_later_ones() {
    let mut rig = led_by(1, 3);
    let reads = [(); 3].map(|()| {
        let read = rig.read(3);
        rig.pass_for_where(&[3], 1, |packet| packet.to == 1);
        read
    });
    let mut replies = rig.take(|packet| matches!(packet.message, Message::ReadIndexReply { .. }));
    rig.deliver(replies.remove(1));
    assert_eq!(reads.map(|read| rig.ending(read).is_some()), [true, true, false]);
    rig.pass(200);
    assert!(rig.ending(reads[2]).is_some(), "the last request is retransmitted");
}

#[test]
fn a_read_waits_for_the_promises_of_an_inherited_membership() {
    let mut rig = with_learners();
    rig.change(1, &[demote(3), promote(4)], true);
    rig.settle_where(|packet| is_accept(packet) || is_accepted(packet));
    let write = rig.propose(1, b"a");
    rig.settle_where(among(&[1, 4]));
    let Some(Ending::Applied(written)) = rig.ending(write) else { panic!("{}", rig.transcript()) };
    rig.crash(1);
    rig.take(|_| true);
    // The old voters choose the membership again, and know nothing of the write.
    node_2_takes_over(&mut rig);
    rig.settle_where(among(&[2, 3]));
    rig.take(|_| true);
    let read = rig.read(2);
    rig.settle_where(is_heartbeat);
    assert_eq!(rig.ending(read), None, "{}", rig.transcript());
    rig.pass(3_000);
    assert!(matches!(rig.ending(read), Some(Ending::Read(slot)) if slot >= written));
}

#[test]
fn a_read_that_the_new_voters_confirm_sees_all_slots_of_the_old_ones() {
    let mut rig = with_learners();
    rig.propose(1, b"a");
    rig.change(1, &[demote(2), demote(3), promote(4), promote(5)], true);
    rig.settle_where(|packet| packet.to == 2);
    let votes = rig.take(is_accepted);
    node_2_takes_over(&mut rig);
    rig.settle_where(among(&[2, 3]));
    assert_eq!(rig.applied(2), ["a"]);
    rig.take(|_| true);
    rig.isolate(2);
    rig.isolate(3);
    // Node 1 starts a round below the write. It then learns of the change, and the new voters confirm it.
    let read = rig.read(4);
    rig.settle_where(|packet| packet.to == 1);
    rig.heal();
    votes.into_iter().for_each(|vote| rig.deliver(vote));
    rig.settle_where(among(&[1, 5]));
    let replies = rig.take(|packet| matches!(packet.message, Message::ReadIndexReply { .. }));
    assert_eq!(replies.len(), 1, "{}", rig.transcript());
    replies.into_iter().for_each(|reply| rig.deliver(reply));
    assert_eq!(rig.ending(read), None, "node 4 has not applied the write");
}

#[test]
fn a_follower_read_sees_all_acknowledged_writes() {
    let mut rig = led_by(1, 3);
    rig.isolate(3);
    rig.propose(1, b"a");
    rig.settle();
    rig.heal();
    let read = rig.read(3);
    rig.pass(1_000);
    assert_eq!(rig.ending(read), Some(Ending::Read(Slot(1))));
}

#[test]
fn a_leader_that_is_unaware_of_being_deposed_serves_no_read() {
    let mut rig = led_by(1, 3);
    rig.isolate(1);
    let read = rig.read(1);
    rig.pass_for(&[2, 3], 3_000);
    let leader = rig.leader().expect("n2 or n3 leads at a higher ballot");
    let write = rig.propose(leader, b"a");
    rig.settle();
    assert!(happened(&rig, write));
    assert_eq!(rig.ending(read), None);
    rig.heal();
    rig.pass(3_000);
    assert_eq!(rig.ending(read), Some(Ending::Read(Slot(1))));
}

#[test]
fn a_read_index_reply_to_an_earlier_incarnation_is_ignored() {
    let is_reply = |packet: &Packet| matches!(packet.message, Message::ReadIndexReply { .. });
    let mut rig = led_by(1, 3);
    rig.read(3);
    rig.settle_where(|packet| !is_reply(packet));
    let late = rig.take(is_reply);
    assert_eq!(late.len(), 1);
    rig.crash(3);
    rig.propose(1, b"a");
    rig.settle();
    rig.restart(3);
    rig.pass_for(&[1], 200);
    let read = rig.read(3);
    rig.take(|_| true);
    for packet in late {
        rig.deliver(packet);
    }
    assert_eq!(rig.ending(read), None);
    rig.pass(1_000);
    assert_eq!(rig.ending(read), Some(Ending::Read(Slot(1))));
}

#[test]
fn an_isolated_leader_serves_no_read() {
    let mut rig = led_by(1, 3);
    rig.isolate(1);
    let read = rig.read(1);
    rig.settle();
    assert_eq!(rig.ending(read), None, "another leader may have newer writes");
}

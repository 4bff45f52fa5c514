use super::*;

#[test]
fn no_takeover_is_sent_while_a_membership_change_is_undecided() {
    let mut rig = led_by(1, 5);
    rig.change(1, &[Change::Demote { node: NodeId(2) }], true);
    rig.transfer(1, Some(2));
    rig.settle_where(|packet| packet.to == 2 || packet.from == 2);
    let take_overs = rig.take(|packet| matches!(packet.message, Message::TakeOver { .. }));
    assert_eq!(take_overs, [], "{}", rig.transcript());
}

#[test]
fn new_voters_promises_are_collected_after_a_change() {
    // Bug W7 in `regressions.rs`: two of the three new voters choose a value that no old voter knows.
    let mut rig = led_by(1, 3);
    for node in [4, 5] {
        rig.join(node);
    }
    let high = Ballot { round: 8, node: NodeId(1) };
    let message = Message::Refuse { ballot: Ballot::ZERO, promised: high };
    rig.deliver(Packet { from: 1, to: 3, message });
    rig.isolate(3);
    let changes = [add(4), promote(4), add(5), promote(5), remove(1), remove(2)];
    rig.change(1, &changes, true);
    rig.settle_where(is_drain);
    rig.settle_where(|packet| {
        (packet.to == 2 && is_accept(packet)) || (packet.from == 2 && is_accepted(packet))
    });
    rig.isolate(2);
    rig.pass_for(&[1], 300);
    assert_eq!(voters(&rig), [3, 4, 5]);
    rig.crash(1);
    rig.elect(4);
    let chosen = rig.propose(4, b"chosen");
    rig.settle_where(|packet| packet.to != 5 || is_accept(packet));
    assert!(happened(&rig, chosen));
    rig.crash(4);
    rig.take(|_| true);
    // Node 3 starts under the old membership, discovers the new one, and continues under it.
    rig.heal();
    rig.elect(3);
    rig.propose(3, b"next");
    rig.pass(3_000);
    assert_eq!(rig.applied(3), ["chosen", "next"]);
}

#[test]
fn an_old_leaders_later_slots_never_override_the_new_members() {
    // Node 3 proposes values for two slots under the old membership, and only learner 6 receives them. Node
    // 3's ballot is higher than the ballot at which the change was first proposed, and lower than the ballot
    // at which the change is chosen.
    let mut rig = led_by(1, 5);
    for node in [6, 7, 8] {
        rig.join(node);
    }
    rig.change(1, &[add(6), add(7), add(8)], false);
    rig.pass(1_000);
    let new = [promote(6), promote(7), promote(8)];
    let old = [remove(1), remove(2), remove(3), remove(4), remove(5)];
    rig.change(1, &[&new[..], &old[..]].concat(), true);
    rig.settle_where(is_drain);
    rig.settle_where(|packet| packet.to == 2 && is_accept(packet));
    rig.take(|_| true);
    rig.isolate(1);
    rig.isolate(2);
    rig.elect(3);
    rig.propose(3, b"lost");
    rig.propose(3, b"lost too");
    rig.settle_where(|packet| packet.to == 6 && is_accept(packet));
    rig.take(|_| true);
    rig.crash(3);
    rig.heal();
    rig.isolate(1);
    rig.isolate(6);
    rig.pass(5_000);
    assert_eq!(voters(&rig), [6, 7, 8]);
    let leader = rig.leader().expect("one of the new voters leads");
    let token = rig.propose(leader, b"a");
    rig.pass(200);
    assert!(happened(&rig, token));
    rig.crash(leader);
    rig.heal();
    rig.pass(5_000);
    let other = 15 - leader;
    assert_eq!((rig.applied(6), rig.applied(other)), (vec!["a"], vec!["a"]));
}

#[test]
fn a_node_that_lost_its_disk_has_no_vote_until_it_is_readmitted() {
    // Guards against bug W8 in `regressions.rs`.
    let mut rig = with_pinning(1, 3);
    rig.lose_disk(3);
    rig.crash(2);
    rig.restart(3);
    let token = rig.propose(1, b"a");
    rig.pass(300);
    assert!(!happened(&rig, token), "only one of three has a vote");
    assert_eq!(rig.status(3).standing, Standing::NotAdmitted);
    rig.restart(2);
    rig.pass(5_000);
    assert!(happened(&rig, token));
    assert_eq!(rig.status(3).standing, Standing::Voter);
    assert_eq!(rig.applied(3), ["a"]);
}

#[test]
fn a_successor_whose_new_disk_is_not_admitted_is_reported_as_not_ready() {
    let mut rig = with_pinning(1, 3);
    rig.lose_disk(3);
    rig.hold_disk(2);
    rig.restart(3);
    rig.pass(300);
    assert_eq!(rig.status(3).standing, Standing::NotAdmitted);
    let token = rig.transfer(1, Some(3));
    let not_ready = paxos::core::TransferRejection::NotReady { node: NodeId(3) };
    assert_eq!(rig.ending(token), Some(Ending::Transferred(Err(not_ready))));
}

#[test]
fn a_node_with_a_new_disk_reuses_no_ballot_of_the_old_one() {
    let mut rig = with_pinning(1, 3);
    rig.lose_disk(3);
    rig.restart(3);
    rig.pass(3_000);
    assert_eq!(rig.status(3).standing, Standing::Voter);
    rig.elect(3);
    let ballot = rig.status(3).leader.expect("node 3 leads");
    assert!(ballot.round > 1 << 20, "{ballot}");
}

#[test]
fn each_disk_of_a_node_gets_its_own_rounds_under_one_leader() {
    let mut rig = with_pinning(1, 3);
    let [first, second] = [(); 2].map(|()| {
        rig.lose_disk(3);
        rig.restart(3);
        rig.pass(3_000);
        rig.status(1).membership.member(NodeId(3)).expect("node 3 is a member").first_round
    });
    assert!(second >= first + (1 << 20), "{first} {second}");
}

#[test]
fn a_node_with_an_empty_disk_cannot_win_under_the_initial_membership() {
    let mut rig = with_pinning(1, 3);
    rig.propose(1, b"a");
    rig.pass(200);
    rig.lose_disk(3);
    rig.crash(1);
    rig.restart(3);
    rig.pass(3_000);
    assert_eq!(rig.leader(), None, "two of the three disks are unavailable");
    assert_eq!(rig.status(3).standing, Standing::NotAdmitted);
    rig.restart(1);
    rig.pass(5_000);
    assert_eq!(rig.applied(3), ["a"]);
    assert_eq!(rig.status(3).standing, Standing::Voter);
}

#[test]
fn a_removed_id_can_rejoin_with_an_empty_disk() {
    let mut rig = with_pinning(1, 3);
    rig.propose(1, b"a");
    let removed = rig.change(1, &[remove(3)], false);
    rig.pass(500);
    assert!(changed(&rig, removed));
    rig.lose_disk(3);
    rig.join(3);
    let added = rig.change(1, &[add(3)], false);
    rig.pass(2_000);
    let promoted = rig.change(1, &[promote(3)], false);
    rig.pass(2_000);
    assert!(changed(&rig, added) && changed(&rig, promoted));
    assert_eq!(rig.status(3).standing, Standing::Voter);
    assert_eq!(rig.applied(3), ["a"]);
    let member = rig.membership().member(NodeId(3)).expect("node 3 is a member");
    assert!(member.first_round > 1 << 20);
}

#[test]
fn a_candidate_that_learns_a_new_membership_starts_a_new_ballot() {
    let mut rig = led_by(1, 3);
    rig.isolate(3);
    let change = rig.change(1, &[Change::SetPriority { node: NodeId(2), priority: 1 }], false);
    rig.pass_for(&[1, 2], 300);
    assert!(changed(&rig, change));
    rig.crash(1);
    rig.take(|_| true);
    rig.heal();
    while rig.status(3).phase != Phase::Candidate {
        let informs =
            |message: &Message| matches!(message, Message::Promise { .. } | Message::Learned { .. });
        rig.pass_for_where(&[3], 1, |packet| !informs(&packet.message));
    }
    let campaigned_with = rig.status(3).promised;
    rig.elect(3);
    assert!(rig.status(3).leader > Some(campaigned_with), "{}", rig.transcript());
}

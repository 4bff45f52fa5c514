use super::*;

#[test]
fn a_node_joins_learns_and_becomes_a_voter() {
    let mut rig = led_by(1, 3);
    rig.propose(1, b"before");
    rig.join(4);
    assert_eq!(rig.status(4).standing, Standing::Joining);
    let added = rig.change(1, &[add(4)], false);
    rig.pass(1_000);
    assert!(changed(&rig, added));
    assert_eq!(rig.applied(4), ["before"]);
    assert_eq!(rig.status(4).standing, Standing::Learner);
    let promoted = rig.change(2, &[promote(4)], false);
    rig.pass(500);
    assert!(changed(&rig, promoted), "any node can request a change");
    assert_eq!(voters(&rig), [1, 2, 3, 4]);
    rig.crash(2);
    let token = rig.propose(1, b"after");
    rig.pass(100);
    assert!(happened(&rig, token));
    assert_eq!(rig.applied(4), ["before", "after"]);
}

#[test]
fn three_nodes_are_replaced_one_at_a_time() {
    let mut rig = led_by(1, 3);
    rig.propose(1, b"kept");
    for node in 1..=3 {
        let by = node + 3;
        rig.join(by);
        let leader = rig.leader().expect("there is a leader");
        let added = rig.change(leader, &[add(by)], false);
        rig.pass(1_000);
        let replaced = Change::Replace { node: NodeId(node), by: NodeId(by), address: String::new() };
        let replaced = rig.change(leader, &[replaced], false);
        rig.pass(3_000);
        assert!(changed(&rig, added) && changed(&rig, replaced), "node {node}");
        rig.crash(node);
    }
    rig.pass(2_000);
    assert_eq!(voters(&rig), [4, 5, 6]);
    let leader = rig.leader().expect("a new node leads");
    let token = rig.propose(leader, b"new");
    rig.pass(100);
    assert!(happened(&rig, token));
    assert_eq!(rig.applied(leader), ["kept", "new"]);
}

#[test]
fn a_pending_read_completes_when_the_leader_becomes_the_only_voter() {
    let mut rig = led_by(1, 2);
    let removed = rig.change(1, &[remove(2)], false);
    rig.settle_where(is_drain);
    let read = rig.read(1);
    rig.settle_where(|packet| is_accept(packet) || is_accepted(packet));
    rig.pass(100);
    assert!(changed(&rig, removed));
    assert!(matches!(rig.ending(read), Some(Ending::Read(_))), "{}", rig.transcript());
}

#[test]
fn a_leader_that_removes_itself_transfers_leadership() {
    let mut rig = led_by(1, 3);
    let removed = rig.change(1, &[remove(1)], false);
    rig.pass(1_000);
    assert!(changed(&rig, removed));
    assert_eq!(rig.status(1).standing, Standing::Removed);
    assert_ne!(rig.status(1).phase, Phase::Leader);
    let leader = rig.leader().expect("another node leads");
    let token = rig.propose(leader, b"a");
    rig.pass(100);
    assert!(happened(&rig, token));
}

#[test]
fn a_leader_that_loses_its_vote_is_replaced_immediately_even_under_a_lease() {
    for change in [remove(1), Change::Demote { node: NodeId(1) }] {
        let lease = Lease { duration: Duration::from_millis(500), max_drift_permille: 0 };
        let config = Config { lease: Some(lease), ..Config::default() };
        let mut rig = Rig::with(3, config);
        rig.elect(1);
        rig.pass(200);
        assert!(rig.holds_lease(1));
        let left = rig.change(1, &[change], false);
        rig.pass(10);
        assert!(changed(&rig, left), "{}", rig.transcript());
        let leader = rig.leader().expect("another node leads");
        assert_ne!(leader, 1);
        let token = rig.propose(leader, b"a");
        rig.pass(10);
        assert!(happened(&rig, token));
    }
}

#[test]
fn a_removed_node_is_notified_and_does_not_disrupt_the_leader() {
    let mut rig = led_by(1, 3);
    rig.isolate(3);
    let removed = rig.change(1, &[remove(3)], false);
    rig.pass(1_000);
    assert!(changed(&rig, removed));
    rig.heal();
    rig.pass(3_000);
    assert_eq!(rig.status(3).standing, Standing::Removed);
    let ballot = rig.status(1).leader;
    rig.pass(5_000);
    assert_eq!(rig.status(1).leader, ballot);
    assert_eq!(rig.status(3).phase, Phase::Follower);
}

#[test]
fn commands_on_a_removed_node_complete() {
    let mut rig = led_by(1, 3);
    rig.isolate(3);
    let forwarded = rig.propose(3, b"on its way");
    rig.settle();
    let removed = rig.change(1, &[remove(3)], false);
    rig.pass(1_000);
    assert!(changed(&rig, removed));
    let waiting = rig.propose(3, b"waiting");
    rig.heal();
    rig.take(|packet| matches!(packet.message, Message::Forward { .. }));
    rig.pass(3_000);
    assert_eq!(rig.status(3).standing, Standing::Removed);
    assert_eq!(rig.ending(forwarded), Some(Ending::Unknown));
    let late = rig.propose(3, b"late");
    rig.settle();
    for token in [waiting, late] {
        let ending = rig.ending(token);
        assert!(matches!(ending, Some(Ending::Rejected(_))), "{ending:?}");
    }
    assert_eq!(rig.status(3).pending_bytes, b"on its way".len());
}

#[test]
#[ignore = "slow"]
fn a_removed_learner_is_notified_although_it_never_runs_for_election() {
    let mut rig = led_by(1, 3);
    rig.join(4);
    let added = rig.change(1, &[add(4)], false);
    rig.pass(1_000);
    assert!(changed(&rig, added));
    assert_eq!(rig.status(4).standing, Standing::Learner);
    rig.isolate(4);
    let removed = rig.change(1, &[remove(4)], false);
    rig.pass(1_000);
    assert!(changed(&rig, removed));
    rig.heal();
    rig.pass(3_000);
    assert_eq!(rig.status(4).standing, Standing::Removed);
    // Restarted members may no longer know the learner's address, so the learner sends it to them.
    assert!(rig.transcript().contains("departed n4"), "{}", rig.transcript());
    let asked = |rig: &Rig| rig.transcript().matches("departed n4").count();
    let before = asked(&rig);
    rig.pass(60_000);
    assert_eq!(asked(&rig), before, "the learner stops asking");
}

#[test]
fn a_removed_voter_reports_its_address() {
    let mut rig = led_by(1, 4);
    rig.isolate(4);
    rig.change(1, &[remove(4)], false);
    rig.pass(1_000);
    rig.heal();
    for node in 1..=3 {
        rig.cut_one_way(node, 4);
    }
    rig.pass(5_000);
    assert!(rig.transcript().contains("departed n4"), "{}", rig.transcript());
}

#[test]
fn nothing_is_proposed_after_a_membership_entry_until_it_is_chosen() {
    let mut rig = led_by(1, 3);
    rig.join(4);
    rig.change(1, &[add(4)], true);
    let token = rig.propose(1, b"a");
    let proposed = rig.take(is_accept);
    let entries = proposed.iter().map(|packet| match &packet.message {
        Message::Accept { entries, .. } => entries.len(),
        _ => 0,
    });
    assert_eq!(entries.max(), Some(1), "only the membership entry is sent");
    for packet in proposed {
        rig.deliver(packet);
    }
    rig.settle();
    rig.pass(100);
    assert!(happened(&rig, token));
}

#[test]
fn a_forced_change_to_empty_nodes_succeeds() {
    // The leader crashes before any new voter learns of the change, so the removed nodes must inform them.
    let mut rig = led_by(1, 3);
    for node in 4..=6 {
        rig.join(node);
    }
    let all = [add(4), promote(4), add(5), promote(5), add(6), promote(6)];
    let none = [remove(1), remove(2), remove(3)];
    rig.change(1, &[&all[..], &none[..]].concat(), true);
    rig.settle_where(|packet| packet.to <= 3 && packet.from <= 3);
    rig.take(|_| true);
    rig.pass_for_where(&[1], 150, |packet| packet.to <= 3 && packet.from <= 3);
    rig.take(|_| true);
    assert_eq!(voters(&rig), [4, 5, 6]);
    rig.crash(1);
    rig.pass(5_000);
    let leader = rig.leader().expect("one of the new voters leads");
    assert!(leader >= 4);
    let token = rig.propose(leader, b"a");
    rig.pass(100);
    assert!(happened(&rig, token));
}

#[test]
fn a_leader_sends_nothing_after_a_membership_entry_that_it_adopts() {
    // Node 1 still holds entries from its first period as leader. They are in slots that follow a membership
    // entry, which node 2 proposed later.
    let mut rig = led_by(1, 3);
    rig.isolate(1);
    for command in [b"a", b"b", b"c"] {
        rig.propose(1, command);
    }
    rig.take(|_| true);
    rig.elect(2);
    rig.join(4);
    rig.change(2, &[add(4)], false);
    rig.settle_where(|packet| packet.to == 3 && is_accept(packet));
    rig.take(|_| true);
    rig.crash(2);
    rig.pass_for(&[1], 1_000);
    rig.heal();
    let rival = |packet: &Packet| packet.from == 3 && matches!(packet.message, Message::Canvass { .. });
    while rig.leader() != Some(1) {
        rig.pass_for_where(&[1], 1, |packet| !is_accept(packet) && !rival(packet));
    }
    for packet in rig.take(is_accept) {
        let Message::Accept { first, entries, .. } = &packet.message else {
            unreachable!("only Accept messages were taken");
        };
        assert_eq!((first.0, entries.len()), (1, 1), "only the membership entry is sent");
        rig.deliver(packet);
    }
    rig.pass(1_000);
    assert_eq!(rig.applied(3), ["a", "b", "c"]);
}

#[test]
fn only_one_of_two_changes_to_the_same_version_succeeds() {
    let mut rig = led_by(1, 3);
    for node in [4, 5] {
        rig.join(node);
    }
    // The leader is isolated while it proposes the first change. The next leader bases the second change on
    // the same membership version.
    rig.isolate(1);
    let first = rig.change(1, &[add(4)], false);
    rig.settle();
    for node in [2, 3] {
        rig.cut(node, 1);
    }
    rig.elect(2);
    let second = rig.change(2, &[add(5)], false);
    rig.pass(300);
    assert!(changed(&rig, second));
    rig.heal();
    rig.pass(3_000);
    assert_eq!(rig.ending(first), Some(Ending::Unknown));
    let members: Vec<u64> = rig.membership().members.iter().map(|member| member.node.0).collect();
    assert_eq!((rig.membership().version, members), (2, vec![1, 2, 3, 5]));
}

#[test]
fn removed_voters_choose_their_removal_again_if_the_only_node_that_knew_falls_silent() {
    use paxos::core::{Input, Message};

    let mut rig = led_by(1, 5);
    rig.join(6);
    let removals = (1..=5).map(|node| Change::Remove { node: NodeId(node) });
    rig.change(1, &[add(6), promote(6)].into_iter().chain(removals).collect::<Vec<_>>(), true);
    rig.settle_where(|packet| {
        packet.from != 1 || matches!(packet.message, Message::Drain { .. } | Message::Accept { .. })
    });
    let at = rig.chosen();
    let membership = rig.membership().clone();
    rig.isolate(1);
    rig.take(|_| true);
    for to in 2..=5 {
        let message = Message::NotAdmitted { at, membership: membership.clone() };
        rig.step(to, Input::Message { from: NodeId(1), storage: paxos::StorageId(1), message });
        assert!(rig.status(to).standing == Standing::Removed && rig.status(to).chosen < at);
        rig.step(to, Input::PeerSilent(NodeId(1)));
    }
    rig.pass(10_000);
    assert_eq!(rig.status(6).chosen.min(at), at, "{}", rig.transcript());
}

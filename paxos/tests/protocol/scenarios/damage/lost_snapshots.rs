use super::*;

/// All nodes have applied `count` commands, and `nodes` have taken a snapshot and trimmed their whole log.
fn after_snapshots(count: usize, nodes: &[u64]) -> Rig {
    let mut rig = after_commands(count, with_snapshots());
    for node in nodes {
        rig.step(*node, Input::TakeSnapshot);
        rig.settle();
        assert_eq!(rig.status(*node).trimmed, rig.chosen());
    }
    rig
}

/// Crashes the node, deletes its snapshots, and restarts it.
fn restart_without_snapshots(rig: &mut Rig, node: u64) {
    rig.flush(node);
    rig.crash(node);
    rig.lose_snapshots(node, Slot::ZERO);
    rig.restart(node);
    assert!(rig.status(node).lacks_snapshot);
    assert_eq!(rig.applied(node), Vec::<&str>::new());
}

#[test]
fn a_node_that_lost_its_snapshots_fetches_one_from_a_peer() {
    let mut rig = after_snapshots(6, &[1, 2, 3]);
    restart_without_snapshots(&mut rig, 3);
    write(&mut rig, 3);
    rig.pass(3_000);
    assert_eq!(rig.applied(3), rig.applied(1));
    assert!(!rig.status(3).lacks_snapshot);
    assert_eq!(rig.leader(), Some(1), "there was no election");
    rig.crash(3);
    rig.restart(3);
    assert!(!rig.status(3).lacks_snapshot, "the snapshot is durable");
}

#[test]
fn a_peer_without_a_snapshot_takes_one_for_a_node_that_lost_its_own() {
    let mut rig = after_snapshots(6, &[3]);
    assert_eq!((rig.snapshot(1), rig.snapshot(2)), (Slot::ZERO, Slot::ZERO));
    restart_without_snapshots(&mut rig, 3);
    rig.pass(5_000);
    assert_eq!(rig.applied(3), rig.applied(1));
    assert!(!rig.status(3).lacks_snapshot);
    assert!(rig.snapshot(1).max(rig.snapshot(2)) >= Slot(6));
}

#[test]
fn an_older_snapshot_that_does_not_reach_the_log_is_not_enough() {
    let mut rig = after_snapshots(3, &[1, 2, 3]);
    write(&mut rig, 3);
    rig.pass(300);
    rig.step(3, Input::TakeSnapshot);
    rig.settle();
    rig.flush(3);
    rig.crash(3);
    rig.lose_snapshots(3, Slot(3));
    rig.restart(3);
    assert!(rig.status(3).lacks_snapshot);
    assert_eq!(rig.applied(3).len(), 3, "nothing is applied past the gap");
    rig.pass(5_000);
    assert_eq!(rig.applied(3), rig.applied(1));
    assert!(!rig.status(3).lacks_snapshot);
}

#[test]
fn a_node_that_lost_its_snapshots_keeps_voting_but_does_not_lead() {
    let mut rig = after_snapshots(6, &[1, 2, 3]);
    rig.hold_snapshots(3);
    restart_without_snapshots(&mut rig, 3);
    rig.crash(2);
    rig.propose(1, b"chosen with its vote");
    rig.pass(300);
    assert_eq!(rig.chosen(), Slot(7));
    rig.crash(1);
    rig.pass(5_000);
    assert_eq!(rig.status(3).phase, Phase::Follower, "followers may need the entries that it has lost");
    rig.restart(2);
    rig.pass(5_000);
    assert_eq!(rig.leader(), Some(2));
    rig.release_snapshots(3);
    rig.pass(5_000);
    assert_eq!(rig.applied(3), rig.applied(2));
    assert_eq!(rig.applied(3).last(), Some(&"chosen with its vote"));
}

#[test]
fn entries_lost_with_the_snapshots_are_not_treated_as_never_accepted() {
    let mut rig = after_commands(2, with_snapshots());
    rig.isolate(2);
    rig.propose(1, b"known to n1 and n3");
    rig.pass_for_where(&[1, 3], 300, |packet| packet.to != 2);
    rig.step(3, Input::TakeSnapshot);
    rig.settle_where(|packet| packet.to != 2);
    assert_eq!(rig.status(3).trimmed, Slot(3));
    rig.crash(1);
    restart_without_snapshots(&mut rig, 3);
    rig.take(|_| true);
    rig.heal();
    rig.pass(5_000);
    assert_eq!(rig.status(2).chosen, Slot(2), "no live node knows the value of slot 3");
    rig.restart(1);
    rig.pass(5_000);
    for node in 1..=3 {
        assert_eq!(rig.applied(node).last(), Some(&"known to n1 and n3"), "n{node}");
    }
    assert!(!rig.status(3).lacks_snapshot);
}

#[test]
fn the_membership_is_recovered_with_the_snapshot() {
    let mut rig = after_commands(2, with_snapshots());
    let token = rig.change(1, &[prefer(2)], false);
    rig.pass(1_000);
    assert!(matches!(rig.ending(token), Some(Ending::Changed(_))));
    for node in 1..=3 {
        rig.step(node, Input::TakeSnapshot);
        rig.settle();
    }
    restart_without_snapshots(&mut rig, 3);
    assert_eq!(rig.status(3).standing, Standing::Joining, "it does not know the voters");
    rig.pass(5_000);
    assert_eq!(rig.status(3).standing, Standing::Voter);
    assert_eq!(rig.status(3).membership, *rig.membership());
    assert_eq!(rig.applied(3), rig.applied(1));
}

#[test]
fn a_value_known_chosen_only_by_a_node_that_lost_its_snapshots_is_recovered_from_the_others() {
    let mut rig = after_commands(1, with_snapshots());
    rig.propose(1, b"known to n1 only");
    rig.settle();
    let slot = rig.chosen();
    rig.pass_for_where(&[1], 150, |packet| packet.from != 1);
    rig.step(1, Input::TakeSnapshot);
    rig.pass_for_where(&[1], 50, |packet| packet.from != 1);
    assert_eq!(rig.status(1).trimmed, slot);
    rig.take(|_| true);
    restart_without_snapshots(&mut rig, 1);
    assert!(rig.status(2).chosen < slot && rig.status(3).chosen < slot);
    rig.pass(5_000);
    for node in 1..=3 {
        assert_eq!(rig.applied(node)[1], "known to n1 only");
        assert!(!rig.status(node).lacks_snapshot);
    }
}

#[test]
fn a_node_that_lost_its_snapshots_grants_pre_votes_until_a_membership_is_chosen() {
    for shared in [0, 2] {
        let mut rig = after_commands(shared, with_snapshots());
        rig.isolate(2);
        write(&mut rig, 1);
        rig.pass(300);
        rig.step(3, Input::TakeSnapshot);
        rig.crash(1);
        restart_without_snapshots(&mut rig, 3);
        rig.take(|_| true);
        rig.heal();
        rig.pass_for_where(&[2], 2_000, |packet| packet.to == 3);
        let grants = rig.take(|packet| matches!(packet.message, Message::CanvassReply { granted: true, .. }));
        assert!(!grants.is_empty(), "n3 cannot lead instead");
    }
}

#[test]
fn a_node_that_found_no_snapshot_for_a_long_time_fetches_one_soon_after_a_peer_returns() {
    let mut rig = after_snapshots(6, &[1, 2, 3]);
    rig.crash(1);
    rig.make_snapshots_unreadable(2);
    restart_without_snapshots(&mut rig, 3);
    rig.pass(60_000);
    assert!(rig.status(3).lacks_snapshot);
    rig.restart(1);
    rig.pass(6_000);
    assert!(!rig.status(3).lacks_snapshot);
}

#[test]
fn a_damaged_entry_that_no_peer_knows_to_be_chosen_is_repaired_although_no_peer_can_lead() {
    let mut rig = after_snapshots(2, &[2, 3]);
    rig.propose(1, b"known to n1 only");
    rig.settle();
    rig.pass_for_where(&[1], 150, |packet| packet.from != 1);
    rig.flush(1);
    rig.crash(1);
    rig.take(|_| true);
    rig.damage(1, 3);
    for node in [2, 3] {
        rig.hold_snapshots(node);
        restart_without_snapshots(&mut rig, node);
    }
    rig.restart(1);
    assert_eq!([1, 2, 3].map(|node| rig.status(node).chosen.0), [3, 2, 2]);
    rig.pass(5_000);
    assert_eq!((rig.leader(), rig.applied(1).last()), (Some(1), Some(&"known to n1 only")));
}

#[test]
fn a_leader_that_cannot_catch_up_yields_to_a_voter_that_is_ahead() {
    let mut rig = after_commands(1, with_snapshots());
    rig.isolate(2);
    write(&mut rig, 1);
    rig.pass(300);
    rig.step(1, Input::TakeSnapshot);
    rig.make_snapshots_unreadable(1);
    rig.flush(1);
    rig.crash(1);
    rig.flush(3);
    restart_damaged(&mut rig, 3, &[2]);
    rig.take(|_| true);
    rig.heal();
    rig.elect(2);
    rig.restart(1);
    rig.pass(3_000);
    let command = rig.propose(1, b"later");
    rig.pass(500);
    assert_eq!((rig.leader(), rig.ending(command)), (Some(1), Some(Ending::Applied(Slot(3)))));
}

#[test]
fn a_new_sole_voter_that_lost_its_snapshots_fetches_one_from_the_former_voter() {
    let mut rig = Rig::with(1, with_snapshots());
    rig.elect(1);
    rig.join(2);
    rig.change(1, &[Change::AddLearner { node: NodeId(2), address: "n2".into() }], false);
    write(&mut rig, 2);
    rig.pass(1_000);
    [1, 2].into_iter().for_each(|node| rig.step(node, Input::TakeSnapshot));
    rig.pass(300);
    rig.flush(2);
    rig.isolate(2);
    rig.change(1, &[Change::Replace { node: NodeId(1), by: NodeId(2), address: "n2".into() }], true);
    rig.pass(5_000);
    restart_without_snapshots(&mut rig, 2);
    rig.take(|_| true);
    rig.heal();
    rig.pass(5_000);
    assert_eq!((rig.leader(), rig.status(2).lacks_snapshot), (Some(2), false));
}

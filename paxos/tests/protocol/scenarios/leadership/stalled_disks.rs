//! Disks that complete no writes, or complete them slowly.

use super::*;
use crate::scenarios::precedes_pre_vote;

/// A group whose disks at `stalled` have been stuck on the same command for three seconds.
fn stalled(nodes: u64, stalled: &[u64]) -> Rig {
    let mut rig = led_by_1(nodes);
    stalled.iter().for_each(|node| rig.hold_disk(*node));
    rig.propose(1, b"stuck");
    rig.pass(3_000);
    rig
}

#[test]
fn a_leader_whose_disk_hangs_hands_over_although_it_was_chosen_explicitly() {
    let mut rig = led_by_1_with(3, Config { max_window_bytes: 1_000, ..Config::default() });
    rig.transfer(1, Some(1));
    rig.hold_disk(1);
    let commands: Vec<Token> = (0..20).map(|_| rig.propose(2, &[0; 200])).collect();
    rig.pass(900);
    assert!(!happened(&rig, commands[19]), "the leader's write buffer is full");
    rig.pass(400);
    assert_ne!(rig.leader(), Some(1));
    assert!(commands.iter().all(|command| happened(&rig, *command)));
}

#[test]
fn a_leader_whose_read_hangs_hands_over_although_it_has_nothing_to_write() {
    let mut rig = led_by_1_with(3, Config { max_cache_bytes: 0, ..Config::default() });
    rig.isolate(3);
    for _ in 0..3 {
        rig.propose(1, b"missed");
        rig.pass(100);
    }
    rig.take(|_| true);
    rig.slow_down_reads(1, Duration::from_hours(1));
    rig.heal();
    rig.pass(5_000);
    assert!(matches!(rig.leader(), Some(2 | 3)));
}

#[test]
fn a_leader_whose_disk_is_only_slow_keeps_leading() {
    let mut rig = led_by_1(3);
    let ballot = rig.status(1).leader;
    for _ in 0..10 {
        rig.hold_disk(1);
        let command = rig.propose(2, b"command");
        rig.settle();
        assert!(happened(&rig, command));
        rig.pass(900);
        rig.release_disk(1);
    }
    assert_eq!(rig.status(1).leader, ballot);
}

#[test]
fn a_stalled_leader_stays_and_serves_reads_if_the_others_cannot_elect_one() {
    for (nodes, disks) in [(1, &[1][..]), (2, &[1]), (3, &[1, 2]), (3, &[1, 2, 3]), (5, &[1, 4, 5])] {
        let mut rig = stalled(nodes, disks);
        assert_eq!(
            rig.status(1).leader.map(|ballot| (ballot.round, ballot.node.0)),
            Some((1, 1)),
            "{disks:?}"
        );
        let read = rig.read(1);
        let command = rig.propose(1, b"later");
        rig.settle();
        assert!(matches!(rig.ending(read), Some(Ending::Read(_))), "{disks:?}");
        disks.iter().for_each(|node| rig.release_disk(*node));
        rig.pass(500);
        assert!(happened(&rig, command), "{disks:?}");
    }
}

#[test]
fn a_stalled_leader_hands_over_as_soon_as_the_other_disks_recover() {
    let mut rig = stalled(3, &[1, 2, 3]);
    rig.release_disk(2);
    rig.release_disk(3);
    rig.pass(500);
    assert!(matches!(rig.leader(), Some(2 | 3)));
}

#[test]
fn a_stalled_leader_stays_if_the_others_cannot_reach_each_other() {
    let mut rig = led_by_1(3);
    rig.cut(2, 3);
    rig.hold_disk(1);
    rig.propose(1, b"stuck");
    rig.pass(3_000);
    let command = rig.propose(1, b"later");
    rig.settle();
    assert!(happened(&rig, command));
}

#[test]
fn a_stalled_leader_skips_a_stalled_successor() {
    assert!(matches!(stalled(5, &[1, 5]).leader(), Some(2..=4)));
}

#[test]
fn a_stalled_follower_is_refused_as_leader_and_starts_no_election() {
    let mut rig = stalled(5, &[2]);
    let transfer = rig.transfer(1, Some(2));
    assert_eq!(transferred(&rig, transfer), Some(Err(TransferRejection::NotReady { node: NodeId(2) })));
    let promised = rig.status(2).promised;
    rig.crash(1);
    rig.pass_for_where(&[2], 3_000, |packet| !precedes_pre_vote(packet));
    assert_eq!((rig.status(2).phase, rig.status(2).promised), (Phase::Follower, promised));
}

/// n1 leads at a new ballot. Only it knows that the first slots are chosen, and its reads hang.
fn with_followers_behind_a_gap(has_trimmed: bool) -> Rig {
    let config = Config {
        max_window_entries: 4,
        max_cache_bytes: 0,
        snapshots: true,
        keep_entries: 0,
        max_laggard_entries: 0,
        ..Config::default()
    };
    let mut rig = led_by_1_with(3, config);
    (0..4).for_each(|_| _ = rig.propose(1, b"known to n1 only"));
    rig.settle_where(|packet| is_accept(packet) || packet.to == 1);
    rig.pass_for_where(&[1], 150, |_| false);
    if has_trimmed {
        rig.step(1, Input::TakeSnapshot);
    }
    rig.flush(1);
    rig.crash(1);
    rig.take(|_| true);
    rig.restart(1);
    rig.slow_down_reads(1, Duration::from_hours(1));
    rig.elect(1);
    assert!(rig.status(2).chosen < rig.chosen() && rig.status(3).chosen < rig.chosen());
    rig
}

fn fill_windows(rig: &mut Rig) {
    for _ in 0..12 {
        rig.propose(1, b"later");
        rig.settle();
    }
}

fn others_serve(rig: &mut Rig) -> bool {
    rig.pass(10_000);
    let command = rig.propose(2, b"served");
    rig.pass(1_000);
    happened(rig, command)
}

#[test]
fn a_stalled_leader_steps_down_if_its_followers_can_accept_no_more_until_they_catch_up() {
    let mut rig = with_followers_behind_a_gap(false);
    rig.hold_disk(1);
    fill_windows(&mut rig);
    assert!(others_serve(&mut rig));
}

#[test]
fn a_leader_notices_that_its_disk_hangs_although_only_a_snapshot_is_being_read() {
    let mut rig = with_followers_behind_a_gap(true);
    fill_windows(&mut rig);
    rig.pass(300);
    rig.flush(1);
    rig.hold_disk(1);
    assert!(others_serve(&mut rig));
}

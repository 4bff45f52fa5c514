//! Witnesses. Nodes 1 and 2 have data, node 3 is a witness, and node 1 leads at first.

use std::time::Duration;

use paxos::{
    ChangeRejection,
    core::{Standing, TransferRejection},
};

use super::*;

const INTERVAL: u64 = 5;

fn config() -> Config {
    Config {
        snapshots: true,
        snapshot_entries: INTERVAL,
        keep_entries: 0,
        max_cache_bytes: 0,
        max_laggard_entries: 0,
        ..Config::default()
    }
}

fn start(mut rig: Rig) -> Rig {
    rig.make_witness(3);
    rig.elect(1);
    rig.pass(1_000);
    rig
}

fn pair() -> Rig {
    start(Rig::with_storage_pinning(3, config()))
}

fn write(rig: &mut Rig, node: u64, count: u64) {
    for number in 0..count {
        let token = rig.propose(node, number.to_string().as_bytes());
        rig.settle();
        assert!(happened(rig, token), "{}", rig.transcript());
    }
    rig.pass(1_000);
}

/// Node 2 misses `count` writes, and returns after node 1 has failed.
fn fail_in_turn(count: u64) -> Rig {
    let mut rig = pair();
    write(&mut rig, 1, 9);
    rig.crash(2);
    write(&mut rig, 1, count);
    rig.crash(1);
    rig.restart(2);
    rig.pass(5_000);
    rig
}

#[test]
fn a_lagging_replica_wins_the_election_with_the_entries_of_the_witness() {
    let mut rig = fail_in_turn(4 * INTERVAL);
    assert_eq!((rig.leader(), rig.applied(2).len()), (Some(2), 29));
    write(&mut rig, 2, 1);
}

#[test]
fn a_replica_that_has_caught_up_from_the_witness_does_not_hold_back_its_trimming() {
    let mut rig = start(Rig::with_storage_pinning(3, Config { max_laggard_entries: 1_000, ..config() }));
    rig.crash(2);
    write(&mut rig, 1, INTERVAL);
    rig.crash(1);
    rig.restart(2);
    // The witness forgets a reader after four election timeouts, so write as soon as there is a leader.
    let is_elected = (0..50).any(|_| {
        rig.pass(100);
        rig.leader() == Some(2)
    });
    assert!(is_elected, "{}", rig.transcript());
    write(&mut rig, 2, 10 * INTERVAL);
    assert!(rig.chosen().since(rig.status(3).trimmed) < 5 * INTERVAL);
}

#[test]
fn beyond_the_retained_log_the_group_waits_for_the_replica_that_has_the_writes() {
    let mut rig = fail_in_turn(100);
    assert_eq!(rig.status(3).chosen.since(rig.status(3).trimmed), 4 * INTERVAL);
    assert_eq!((rig.leader(), rig.applied(2).len()), (None, 9));
    rig.restart(1);
    rig.pass(8_000);
    assert_eq!(rig.applied(2).len(), 109);
    assert_eq!(rig.status(3).trimmed, rig.chosen());
}

#[test]
fn restarts_of_the_witness_neither_shorten_nor_extend_the_retained_log() {
    let mut rig = pair();
    rig.crash(2);
    for _ in 0..7 {
        write(&mut rig, 1, 7);
        rig.crash(3);
        rig.restart(3);
        rig.pass(1_000);
    }
    assert_eq!(rig.chosen().since(rig.status(3).trimmed), 4 * INTERVAL);
}

#[test]
fn a_witness_keeps_what_a_replica_has_applied_but_not_stored() {
    let mut rig = pair();
    rig.hold_disk(2);
    write(&mut rig, 1, 2 * INTERVAL);
    assert_eq!((rig.applied(2).len(), rig.status(3).trimmed), (10, Slot::ZERO));
    rig.release_disk(2);
    rig.pass(1_000);
    assert_eq!(rig.status(3).trimmed, Slot(10));
}

#[test]
fn a_new_witness_catches_up_without_a_snapshot_and_then_votes() {
    let mut rig = pair();
    write(&mut rig, 1, 30);
    rig.make_witness(3);
    rig.pass_for_where(&[1, 2, 3], 3_000, |packet| {
        assert!(!matches!(packet.message, Message::FetchSnapshot { .. }));
        true
    });
    rig.crash(2);
    write(&mut rig, 1, 1);
}

#[test]
fn a_replica_that_has_lost_its_state_never_takes_that_of_the_witness() {
    let mut rig = pair();
    write(&mut rig, 1, 9);
    rig.crash(1);
    rig.crash(2);
    rig.lose_snapshots(2, Slot::ZERO);
    rig.restart(2);
    rig.pass(8_000);
    assert!(rig.status(2).lacks_snapshot);
    rig.restart(1);
    rig.pass(8_000);
    assert_eq!(rig.applied(2).len(), 9);
}

#[test]
fn a_witness_gets_neither_the_leadership_nor_a_majority() {
    let mut rig = pair();
    let token = rig.transfer(1, Some(3));
    assert_eq!(
        rig.ending(token),
        Some(Ending::Transferred(Err(TransferRejection::Witness { node: NodeId(3) })))
    );
    let token = rig.change(1, &[remove(1), remove(2)], true);
    assert_eq!(rig.ending(token), Some(Ending::Refused(ChangeRejection::TooManyWitnesses)));
    rig.make_witness(2);
    rig.pass(5_000);
    assert_eq!(rig.status(2).standing, Standing::NotAdmitted);
}

#[test]
fn a_write_does_not_wait_for_the_witness_while_both_replicas_are_up() {
    let mut rig = start(Rig::with_delayed_copies(3, config()));
    // By its id, the witness would be node 2's first choice.
    rig.transfer(1, Some(2));
    rig.pass(1_000);
    write(&mut rig, 2, 3);
    let token = rig.propose(2, b"quick");
    rig.settle_where(|packet| packet.to != 3);
    assert!(happened(&rig, token));
}

fn serves(rig: &mut Rig, node: u64) -> bool {
    let write = rig.propose(node, b"b");
    rig.pass(60_000);
    happened(rig, write)
}

#[test]
fn a_replaced_voter_runs_for_election_if_only_the_witness_has_the_entry() {
    let mut rig = start(Rig::with_storage_pinning(3, Config { snapshots: true, ..Config::default() }));
    rig.join(4);
    rig.change(1, &[Change::AddLearner { node: NodeId(4), address: "node-4".into() }], false);
    rig.pass(1_000);
    rig.change(1, &[Change::Replace { node: NodeId(2), by: NodeId(4), address: String::new() }], false);
    rig.settle_where(|Packet { to, message, .. }| match message {
        Message::Accept { .. } => *to != 2,
        Message::Drain { .. }
        | Message::Drained { .. }
        | Message::Accepted { .. }
        | Message::NotAdmitted { .. } => true,
        _ => false,
    });
    rig.crash(1);
    rig.take(|_| true);
    assert_eq!(rig.status(2).standing, Standing::Removed);
    assert!(serves(&mut rig, 4));
}

#[test]
#[ignore = "slow"]
fn a_leader_that_lags_can_send_a_large_entry_over_a_slow_link() {
    for hears_commit_index in [false, true] {
        let mut rig = start(Rig::with_storage_pinning(3, Config { snapshots: true, ..Config::default() }));
        rig.shape_link(2, 3, 5_000_000, Duration::from_millis(20));
        rig.propose(1, &vec![b'a'; 4 << 20]);
        rig.settle_where(|packet| packet.to != 2);
        rig.pass_for_where(&[1], 100, |packet| {
            hears_commit_index && packet.to == 2 && matches!(packet.message, Message::Heartbeat { .. })
        });
        rig.crash(1);
        rig.take(|_| true);
        assert!(serves(&mut rig, 2), "{hears_commit_index}: ballot {}", rig.status(2).promised);
    }
}

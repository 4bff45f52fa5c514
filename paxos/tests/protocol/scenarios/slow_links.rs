//! Transfers over links with limited bandwidth. A catch-up may take 1.3 times the transfer time of its data
//! plus 3 s, and 1.1 times the bytes.

use std::time::Duration;

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(70);
const MBIT: u64 = 1_000_000;
const MIB: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The log in the peers' memory, which the leader could also send with `Accept`.
    Cache,
    Storage,
    Snapshot,
}

/// n3 has missed `count` commands of `size` bytes, and returns with links of `mbit`.
fn lagging(source: Source, mbit: u64, count: usize, size: usize) -> Rig {
    lagging_by(source, mbit, &vec![size; count])
}

fn lagging_by(source: Source, mbit: u64, sizes: &[usize]) -> Rig {
    let max_cache_bytes = if source == Source::Cache { 16 * MIB } else { 0 };
    let config = Config {
        snapshots: true,
        keep_entries: 0,
        max_laggard_entries: 0,
        max_cache_bytes,
        ..Config::default()
    };
    let mut rig = Rig::with(3, config);
    rig.elect(1);
    rig.isolate(3);
    for size in sizes {
        rig.propose(1, &vec![b'x'; *size]);
        rig.settle();
    }
    rig.pass(200);
    rig.heal();
    for peer in [1, 2] {
        if source == Source::Snapshot {
            rig.step(peer, Input::TakeSnapshot);
        }
        rig.shape_link(peer, 3, mbit * MBIT, ROUND_TRIP);
    }
    rig
}

/// Asserts that `is_done` holds within the bounds for `bytes` at `mbit`, while `step` passes the time.
fn within_bounds(
    rig: &mut Rig,
    mbit: u64,
    bytes: usize,
    step: impl Fn(&mut Rig),
    is_done: impl Fn(&Rig) -> bool,
) {
    let limit = 13 * bytes as u64 * 8 / (mbit * 10_000) + 3_000;
    let took = (0..=limit).step_by(STEP as usize).find(|_| {
        step(rig);
        is_done(rig)
    });
    assert!(took.is_some(), "{bytes} bytes at {mbit} Mbit/s take over {limit} ms: {:?}", rig.status(3));
    let sent = rig.shaped_bytes(1, 3) + rig.shaped_bytes(2, 3);
    assert!(sent <= bytes as u64 * 11 / 10, "{sent} bytes were sent for {bytes} at {mbit} Mbit/s");
}

const STEP: u64 = 50;

fn pass(rig: &mut Rig) {
    rig.pass(STEP);
}

fn catches_up(source: Source, mbit: u64, count: usize, size: usize) {
    let mut rig = lagging(source, mbit, count, size);
    within_bounds(&mut rig, mbit, count * size, pass, |rig| rig.status(3).applied == Slot(count as u64));
    assert_eq!(rig.snapshot(3) > Slot::ZERO, source == Source::Snapshot);
}

#[test]
#[ignore = "slow"]
fn catch_up_fills_a_slow_link() {
    for source in [Source::Cache, Source::Storage, Source::Snapshot] {
        catches_up(source, 5, 100, 50_000);
    }
}

#[test]
#[ignore = "slow"]
fn the_time_to_transmit_large_entries_is_not_mistaken_for_a_queue() {
    // The small entry shows the path's round-trip time.
    let sizes = [vec![10], vec![50_000; 200]].concat();
    let mut rig = lagging_by(Source::Storage, 10, &sizes);
    within_bounds(&mut rig, 10, sizes.iter().sum(), pass, |rig| rig.status(3).applied == Slot(201));
}

#[test]
#[ignore = "slow"]
fn catch_up_by_log_fills_a_fast_link() {
    catches_up(Source::Storage, 1_000, 200, 300_000);
}

#[test]
#[ignore = "slow"]
fn catch_up_by_snapshot_fills_a_fast_link() {
    catches_up(Source::Snapshot, 1_000, 60, MIB);
}

#[test]
#[ignore = "slow"]
fn a_fixed_delay_per_read_is_not_mistaken_for_a_queue() {
    const BYTES: usize = 40_000_000;
    for source in [Source::Storage, Source::Snapshot] {
        let mut rig = lagging(source, 10_000, 2_000, BYTES / 2_000);
        for peer in [1, 2] {
            rig.shape_link(peer, 3, 10_000 * MBIT, Duration::from_millis(1));
            rig.slow_down_reads(peer, Duration::from_millis(5));
        }
        // 40 MB/s. With the smallest messages, it would take 25 s.
        rig.pass(1_000);
        assert_eq!(rig.status(3).applied, Slot(2_000), "{source:?}");
    }
}

#[test]
fn an_entry_that_takes_many_timeouts_is_sent_once() {
    catches_up(Source::Storage, 5, 2, 2 * MIB);
}

#[test]
#[ignore = "slow"]
fn a_catch_up_under_load_ends_with_a_voter_that_is_sent_entries_again() {
    let mut rig = lagging(Source::Cache, 10, 100, 50_000);
    let write = |rig: &mut Rig| {
        rig.propose(1, &vec![b'y'; 20_000]);
        rig.pass(STEP);
    };
    (0..200).for_each(|_| write(&mut rig));
    let sent = rig.shaped_bytes(1, 3) + rig.shaped_bytes(2, 3);
    let written = 100 * 50_000 + 200 * 20_000;
    assert!(sent <= written * 11 / 10, "{sent} bytes were sent for {written}");
    let before = rig.transcript().len();
    (0..20).for_each(|_| write(&mut rig));
    assert!(!rig.transcript()[before..].contains("learn"));
    assert!(rig.status(1).chosen.since(rig.status(3).chosen) < 5);
}

#[test]
#[ignore = "slow"]
fn a_transfer_hardly_delays_the_commits_that_share_its_link() {
    let mut rig = lagging(Source::Storage, 5, 400, 10_000);
    // A new leader's entries are accepted by a voter that still lacks earlier ones.
    rig.transfer(1, Some(2));
    rig.pass(1_500);
    rig.crash(1);
    rig.pass(1_500);
    for _ in 0..15 {
        let token = rig.propose(2, b"needs n3");
        // The queue's target is 43 ms, and an entry takes 16 ms: one may exceed the window, and one is being sent.
        rig.pass(70 + 80);
        assert!(happened(&rig, token), "an unpaced transfer would add the 100 ms of a full queue");
    }
    assert!((100..400).contains(&rig.status(3).chosen.0), "n3 is still catching up");
}

#[test]
#[ignore = "slow"]
fn peers_without_flow_control_get_one_message_at_a_time_and_no_duplicates() {
    for source in [Source::Storage, Source::Snapshot] {
        let mut rig = lagging(source, 5, 3, MIB);
        let is_released = |packet: &Packet| !matches!(packet.message.name(), "window" | "wait");
        rig.cut(2, 3);
        rig.pass_for_where(&[1, 2, 3], 15_000, is_released);
        assert_eq!(rig.status(3).applied, Slot(3));
        assert!(rig.shaped_bytes(1, 3) <= 3 * MIB as u64 * 11 / 10);
    }
}

#[test]
#[ignore = "slow"]
fn a_receiver_whose_disk_hangs_stops_the_transfer() {
    let mut rig = lagging(Source::Storage, 1_000, 60, MIB);
    rig.hold_disk(3);
    rig.pass(5_000);
    let Config { max_window_bytes, max_peer_inflight_bytes, .. } = Config::default();
    assert!(
        rig.shaped_bytes(1, 3) + rig.shaped_bytes(2, 3) < (max_window_bytes + max_peer_inflight_bytes) as u64
    );
    rig.release_disk(3);
    rig.pass(3_000);
    assert_eq!(rig.status(3).applied, Slot(60));
}

#[test]
#[ignore = "slow"]
fn a_transfer_continues_from_another_peer_when_its_sender_fails() {
    for source in [Source::Storage, Source::Snapshot] {
        let mut rig = lagging(source, 10, 100, 50_000);
        rig.pass(2_000);
        let sender = if rig.shaped_bytes(1, 3) > rig.shaped_bytes(2, 3) { 1 } else { 2 };
        rig.crash(sender);
        rig.pass(12_000);
        assert!(rig.status(3).applied >= Slot(100));
        assert!(rig.shaped_bytes(1, 3) + rig.shaped_bytes(2, 3) <= 5_500_000);
    }
}

/// Three nodes, led by n1, with 5 Mbit/s between each two.
fn far_apart() -> Rig {
    let mut rig = led_by(1, 3);
    for (a, b) in [(1, 2), (1, 3), (2, 3)] {
        rig.shape_link(a, b, 5 * MBIT, ROUND_TRIP);
    }
    rig.pass(500);
    rig
}

#[test]
fn a_command_of_a_distant_follower_is_chosen_by_the_nearest_quorum() {
    let mut rig = Rig::with_delayed_copies(3, Config::default());
    rig.elect(1);
    for (peer, millis) in [(2, 70), (3, 2)] {
        rig.shape_link(1, peer, 1_000 * MBIT, Duration::from_millis(millis));
    }
    for _ in 0..20 {
        rig.propose(2, b"measures both voters");
        rig.pass(100);
    }
    let token = rig.propose(2, b"x");
    // Each of the four hops takes another millisecond in the rig.
    rig.pass(70 + 2 + 4);
    assert!(happened(&rig, token));
}

#[test]
fn a_large_promise_is_sent_once_and_its_candidate_waits_for_it() {
    let mut rig = led_by(1, 3);
    rig.isolate(3);
    for _ in 0..3 {
        rig.propose(1, &vec![b'x'; MIB]);
    }
    rig.settle_where(is_accept);
    rig.crash(1);
    rig.take(|_| true);
    rig.heal();
    rig.shape_link(2, 3, 5 * MBIT, ROUND_TRIP);
    let n3_campaigns = |packet: &Packet| !(packet.from == 2 && packet.message.name() == "canvass");
    let step = |rig: &mut Rig| rig.pass_for_where(&[2, 3], STEP, n3_campaigns);
    within_bounds(&mut rig, 5, 3 * MIB, step, |rig| rig.leader() == Some(3));
}

#[test]
fn a_voter_whose_promise_was_small_does_not_interrupt_the_transfer_of_a_large_one() {
    let mut rig = led_by(1, 5);
    for _ in 0..3 {
        rig.propose(1, &vec![b'x'; MIB]);
    }
    rig.settle_where(|packet| packet.to == 2);
    rig.crash(1);
    rig.crash(5);
    rig.take(|_| true);
    rig.shape_link(2, 3, 5 * MBIT, ROUND_TRIP);
    rig.shape_link(2, 4, 5 * MBIT, ROUND_TRIP);
    while rig.status(3).phase != Phase::Candidate {
        rig.pass_for_where(&[3], 1, |packet| packet.from == 3 || packet.message.name() != "canvass");
    }
    rig.take(|packet| packet.message.name() == "canvass");
    within_bounds(&mut rig, 5, 3 * MIB, pass, |rig| rig.leader() == Some(3));
}

#[test]
fn a_large_command_crosses_each_link_once_and_causes_no_election() {
    let mut rig = far_apart();
    let ballot = rig.status(1).leader;
    let tokens = [2, 3].map(|node| rig.propose(node, &vec![b'x'; 2 * MIB]));
    rig.pass(12_000);
    assert!(tokens.iter().all(|token| happened(&rig, *token)));
    for peer in [2, 3] {
        assert_eq!(rig.status(peer).leader, ballot);
        assert!(rig.shaped_bytes(peer, 1) <= 2 * MIB as u64 * 11 / 10);
        assert!(rig.shaped_bytes(1, peer) + rig.shaped_bytes(5 - peer, peer) <= 4 * MIB as u64 * 11 / 10);
    }
}

#[test]
#[ignore = "slow"]
fn a_new_leader_stays_while_it_proposes_a_large_entry_again() {
    for holders in [&[2][..], &[3], &[2, 3]] {
        let mut rig = led_by(1, 3);
        rig.propose(1, &vec![b'x'; 2 * MIB]);
        rig.settle_where(|packet| is_accept(packet) && holders.contains(&packet.to));
        rig.crash(1);
        rig.take(|_| true);
        rig.shape_link(2, 3, 5 * MBIT, ROUND_TRIP);
        let mut ballots = std::collections::BTreeSet::new();
        for _ in 0..12_000 / STEP {
            pass(&mut rig);
            ballots.extend(rig.leader().and_then(|leader| rig.status(leader).leader));
        }
        assert_eq!(ballots.len(), 1, "held by {holders:?}: {ballots:?}");
        assert!([2, 3].iter().all(|node| rig.status(*node).applied >= Slot(1)), "held by {holders:?}");
    }
}

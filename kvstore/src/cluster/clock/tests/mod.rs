mod simulation;

use super::estimate::*;

const SECOND: Micros = 1_000_000;
const HOUR: Micros = 3_600 * SECOND;
const NOON: Micros = 500_000 * HOUR;

fn reading(monotonic: Micros, wall: Micros) -> Reading {
    Reading { before: monotonic, wall, after: monotonic }
}

/// A sample of one of three voters, whose peers' clocks are known exactly.
fn sample(reading: Reading, peers: &[Micros]) -> Sample {
    let peers = peers.iter().copied().map(Interval::at).collect();
    Sample { reading, voters: 3, is_voter: true, peers, logged: 0 }
}

/// The first cluster time after `sample`, to the nearest second.
fn first_time(sample: &Sample) -> Option<Micros> {
    let mut clock = Clock::default();
    clock.synchronize(sample);
    clock.now(sample.reading).map(|time| (time + SECOND / 2) / SECOND * SECOND)
}

#[test]
fn cluster_time_is_the_median_of_a_majority_of_clocks() {
    let time = |own, peers: &[Micros]| first_time(&sample(reading(0, own), peers));
    assert_eq!(time(NOON, &[NOON + HOUR, NOON - HOUR]), Some(NOON));
    assert_eq!(time(NOON + HOUR, &[NOON, NOON]), Some(NOON));
    assert_eq!(time(0, &[NOON, NOON + SECOND]), Some(NOON));
    assert_eq!(time(NOON, &[NOON, Micros::MAX]), Some(NOON));
    assert_eq!(time(NOON, &[]), None);
    assert_eq!(first_time(&Sample { voters: 1, ..sample(reading(0, NOON), &[]) }), Some(NOON));
    assert_eq!(first_time(&Sample { is_voter: false, ..sample(reading(0, NOON), &[NOON]) }), None);
}

#[test]
fn the_log_breaks_the_tie_between_two_clocks() {
    let time = |own, peer, logged| first_time(&Sample { logged, ..sample(reading(0, own), &[peer]) });
    for wrong in [NOON + 3 * HOUR, NOON - 3 * HOUR] {
        assert_eq!(time(NOON, wrong, NOON - 10 * SECOND), Some(NOON));
        assert_eq!(time(wrong, NOON, NOON - 10 * SECOND), Some(NOON));
    }
    assert_eq!(time(NOON + 3 * HOUR, NOON, 0), Some(NOON), "an empty log favors the earlier clock");
}

#[test]
fn a_jump_of_the_local_wall_clock_is_reported_and_not_followed() {
    let mut clock = Clock::default();
    clock.synchronize(&sample(reading(0, NOON), &[NOON, NOON]));
    for jump in [HOUR, -HOUR] {
        assert_eq!(clock.now(reading(SECOND, NOON + SECOND + jump)), Some(NOON + SECOND));
    }
    let jumped = reading(SECOND, NOON + SECOND + HOUR);
    clock.synchronize(&sample(jumped, &[NOON + SECOND, NOON + SECOND]));
    assert_eq!(clock.now(jumped), Some(NOON + SECOND));
    assert_eq!((clock.skew() + SECOND / 2) / SECOND, 3_600);
}

#[test]
fn a_clock_that_is_ahead_slows_down_instead_of_stepping_back() {
    let mut clock = Clock::default();
    let all_show = |monotonic, wall| sample(reading(monotonic, wall), &[wall, wall]);
    clock.synchronize(&all_show(0, NOON + SECOND));
    clock.synchronize(&all_show(3 * SECOND, NOON + 3 * SECOND));
    let time = |seconds| clock.now(reading(seconds * SECOND, NOON + seconds * SECOND));
    assert_eq!(time(3), Some(NOON + 4 * SECOND));
    assert_eq!(time(8), Some(NOON + 8 * SECOND + SECOND / 2));
    assert_eq!(time(20), Some(NOON + 20 * SECOND));
}

#[test]
fn a_pause_within_a_sample_is_not_added_to_cluster_time() {
    let mut clock = Clock::default();
    clock.synchronize(&sample(reading(0, NOON), &[NOON, NOON]));
    let paused = Reading { before: SECOND, wall: NOON + 4 * SECOND, after: 4 * SECOND };
    clock.synchronize(&sample(paused, &[NOON + SECOND, NOON + SECOND]));
    assert_eq!(clock.now(reading(5 * SECOND, NOON + 5 * SECOND)), Some(NOON + 5 * SECOND));
}

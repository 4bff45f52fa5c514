mod interruptions;
mod table;
mod world;

use std::time::Duration;

use paxos_testkit::search;

use self::world::{HOUR, World, YEARS};
use super::{
    Alarm, Micros, Received,
    date::{CONFIRMATION, GRACE_PERIOD},
    evidence::SECOND,
};
use crate::{
    peers::{Beat, Echo},
    types::{Incarnation, NodeId, Time},
    wire::time::Report,
};

fn started(errors: &[Micros]) -> World {
    let mut world = World::new(errors);
    world.run(5 * SECOND);
    world
}

/// In whole seconds.
fn error_of(world: &mut World, node: usize) -> Micros {
    (world.time(node).unwrap() - world.now + SECOND / 2).div_euclid(SECOND)
}

#[test]
fn a_minority_does_not_start_the_time_and_does_not_step() {
    let mut world = started(&[0; 3]);
    world.running.retain(|node, _| *node == 0);
    world.errors[0] = HOUR;
    world.run(2 * GRACE_PERIOD);
    assert_eq!(error_of(&mut world, 0), 0);
    world.restart(0);
    world.run(GRACE_PERIOD);
    assert_eq!(world.time(0), None);
}

#[test]
fn a_confirmed_time_follows_a_jump_of_years_only_after_all_nodes_have_stopped() {
    let mut world = started(&[0; 3]);
    world.run(CONFIRMATION);
    world.errors.fill(YEARS);
    for node in 0..3 {
        world.restart(node);
        world.run(2 * GRACE_PERIOD);
        assert_eq!(error_of(&mut world, node), 0);
        assert!(matches!(world.running[&node].clock.alarms()[..], [Alarm::Stuck(..0)]));
    }
    (0..3).for_each(|node| world.restart(node));
    world.run(5 * SECOND);
    assert_eq!(error_of(&mut world, 0), YEARS / SECOND);
}

#[test]
fn an_operator_steps_a_confirmed_time_on_any_node_but_never_back() {
    let mut world = started(&[0; 3]);
    world.run(CONFIRMATION);
    for (error, step) in [(16 * HOUR, 16 * HOUR), (0, 0)] {
        world.errors.fill(error);
        world.run(5 * SECOND);
        assert_eq!(world.process(1).clock.step_to_date(), Some(step));
        world.run(2 * SECOND);
        assert_eq!([0, 1, 2].map(|node| error_of(&mut world, node)), [16 * 3_600; 3]);
    }
}

#[test]
fn a_service_gets_no_timestamp_between_a_jump_of_most_clocks_and_the_step() {
    for (errors, step) in [([HOUR, 0, 0], 0), ([HOUR, HOUR, 0], HOUR), ([HOUR; 3], HOUR), ([YEARS; 3], 0)] {
        let mut world = started(&[0; 3]);
        (0..3).for_each(|node| world.process(node).clock.follow_date_at_once());
        world.errors = errors.into();
        for _ in 0..8 {
            world.run(SECOND / 2);
            let time = world.timestamp(0);
            assert!(time.is_none_or(|time| time == world.now + step), "{errors:?}: {time:?}");
        }
        assert_eq!([0, 1, 2].map(|node| world.timestamp(node)), [Some(world.now + step); 3], "{errors:?}");
    }
}

#[test]
fn a_step_is_a_jump_on_every_node_and_a_pause_is_none() {
    let mut world = started(&[0; 3]);
    let jumps = |world: &mut World| [0, 1, 2].map(|node| world.process(node).clock.gap().jumped_to);
    let at_start = jumps(&mut world);
    world.errors.fill(SECOND);
    world.run(5 * SECOND);
    world.now += 10 * SECOND;
    world.run(5 * SECOND);
    assert_eq!(jumps(&mut world), at_start);
    let before_step = world.now;
    world.run(GRACE_PERIOD);
    assert!(jumps(&mut world).iter().all(|jumped_to| *jumped_to > before_step));
}

#[test]
fn a_second_jump_must_persist_too() {
    let mut world = started(&[0]);
    world.errors.fill(10 * SECOND);
    world.run(GRACE_PERIOD - SECOND);
    world.errors.fill(HOUR);
    world.run(GRACE_PERIOD - SECOND);
    assert_eq!(error_of(&mut world, 0), 0);
    world.run(2 * SECOND);
    assert_eq!(error_of(&mut world, 0), 3_600);
}

#[test]
fn a_stored_time_that_is_ahead_keeps_running_until_the_date_has_caught_up() {
    let mut world = World::new(&[0; 3]);
    world.logged = world.now + 4 * SECOND;
    world.run(100 * SECOND);
    assert_eq!(error_of(&mut world, 0), 2);
    assert!(matches!(world.running[&0].clock.alarms()[..], [Alarm::Converging(1..)]));
    world.run(300 * SECOND);
    assert_eq!(world.time(0), Some(world.now));
    assert_eq!(world.running[&0].clock.alarms(), []);
}

#[test]
fn the_log_refutes_the_earlier_of_two_clocks_at_a_start() {
    let mut world = World::new(&[-8 * HOUR, 0, 0]);
    world.logged = world.now - 20 * SECOND;
    world.running.remove(&2);
    world.run(5 * SECOND);
    assert_eq!([0, 1].map(|node| error_of(&mut world, node)), [0; 2]);
}

#[test]
fn a_suspended_machine_catches_up_without_moving_the_others() {
    let mut world = started(&[0; 3]);
    let mut suspended = world.running.remove(&0).unwrap();
    world.run(30 * SECOND);
    suspended.booted += 30 * SECOND;
    world.errors[0] = -30 * SECOND;
    world.running.insert(0, suspended);
    world.run(2 * SECOND);
    assert_eq!([0, 1, 2].map(|node| error_of(&mut world, node)), [0; 3]);
}

#[test]
fn no_report_causes_an_overflow() {
    let mut world = started(&[0; 3]);
    let report = Report { time: Some(u64::MAX), is_verified: true, stepped_to: u64::MAX, is_confirmed: true };
    let process = world.process(0);
    let incarnation = Incarnation(process.booted as u64);
    let beat = Beat {
        incarnation,
        sent_micros: 0,
        echo: Some(Echo { incarnation, sent_micros: 0, held_micros: 0 }),
    };
    let report = Received::new(report, beat, &process.peers, Time::at(Duration::MAX)).unwrap();
    process.clock.receive(NodeId(1), report);
    world.synchronize(0);
    world.run(SECOND);
    assert!(world.time(0).is_some());
}

/// Any amount of time may pass before each reading, and heartbeats wait in queues. Returns the greatest error of a timestamp.
fn worst_error(has_wrong_clock: bool) -> (Micros, u64) {
    let mut worst = (0, 0);
    for seed in search::seeds(0..10) {
        fastrand::seed(seed);
        let mut world = started(&[0; 3]);
        world.pause = || match fastrand::u16(..1_000) {
            0 => fastrand::i64(1..3 * SECOND),
            1..10 => fastrand::i64(1..20_000),
            _ => fastrand::i64(1..200),
        };
        let mut stamps = 0;
        for _ in 0..3_000 {
            let node = fastrand::usize(..3);
            match fastrand::u8(..100) {
                0 if has_wrong_clock => world.errors[0] = fastrand::i64(-3..=3) * HOUR,
                ..20 => world.send(node),
                20..60 => _ = world.receive(node),
                60..80 => world.synchronize(node),
                _ => {
                    let asked = world.now;
                    let Some(time) = world.timestamp(node) else { continue };
                    stamps += 1;
                    worst = worst.max(((asked - time).max(time - world.now), seed));
                }
            }
        }
        assert!(stamps > 100, "seed {seed} has only {stamps} timestamps");
    }
    worst
}

#[test]
fn with_right_clocks_every_timestamp_is_true_whatever_is_paused_or_delayed() {
    let (error, seed) = worst_error(false);
    assert_eq!(error, 0, "seed {seed}");
}

#[test]
fn a_clock_that_jumps_by_hours_does_not_take_cluster_time_along() {
    let (error, seed) = worst_error(true);
    assert!(error < SECOND / 10, "seed {seed}: {error}");
}

//! Every combination of wrong clocks, topologies and events. Node 0 leads.

use std::{collections::BTreeMap, println, vec};

use super::world::{HOUR, TICK, World, YEARS};
use crate::cluster::clock::{Alarm, Micros, TOLERANCE, date::GRACE_PERIOD, evidence::SECOND};

/// Heartbeats carry whole milliseconds, and their bounds widen with age.
const PRECISION: Micros = 10_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Period {
    Briefly,
    /// From the first start until after the event.
    AtBoot,
    ForGood,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Topology {
    AllUp,
    OneDown,
    Witness,
    WitnessAndOneDown,
    Single,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    None,
    /// The leader restarts.
    Election,
    RestartOfAll,
    /// The log goes back to before the fault.
    Restore,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    wrong: &'static [usize],
    error: Micros,
    period: Period,
    topology: Topology,
    event: Event,
}

impl Case {
    fn set_clocks(self, world: &mut World, error: Micros) {
        for (node, own) in world.errors.iter_mut().enumerate() {
            *own = if self.wrong.contains(&node) { error } else { 0 };
        }
    }

    fn start(self) -> World {
        let mut world = World::new(&vec![0; if self.topology == Topology::Single { 1 } else { 3 }]);
        world.witness = matches!(self.topology, Topology::Witness | Topology::WitnessAndOneDown).then_some(1);
        if matches!(self.topology, Topology::OneDown | Topology::WitnessAndOneDown) {
            world.running.remove(&2);
        }
        self.set_clocks(&mut world, if self.period == Period::AtBoot { self.error } else { 0 });
        world.run(5 * SECOND);
        world
    }

    fn run(self) {
        println!("{self:?}");
        let mut world = self.start();
        let backup = world.logged;
        self.set_clocks(&mut world, self.error);
        let wrong = world.nodes().iter().filter(|node| self.wrong.contains(node)).count();
        let is_outvoted = 2 * wrong < world.running.len();
        let is_majority = 2 * wrong > world.running.len();
        let mut steps = serve(&mut world, 3 * SECOND);

        let loses_time = match self.event {
            Event::None => false,
            Event::Election => self.topology == Topology::Single,
            Event::RestartOfAll | Event::Restore => true,
        };
        if loses_time {
            world.now += 10 * SECOND;
            world.logged = if self.event == Event::Restore { backup } else { world.logged };
            world.nodes().into_iter().for_each(|node| world.restart(node));
            world.run(4 * SECOND);
        } else if self.event == Event::Election {
            world.restart(0);
        }
        steps += serve(&mut world, 3 * SECOND);
        self.set_clocks(&mut world, if self.period == Period::ForGood { self.error } else { 0 });
        steps += serve(&mut world, GRACE_PERIOD + 5 * SECOND);

        let has_started_right = self.period != Period::AtBoot && !loses_time;
        let error = world.logged - world.now;
        if is_outvoted || (has_started_right && (!is_majority || self.period == Period::Briefly)) {
            assert!(steps == 0 && error.abs() < PRECISION, "{steps} steps, and an error of {error}");
        }
        check_dates_and_alarms(&mut world);
    }
}

/// Checks that durations are true, and returns the number of steps.
fn serve(world: &mut World, time: Micros) -> usize {
    let read = |world: &mut World| -> BTreeMap<_, _> {
        world
            .nodes()
            .into_iter()
            .filter_map(|node| Some((node, (world.time(node)?, world.running[&node].skipped))))
            .collect()
    };
    let first = read(world);
    let mut steps = 0;
    for tick in 1..=time / TICK {
        let before = read(world);
        world.run(TICK);
        let after = read(world);
        let latest = after.values().map(|(time, _)| *time).fold(world.logged, Micros::max);
        let stepped = before.iter().filter(|(node, (_, skipped))| after[*node].1 > *skipped).count();
        steps += stepped;
        for (node, (time, skipped)) in &first {
            let passed = tick * TICK;
            let counted = after[node].0 - after[node].1 - (time - skipped);
            assert!(
                (passed * 99 / 100 - PRECISION..=passed * 1_001 / 1_000 + PRECISION).contains(&counted),
                "{counted} of {passed}"
            );
        }
        assert!(
            stepped > 0 || after.values().all(|(time, _)| latest - time < 2 * PRECISION),
            "{after:?}, {}",
            world.logged
        );
    }
    steps
}

fn check_dates_and_alarms(world: &mut World) {
    let right = world.nodes().into_iter().filter(|node| world.errors[*node] == 0).count();
    let has_right_majority = 2 * right > world.running.len();
    let mut is_any_named = false;
    for node in world.nodes() {
        let reading = world.reading(node);
        let clock = &world.running[&node].clock;
        let is_named = clock.alarms().iter().any(|alarm| matches!(alarm, Alarm::WrongClock(_)));
        is_any_named |= is_named;
        if has_right_majority {
            let error = clock.now(reading).unwrap() - world.now;
            assert!((clock.calendar(reading).unwrap() - world.now).abs() < 2 * SECOND);
            assert!((clock.lead().unwrap() - error).abs() < PRECISION);
            assert_eq!(is_named, world.errors[node] != 0);
            assert_eq!(clock.alarms().len() > usize::from(is_named), error.abs() >= TOLERANCE);
        }
    }
    assert_eq!(is_any_named, (1..world.running.len()).contains(&right));
}

#[test]
#[ignore = "slow"]
fn durations_and_dates_survive_every_wrong_clock() {
    for wrong in [&[0][..], &[1], &[0, 1], &[1, 2], &[0, 1, 2]] {
        for error in [SECOND, -SECOND, HOUR, -HOUR, YEARS, -YEARS] {
            for period in [Period::Briefly, Period::AtBoot, Period::ForGood] {
                for topology in [
                    Topology::AllUp,
                    Topology::OneDown,
                    Topology::Witness,
                    Topology::WitnessAndOneDown,
                    Topology::Single,
                ] {
                    for event in [Event::None, Event::Election, Event::RestartOfAll, Event::Restore] {
                        Case { wrong, error, period, topology, event }.run();
                    }
                }
            }
        }
    }
}

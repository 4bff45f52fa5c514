//! Every combination of machines that are paused, suspended or slewed, with a timestamp at every moment afterwards.

use std::{println, vec, vec::Vec};

use super::world::{HOUR, TICK, World};
use crate::cluster::clock::{Micros, date::GRACE_PERIOD, evidence::SECOND};

const PRECISION: Micros = 10_000;
/// What a clock gains in a tick at chrony's default limit.
const SLEW: Micros = TICK / 12;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Pause,
    /// The monotonic clock stands still, but the system counts the sleep.
    CountedSuspension,
    Suspension,
    /// Of both clocks.
    Jump,
    Slewing,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    kind: Kind,
    nodes: &'static [usize],
    length: Micros,
    size: usize,
    is_last_down: bool,
}

impl Case {
    fn run(self) {
        println!("{self:?}");
        let mut world = World::new(&vec![0; self.size]);
        if self.is_last_down {
            world.running.remove(&(self.size - 1));
        }
        world.run(5 * SECOND);
        let has_majority = 2 * (world.running.len() - self.nodes.len()) > self.size;
        let began = world.now;
        self.interrupt(&mut world);

        // Only the wall clocks show such a sleep, and they may be wrong.
        let may_be_pending = self.kind == Kind::Suspension && !has_majority;
        // A report is a tick old when it corrects a slewed clock, which then runs on for another.
        let allowed = if self.kind == Kind::Slewing { 3 * SLEW + PRECISION } else { PRECISION };
        let mut stamps = 0;
        for tick in 0..(GRACE_PERIOD + 10 * SECOND) / TICK {
            let check = |world: &mut World| {
                let errors: Vec<_> = world
                    .nodes()
                    .into_iter()
                    .filter_map(|node| Some(world.timestamp(node)? - world.now))
                    .collect();
                let is_pending = may_be_pending && tick * TICK < GRACE_PERIOD + 5 * SECOND;
                let least = -allowed - if is_pending { self.length } else { 0 };
                assert!(
                    errors.iter().all(|error| (least..=allowed).contains(error)),
                    "{errors:?} at tick {tick}"
                );
                errors.len()
            };
            check(&mut world);
            for node in world.nodes() {
                world.synchronize(node);
                check(&mut world);
                while world.receive(node).is_some() {}
                check(&mut world);
            }
            self.slew(&mut world);
            world.run(TICK);
            stamps = check(&mut world);
            assert!(
                tick < 8 || may_be_pending || stamps == world.running.len(),
                "{stamps} stamps at tick {tick}"
            );
        }
        assert_eq!(stamps, world.running.len());
        if matches!(self.kind, Kind::Pause | Kind::CountedSuspension) && self.length > 3 * SECOND {
            let gap = world.running[&0].clock.gap();
            assert_eq!(gap.stepped_to > began, !has_majority, "{gap:?}");
            assert!(has_majority || gap.began <= began + 3 * SECOND, "{gap:?} after {began}");
        }
    }

    fn interrupt(self, world: &mut World) {
        if matches!(self.kind, Kind::Jump | Kind::Slewing) {
            let by = if self.kind == Kind::Jump { self.length } else { 0 };
            return self.nodes.iter().for_each(|node| jump(world, *node, by));
        }
        let stopped: Vec<_> = self.nodes.iter().filter_map(|node| world.running.remove_entry(node)).collect();
        world.run(self.length);
        for (node, mut process) in stopped {
            process.booted += if self.kind == Kind::Pause { 0 } else { self.length };
            process.suspended = if self.kind == Kind::CountedSuspension { self.length } else { 0 };
            world.running.insert(node, process);
        }
    }

    fn slew(self, world: &mut World) {
        self.nodes.iter().filter(|_| self.kind == Kind::Slewing).for_each(|node| jump(world, *node, SLEW));
    }
}

fn jump(world: &mut World, node: usize, by: Micros) {
    world.process(node).booted -= by;
    world.errors[node] += by;
}

#[test]
#[ignore = "slow"]
fn every_timestamp_around_an_interruption_is_true() {
    let topologies = [(1, false), (3, false), (3, true), (5, false), (5, true)];
    for (size, is_last_down) in topologies {
        for nodes in [&[0][..], &[0, 1], &[0, 1, 2], &[0, 1, 2, 3, 4]] {
            for length in [3 * TICK, 20 * SECOND, HOUR / 10] {
                for kind in
                    [Kind::Pause, Kind::CountedSuspension, Kind::Suspension, Kind::Jump, Kind::Slewing]
                {
                    let is_one_machine = nodes.len() == 1 && size > 1;
                    let moves_clocks = matches!(kind, Kind::Jump | Kind::Slewing);
                    if nodes.len() + usize::from(is_last_down) <= size && (is_one_machine || !moves_clocks) {
                        Case { kind, nodes, length, size, is_last_down }.run();
                    }
                }
            }
        }
    }
}

#[test]
fn a_sleep_that_the_system_counts_needs_no_step_however_long_it_is() {
    let mut world = World::new(&[0; 3]);
    world.run(700 * SECOND);
    world.now += 100 * HOUR;
    for process in world.running.values_mut() {
        process.booted += 100 * HOUR;
        process.suspended = 100 * HOUR;
    }
    world.run(3 * SECOND);
    assert_eq!([0, 1, 2].map(|node| world.timestamp(node)), [Some(world.now); 3]);
}

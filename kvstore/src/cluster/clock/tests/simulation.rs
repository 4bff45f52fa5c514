//! Three nodes compete for a lock, with the real heartbeats, [`Clock`] and state machine. Any amount of time
//! may pass before each clock reading, and heartbeats and commands wait in queues for as long as the seed
//! decides.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use fastrand::Rng;
use kvstore_engine::{
    ClusterVersion, Machine, Operation,
    codec::{self, Header},
    op,
};
use kvstore_testkit::search;
use paxos::{
    ApplyCommand, Ballot, Chosen, Incarnation, NodeId, ProposalId, StateMachine, Time,
    core::peers::{Announcement, Beat, Peers},
};

use super::{HOUR, NOON, SECOND};
use crate::cluster::clock::{
    estimate::{Clock, Interval, Micros, Reading, Sample},
    system::{interval, timestamp},
};

const NODES: usize = 3;
const STEPS: usize = 3_000;
const TTL_MILLIS: Micros = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Correct,
    /// One node's wall clock jumps by hours now and then.
    OneWrongClock,
    /// Planted bug: a peer's clock is taken to be the middle of its interval.
    PointEstimates,
    /// Cluster version 3, which expires a key at the start of its last millisecond.
    Version3,
}

struct Node {
    /// True time minus monotonic time.
    booted: Micros,
    /// Wall clock time minus true time.
    error: Micros,
    peers: Peers,
    clock: Clock,
    inbox: VecDeque<(NodeId, Beat, Announcement)>,
    /// Timestamped commands on their way to the log, with the true time at which the client sent each.
    proposals: VecDeque<(Micros, Bytes)>,
    /// The number of steps for which the node is not scheduled.
    paused: usize,
}

struct World {
    variant: Variant,
    random: Rng,
    now: Micros,
    nodes: Vec<Node>,
    machine: Machine,
    /// The true time until which the lock's holder may rely on it.
    held_until: Micros,
    grants: usize,
    /// The longest time by which the lock was granted early.
    overlap: Micros,
}

impl World {
    fn new(seed: u64, variant: Variant) -> Self {
        let mut random = Rng::with_seed(seed);
        let nodes = (0..NODES).map(|id| {
            let (interval, silence) = (Duration::from_millis(10), Duration::from_millis(100));
            let mut peers = Peers::new(Incarnation(1), interval, silence, Time::default());
            peers.watch(
                (0..NODES).filter(|peer| *peer != id).map(|peer| NodeId(peer as u64)),
                Time::default(),
            );
            let (inbox, proposals) = Default::default();
            let booted = NOON - random.i64(0..HOUR);
            Node { booted, error: 0, peers, clock: Clock::default(), inbox, proposals, paused: 0 }
        });
        let nodes = nodes.collect();
        let machine = Machine::default();
        let mut world =
            Self { variant, random, now: NOON, nodes, machine, held_until: 0, grants: 0, overlap: 0 };
        let version = if variant == Variant::Version3 { ClusterVersion(3) } else { ClusterVersion::NEWEST };
        world.apply(command(&op::UPGRADE, None, &[&version.to_string()]));
        world
    }

    /// Lets time pass: usually microseconds, sometimes seconds.
    fn pass_time(&mut self) -> Micros {
        let most = match self.random.u16(..1_000) {
            0 => 3 * SECOND,
            1..10 => 20_000,
            _ => 200,
        };
        self.now += self.random.i64(1..most);
        self.now
    }

    fn monotonic(&mut self, node: usize) -> Micros {
        self.pass_time() - self.nodes[node].booted
    }

    fn time(&mut self, node: usize) -> Time {
        Time::default().plus(Duration::from_micros(self.monotonic(node) as u64))
    }

    fn wall(&mut self, node: usize) -> Micros {
        self.pass_time() + self.nodes[node].error
    }

    fn send_heartbeats(&mut self, node: usize) {
        let now = self.time(node);
        let (beats, _) = self.nodes[node].peers.tick(now);
        let announcement = Announcement { clock_millis: self.wall(node) as u64 / 1_000, facts: Bytes::new() };
        for (to, beat) in beats {
            self.nodes[to.0 as usize].inbox.push_back((NodeId(node as u64), beat, announcement.clone()));
        }
    }

    fn receive_heartbeat(&mut self, node: usize) {
        let now = self.time(node);
        let Node { inbox, peers, .. } = &mut self.nodes[node];
        if let Some((from, beat, announcement)) = inbox.pop_front() {
            peers.heard(from, beat, now);
            peers.announced(from, beat, Some(announcement), now);
        }
    }

    fn synchronize(&mut self, node: usize) {
        let (before, now) = (self.monotonic(node), self.time(node));
        let peers = self.nodes[node].peers.wall_clocks(now).into_values().map(|bounds| interval(&bounds));
        let peers = peers.map(|peer| match self.variant {
            Variant::PointEstimates => Interval::at(peer.earliest.midpoint(peer.latest)),
            _ => peer,
        });
        let peers = peers.collect();
        let reading = Reading { before, wall: self.wall(node), after: self.monotonic(node) };
        self.nodes[node].clock.synchronize(&Sample {
            reading,
            voters: NODES,
            is_voter: true,
            peers,
            logged: 0,
        });
    }

    fn request_lock(&mut self, node: usize) {
        let sent = self.now;
        let reading =
            Reading { before: self.monotonic(node), wall: self.wall(node), after: self.monotonic(node) };
        let Some(time) = self.nodes[node].clock.now(reading) else { return };
        if self.variant == Variant::Correct {
            assert_eq!(time, reading.wall, "cluster time is the true time");
        }
        let set =
            command(&op::SET, Some(timestamp(time)), &["lock", "1", "NX", "PX", &TTL_MILLIS.to_string()]);
        self.nodes[node].proposals.push_back((sent, set));
    }

    fn commit(&mut self, node: usize) {
        let Some((sent, command)) = self.nodes[node].proposals.pop_front() else { return };
        if self.apply(command) == "+OK\r\n" {
            self.overlap = self.overlap.max(self.held_until - self.now);
            self.held_until = sent + TTL_MILLIS * 1_000;
            self.grants += 1;
        }
    }

    fn apply(&mut self, payload: Bytes) -> Bytes {
        let slot = self.machine.applied().next();
        let command = ApplyCommand { slot, ballot: Ballot::ZERO, id: ProposalId::default(), payload };
        let mut replies = Vec::new();
        self.machine.apply(Chosen { upto: slot, commands: &[command] }, &mut replies).unwrap();
        replies.remove(0)
    }

    fn step(&mut self) {
        let node = self.random.usize(..NODES);
        if self.nodes[node].paused > 0 {
            self.nodes[node].paused -= 1;
            self.pass_time();
            return;
        }
        match self.random.u8(..100) {
            0 => self.nodes[node].paused = self.random.usize(..100),
            1 if node == 0 && self.variant == Variant::OneWrongClock && self.grants > 0 => {
                self.nodes[node].error = self.random.i64(-3..=3) * HOUR;
            }
            1..15 => self.send_heartbeats(node),
            15..35 => self.receive_heartbeat(node),
            35..50 => self.synchronize(node),
            50..70 => self.request_lock(node),
            _ => self.commit(node),
        }
    }
}

fn command(operation: &Operation, time: Option<u64>, operands: &[&str]) -> Bytes {
    let operands = operands.iter().map(|operand| operand.as_bytes());
    codec::encoded_with(Header { time, ..Header::default() }, 0, operation.code, operands).freeze()
}

/// The longest time by which the lock was granted early in any run, and the seed of that run.
fn worst_overlap(variant: Variant) -> (Micros, u64) {
    let seeds = search::length(60);
    let (mut worst, mut grants) = ((0, 0), 0);
    for seed in search::seeds(0..60) {
        let mut world = World::new(seed, variant);
        (0..STEPS).for_each(|_| world.step());
        worst = worst.max((world.overlap, seed));
        grants += world.grants as u64;
    }
    assert!(grants > 5 * seeds, "the lock was granted only {grants} times");
    worst
}

#[test]
fn a_lock_never_expires_early_whatever_is_paused_or_delayed() {
    let (overlap, seed) = worst_overlap(Variant::Correct);
    assert_eq!(overlap, 0, "seed {seed}");
}

#[test]
#[ignore = "slow"]
fn the_simulation_catches_point_estimates_and_rounding_toward_earlier() {
    assert!(worst_overlap(Variant::PointEstimates).0 > 1_000);
    assert!((1..=1_000).contains(&worst_overlap(Variant::Version3).0));
}

#[test]
fn a_clock_that_jumps_by_hours_does_not_take_cluster_time_along() {
    for seed in search::seeds(0..30) {
        let mut world = World::new(seed, Variant::OneWrongClock);
        for _ in 0..STEPS {
            world.step();
            for Node { booted, error, clock, .. } in &world.nodes {
                let monotonic = world.now - booted;
                let time =
                    clock.now(Reading { before: monotonic, wall: world.now + error, after: monotonic });
                let ahead = time.map_or(0, |time| time - world.now);
                assert!(ahead < 3 * SECOND, "seed {seed}: {ahead} microseconds ahead");
            }
        }
    }
}

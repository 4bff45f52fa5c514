//! Nodes with the real heartbeats and the real [`Clock`], and a log that keeps the greatest time.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
    vec::Vec,
};

use crate::{
    cluster::clock::{Clock, Micros, Reading, Received, Surroundings, duration, evidence::SECOND},
    peers::{Announcement, Beat, Peers},
    support::SmallSet,
    types::{Incarnation, NodeId, Time},
    wire::time::Report,
};

pub(super) const HOUR: Micros = 3_600 * SECOND;
pub(super) const YEARS: Micros = 30_000 * HOUR;
pub(super) const TICK: Micros = SECOND / 2;

pub(super) struct Process {
    pub(super) booted: Micros,
    /// The system's count of its sleep since the last heartbeat.
    pub(super) suspended: Micros,
    /// The sum of its steps.
    pub(super) skipped: Micros,
    pub(super) clock: Clock,
    pub(super) peers: Peers,
    inbox: VecDeque<(NodeId, Beat, Announcement, Report)>,
}

pub(super) struct World {
    pub(super) now: Micros,
    /// How far each machine's wall clock is ahead.
    pub(super) errors: Vec<Micros>,
    pub(super) running: BTreeMap<usize, Process>,
    pub(super) logged: Micros,
    /// It has no state, so it neither reads nor writes the log.
    pub(super) witness: Option<usize>,
    /// How much time passes before each reading of a clock.
    pub(super) pause: fn() -> Micros,
}

impl World {
    pub(super) fn new(errors: &[Micros]) -> Self {
        let mut world = Self {
            now: 500_000 * HOUR,
            errors: errors.into(),
            running: BTreeMap::new(),
            logged: 0,
            witness: None,
            pause: || 0,
        };
        (0..errors.len()).for_each(|node| world.restart(node));
        world
    }

    fn voters(&self) -> Vec<NodeId> {
        (0..self.errors.len() as u64).map(NodeId).collect()
    }

    pub(super) fn restart(&mut self, node: usize) {
        let mut peers =
            Peers::new(Incarnation(self.now as u64), duration(TICK), Duration::from_secs(2), Time::default());
        peers.watch(self.voters().into_iter().filter(|peer| peer.0 != node as u64), Time::default());
        self.running.insert(
            node,
            Process {
                booted: self.now,
                suspended: 0,
                skipped: 0,
                clock: Clock::new(duration(TICK)),
                peers,
                inbox: VecDeque::new(),
            },
        );
    }

    pub(super) fn process(&mut self, node: usize) -> &mut Process {
        self.running.get_mut(&node).unwrap()
    }

    pub(super) fn nodes(&self) -> Vec<usize> {
        self.running.keys().copied().collect()
    }

    fn monotonic(&mut self, node: usize) -> Micros {
        self.now += (self.pause)();
        self.now - self.running[&node].booted
    }

    pub(super) fn reading(&mut self, node: usize) -> Reading {
        let before = self.monotonic(node);
        self.now += (self.pause)();
        Reading { before, wall: self.now + self.errors[node], after: self.monotonic(node) }
    }

    pub(super) fn time(&mut self, node: usize) -> Option<Micros> {
        let reading = self.reading(node);
        self.running[&node].clock.now(reading)
    }

    pub(super) fn timestamp(&mut self, node: usize) -> Option<Micros> {
        let reading = self.reading(node);
        self.running[&node].clock.timestamp(reading)
    }

    pub(super) fn send(&mut self, node: usize) {
        let now = Time::at(duration(self.monotonic(node)));
        self.process(node).peers.tick(now);
        let reading = self.reading(node);
        let report = self.running[&node].clock.report(reading);
        let announcement =
            Announcement { clock_millis: reading.wall as u64 / 1_000, ..Announcement::default() };
        for (to, beat) in self.running[&node].peers.beats(now) {
            if let Some(peer) = self.running.get_mut(&(to.0 as usize)) {
                peer.inbox.push_back((NodeId(node as u64), beat, announcement.clone(), report));
            }
        }
    }

    pub(super) fn receive(&mut self, node: usize) -> Option<()> {
        let at = self.monotonic(node);
        let now = Time::at(duration(at));
        let Process { inbox, peers, clock, .. } = self.process(node);
        let (from, beat, announcement, report) = inbox.pop_front()?;
        peers.heard(from, beat, now);
        peers.announced(from, beat, Some(announcement), now);
        if let Some(report) = Received::new(report, beat, peers, now) {
            clock.receive(from, report);
        }
        Some(())
    }

    pub(super) fn synchronize(&mut self, node: usize) {
        let reading = self.reading(node);
        let groups = SmallSet::from_iter([self.voters()]);
        let logged = if self.witness == Some(node) { 0 } else { self.logged };
        let Process { peers, clock, suspended, skipped, .. } = self.process(node);
        let before = clock.now(reading);
        let stepped_to = clock.gap().stepped_to;
        let suspended = std::mem::take(suspended);
        clock.note_logged(logged);
        clock.synchronize(
            reading,
            &Surroundings { own: NodeId(node as u64), peers, groups: &groups, suspended },
        );
        if let Some((before, after)) =
            before.zip(clock.now(reading)).filter(|_| clock.gap().stepped_to > stepped_to)
        {
            *skipped += (after - before).max(0);
        }
    }

    /// Each node stamps a command in every tick.
    pub(super) fn run(&mut self, time: Micros) {
        for _ in 0..time / TICK {
            self.now += TICK;
            self.nodes().into_iter().for_each(|node| self.send(node));
            for node in self.nodes() {
                while self.receive(node).is_some() {}
                self.synchronize(node);
                let stamp = self.timestamp(node).filter(|_| self.witness != Some(node));
                self.logged = self.logged.max(stamp.unwrap_or(0));
            }
        }
    }
}

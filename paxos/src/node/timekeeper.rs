//! Runs the [rule for cluster time](crate::cluster::clock) on a node's clocks.

use std::{
    mem,
    string::ToString,
    sync::{
        Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
    vec::Vec,
};

use tokio::{sync::watch, time::Instant};

use super::{clock::Clock as Monotonic, shared::Routes, suspension::Suspension};
use crate::{
    alarm::{AlarmKind, Alarms},
    cluster::clock::{Alarm, Clock, Micros, Reading, Received, Surroundings, duration, micros},
    peers::Peers,
    support::{SmallSet, unwind::lock},
    types::{NodeId, Time},
};

/// A node may have thousands of groups, so their voters are not collected for every sample.
const VOTERS_LIFETIME: Duration = Duration::from_secs(1);
/// A jump of all clocks reaches a node one clock at a time, so an alarm is raised only once it has lasted this long.
const ALARM_DELAY: Duration = Duration::from_secs(1);

pub(super) type WallClock = Arc<dyn Fn() -> SystemTime + Send + Sync>;
/// Maps the time since the node's start to that of a simulated monotonic clock.
pub(super) type Distortion = Arc<dyn Fn(Duration) -> Duration + Send + Sync>;

pub(super) struct Timekeeper {
    node: NodeId,
    monotonic: Monotonic,
    distortion: Option<Distortion>,
    wall_clock: WallClock,
    suspension: Mutex<Suspension>,
    /// The system's clocks are read under this lock, so that readings reach the rule in order.
    rule: RwLock<Clock>,
    voters: Mutex<(Instant, SmallSet<Vec<NodeId>>)>,
    /// These replace the voters until the flag is set.
    pub(super) expected: OnceLock<(Vec<NodeId>, Arc<AtomicBool>)>,
    alarms: Arc<Alarms>,
    /// What was raised last, and when that was last current.
    raised: Mutex<(Instant, Vec<Alarm>)>,
    /// Notifies after each step.
    pub(super) steps: watch::Sender<()>,
}

impl Timekeeper {
    pub(super) fn new(
        node: NodeId,
        (monotonic, distortion): (Monotonic, Option<Distortion>),
        wall_clock: WallClock,
        heartbeat_interval: Duration,
        alarms: Arc<Alarms>,
    ) -> Self {
        Self {
            node,
            monotonic,
            distortion,
            wall_clock,
            suspension: Mutex::new(Suspension::new()),
            rule: RwLock::new(Clock::new(heartbeat_interval)),
            voters: Mutex::new((Instant::now(), SmallSet::new())),
            expected: OnceLock::new(),
            alarms,
            raised: Mutex::new((Instant::now(), Vec::new())),
            steps: watch::Sender::default(),
        }
    }

    /// The clock of the heartbeats.
    pub(super) fn monotonic(&self) -> Time {
        let elapsed = self.monotonic.now().since_origin();
        Time::at(self.distortion.as_ref().map_or(elapsed, |distort| distort(elapsed)))
    }

    /// The time since the Unix epoch. A clock before that is wrong anyway, and reads as zero.
    pub(super) fn wall_clock(&self) -> Duration {
        (self.wall_clock)().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    pub(super) fn rule(&self) -> RwLockReadGuard<'_, Clock> {
        self.rule.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn read<T>(&self, ask: impl FnOnce(&Clock, Reading) -> T) -> T {
        ask(&self.rule(), self.reading())
    }

    pub(super) fn receive(&self, from: NodeId, report: Received) {
        self.rule_mut().receive(from, report);
    }

    pub(super) fn note_logged(&self, time: Micros) {
        self.rule_mut().note_logged(time);
    }

    pub(super) fn synchronize(&self, peers: &Peers, routes: &Routes) {
        let (collected_at, voters) = &mut *lock(&self.voters);
        if let Some((expected, _)) = self.expected.get().filter(|(_, have_votes)| !have_votes.load(Relaxed)) {
            *voters = SmallSet::from_iter([expected.clone()]);
            *collected_at = Instant::now();
        } else if self.rule().skew().is_none() || collected_at.elapsed() >= VOTERS_LIFETIME {
            *voters = routes.all().iter().map(|group| group.membership.borrow().voters().collect()).collect();
            *collected_at = Instant::now();
        }
        self.update(|rule| {
            let reading = self.reading();
            let suspended = if reading.was_interrupted() { 0 } else { micros(lock(&self.suspension).take()) };
            rule.synchronize(reading, &Surroundings { own: self.node, peers, groups: voters, suspended });
        });
    }

    pub(super) fn follow_date_at_once(&self) {
        self.rule_mut().follow_date_at_once();
    }

    pub(super) fn step_to_date(&self) -> Option<Duration> {
        self.update(Clock::step_to_date).map(duration)
    }

    /// Reports the steps and the alarms that `change` causes.
    fn update<T>(&self, change: impl FnOnce(&mut Clock) -> T) -> T {
        let mut rule = self.rule_mut();
        let last = rule.gap();
        let result = change(&mut rule);
        let gap = rule.gap();
        let alarms = rule.alarms();
        drop(rule);
        if gap.stepped_to > last.stepped_to {
            self.steps.send_replace(());
            let by = duration(gap.ended - gap.began.max(last.ended));
            if by >= Duration::from_millis(100) {
                let cause = "the nodes' clocks, a time in the log, or the end of an outage";
                tracing::warn!(node = %self.node, ?by, "cluster time has stepped forward, to {cause}");
            }
        }
        self.raise(alarms);
        result
    }

    fn raise(&self, alarms: Vec<Alarm>) {
        let (current_at, raised) = &mut *lock(&self.raised);
        let is_change = alarms.iter().map(mem::discriminant).ne(raised.iter().map(mem::discriminant));
        if is_change && current_at.elapsed() < ALARM_DELAY {
            return;
        }
        *current_at = Instant::now();
        if alarms != *raised {
            let text = |is_local| {
                alarms
                    .iter()
                    .find(|it| matches!(it, Alarm::WrongClock(_)) == is_local)
                    .map(ToString::to_string)
            };
            self.alarms.set(AlarmKind::ClockWrong, text(true));
            self.alarms.set(AlarmKind::ClusterTimeOff, text(false));
            *raised = alarms;
        }
    }

    fn rule_mut(&self) -> RwLockWriteGuard<'_, Clock> {
        self.rule.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn reading(&self) -> Reading {
        let monotonic = || micros(self.monotonic().since_origin());
        // The second one is rounded up.
        Reading { before: monotonic(), wall: micros(self.wall_clock()), after: monotonic() + 1 }
    }
}

//! Runs the [rule for cluster time](crate::cluster::clock) on a node's clocks.

use std::{
    collections::BTreeSet,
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

use super::{clock::Clock as Monotonic, shared::Routes};
use crate::{
    alarm::{AlarmKind, Alarms},
    cluster::clock::{Alarm, Clock, Micros, Reading, Sample, duration, micros},
    peers::Peers,
    support::unwind::lock,
    types::NodeId,
    wire::time::Report,
};

/// A node may have thousands of groups, so their voters are not collected for every sample.
const VOTERS_LIFETIME: Duration = Duration::from_secs(1);
/// A jump of all clocks reaches a node one clock at a time, so an alarm is raised only once it has lasted this long.
const ALARM_DELAY: Duration = Duration::from_secs(1);

pub(super) type WallClock = Arc<dyn Fn() -> SystemTime + Send + Sync>;

pub(super) struct Timekeeper {
    node: NodeId,
    monotonic: Monotonic,
    wall_clock: WallClock,
    /// The system's clocks are read under this lock, so that readings reach the rule in order.
    rule: RwLock<Clock>,
    voters: Mutex<(Instant, BTreeSet<Vec<NodeId>>)>,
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
        monotonic: Monotonic,
        wall_clock: WallClock,
        alarms: Arc<Alarms>,
    ) -> Self {
        Self {
            node,
            monotonic,
            wall_clock,
            rule: RwLock::default(),
            voters: Mutex::new((Instant::now(), BTreeSet::new())),
            expected: OnceLock::new(),
            alarms,
            raised: Mutex::new((Instant::now(), Vec::new())),
            steps: watch::Sender::default(),
        }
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

    pub(super) fn receive(&self, from: NodeId, report: Report, round_trip: Duration, at: Micros) {
        self.rule_mut().receive(from, report, round_trip, at);
    }

    pub(super) fn note_logged(&self, time: Micros) {
        self.rule_mut().note_logged(time);
    }

    pub(super) fn synchronize(&self, peers: &Peers, routes: &Routes) {
        let (collected_at, voters) = &mut *lock(&self.voters);
        if let Some((expected, _)) = self.expected.get().filter(|(_, have_votes)| !have_votes.load(Relaxed)) {
            *voters = [expected.clone()].into();
            *collected_at = Instant::now();
        } else if self.rule().skew().is_none() || collected_at.elapsed() >= VOTERS_LIFETIME {
            *voters = routes.all().iter().map(|group| group.membership.borrow().voters().collect()).collect();
            *collected_at = Instant::now();
        }
        let mut rule = self.rule_mut();
        let last_step = rule.stepped_to();
        let skipped = rule.skipped();
        rule.synchronize(&Sample::new(self.node, self.reading(), peers, voters));
        if rule.stepped_to() > last_step {
            self.steps.send_replace(());
        }
        let by = duration(rule.skipped() - skipped);
        let alarms = rule.alarms();
        drop(rule);
        if by >= Duration::from_millis(100) {
            tracing::warn!(node = %self.node, ?by, "cluster time has stepped forward, to the nodes' clocks or to a time in the log");
        }
        self.raise(alarms);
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
        let monotonic = || micros(self.monotonic.origin.elapsed());
        // The second one is rounded up.
        Reading { before: monotonic(), wall: micros(self.wall_clock()), after: monotonic() + 1 }
    }
}

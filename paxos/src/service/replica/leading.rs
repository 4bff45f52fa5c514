//! What the leader does for its service: it records when the group has become available, and runs the timer.
//!
//! Only the leader reads the timer. When that is due, it holds back new commands until the earlier ones are applied, reads
//! the timer again, and appends its command to exactly that state. Every replica executes the entry without a condition, so
//! it means the same to every release of the service.

use std::{
    convert::Infallible,
    format,
    pin::pin,
    string::{String, ToString as _},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::{
    effects::Effects,
    gate::Gate,
    outages,
    streak::{ALARM_DELAY, Run, Streak},
};
use crate::{
    alarm::AlarmKind,
    core::Append,
    error::{ProposeError, ReadError},
    node::Group,
    planted::{self, Bug},
    service::machine::{
        format::{Query, Timer, Uptime, stamp},
        timer_runs::Observation,
    },
    sessions::{Command, SessionId},
    support::unwind::lock,
    typed::IF_DUE,
    types::Slot,
};

/// Commands cause the timer to be read at most this often.
const READ_INTERVAL: Duration = Duration::from_millis(10);
/// Likewise until a timer has been set. Most services never set one.
const IDLE_READ_INTERVAL: Duration = Duration::from_millis(100);
/// While a timer is set, the clock is read at least this often.
const CLOCK_INTERVAL: Duration = Duration::from_millis(500);
/// A gap between two readings of the clock is an outage if it exceeds this plus two commits.
const MAX_STALL: Duration = Duration::from_secs(2);
/// How long commands may be held back at first. It doubles whenever that was not enough.
const MIN_HOLD: Duration = Duration::from_millis(250);
const MAX_WAIT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const FAILURE_DELAY: Duration = Duration::from_secs(1);
/// The previous leader may have handed over in order to be upgraded.
const HANDOVER_DELAY: Duration = Duration::from_secs(3);
/// Lets the operator remove the cause, since the same command is still due.
const SKIP_DELAY: Duration = Duration::from_mins(10);

/// Returns when the group has stopped.
pub(super) async fn run(gate: Gate) {
    tokio::select! {
        () = outages::note_lost_leaders(&gate) => {}
        () = outages::record_steps(&gate) => {}
        _ = gate.group.while_leader(|_| Term::new(gate.clone()).run()) => {}
        () = alarm_without_leader(&gate) => {}
    }
}

/// Only a leader runs the timer, so each replica that lacks one raises the alarm.
async fn alarm_without_leader(gate: &Gate) {
    let mut leader = gate.leader.clone();
    while leader.wait_for(Option::is_none).await.is_ok() {
        let mut term = Term::new(gate.clone());
        while timeout(FAILURE_DELAY, leader.wait_for(Option::is_some)).await.is_err() {
            if gate.is_active(1) && term.read(Slot::ZERO, FAILURE_DELAY).await.is_ok() {
                term.fail_if_due("this node knows no leader");
            }
        }
    }
}

/// Outlasts a slow command, whose reply would otherwise never be judged.
async fn await_applied(group: &Group, slot: Slot) -> Result<(), Obstacle> {
    loop {
        match group.query_urgently(slot, Query::Timer.encode(), MAX_WAIT).await {
            Err(ReadError::Expired | ReadError::ReadersBusy) => sleep(RETRY_DELAY).await,
            result => return Ok(result.map(drop)?),
        }
    }
}

/// Why the timer cannot run.
enum Obstacle {
    /// It matters only if the timer is due.
    Transient(String),
    Lasting(String),
}

impl Obstacle {
    fn unknown_time() -> Self {
        Self::Transient("the nodes have not agreed on the time".into())
    }
}

impl From<ReadError> for Obstacle {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Failed(why) => Self::Lasting(why.into()),
            error => Self::Transient(format!("it cannot be read: {error}")),
        }
    }
}

/// A period in which this node leads, or knows no leader.
struct Term {
    gate: Gate,
    began: Instant,
    read_interval: Duration,
    /// The time of the timer that was read last.
    due_ms: Option<u64>,
    /// The last reading of the clock, while a timer is set.
    clock_ms: Option<u64>,
    /// The uptime of the last command that was applied before that reading.
    uptime: Uptime,
    /// The beginning of an outage that has yet to be recorded.
    outage: Option<Uptime>,
    /// When this task's last command was applied, and how long that took.
    last_commit: Option<(Instant, Duration)>,
    hold: Duration,
    streak: Option<Streak>,
    /// Whether the timer has been due throughout this term, so that a streak may have begun in an earlier one.
    was_always_due: bool,
    effects: Effects,
    /// Set while the timer fails.
    alarm_at: Option<Instant>,
}

impl Term {
    fn new(gate: Gate) -> Self {
        Self {
            // Otherwise the first raise records the beginning.
            outage: gate.is_active(1).then(|| Uptime::AtLeast(gate.published.known_uptime_ms.load(Relaxed))),
            uptime: Uptime::UNKNOWN,
            effects: Effects::new(gate.uses_threads),
            gate,
            began: Instant::now(),
            read_interval: IDLE_READ_INTERVAL,
            due_ms: None,
            clock_ms: None,
            last_commit: None,
            hold: MIN_HOLD,
            streak: None,
            was_always_due: true,
            alarm_at: None,
        }
    }

    async fn run(mut self) -> Result<(), Infallible> {
        let _ = self.gate.active_version.wait_for(|version| *version > 0).await;
        loop {
            match self.step().await {
                Ok(()) => {}
                Err(Obstacle::Transient(why)) => {
                    self.fail_if_due(&why);
                    sleep(RETRY_DELAY).await;
                }
                Err(Obstacle::Lasting(why)) => {
                    self.fail(&why);
                    sleep(FAILURE_DELAY).await;
                }
            }
        }
    }

    async fn step(&mut self) -> Result<(), Obstacle> {
        let timer = self.read(Slot::ZERO, MAX_WAIT).await;
        if let Some(uptime) = self.outage {
            return self.record_availability(uptime).await;
        }
        let Some(timer) = timer? else {
            self.clock_ms = None;
            self.uptime = Uptime::UNKNOWN;
            self.end_streak();
            self.applied().await;
            return Ok(());
        };
        self.read_interval = READ_INTERVAL;
        // A stall may have followed the command that has set the timer.
        self.clock_ms.get_or_insert_with(|| self.gate.published.state().time_ms);
        if !self.wait_until(&timer).await? {
            return Ok(());
        }
        if let Err(obstacle) = self.check_version(&timer) {
            if self.began.elapsed() >= HANDOVER_DELAY {
                self.hand_over_to_older_voter().await;
            }
            return Err(obstacle);
        }
        if self.gate.published.has_skipped_timer.swap(false, Relaxed) {
            self.alarm(&format!("its command was skipped, so it is paused for {SKIP_DELAY:?}"));
            sleep(SKIP_DELAY).await;
            return Ok(());
        }
        // Disks that hang are noticed only by writing, and the record of that outage must precede the command.
        if self.last_commit.is_none_or(|(at, _)| at.elapsed() > MAX_STALL)
            && !planted::is(Bug::TimerTrustsIdleLog)
        {
            self.commit(self.no_op()).await?;
        }
        self.fire().await
    }

    async fn read(&mut self, at_least: Slot, limit: Duration) -> Result<Option<Timer>, Obstacle> {
        let timer =
            Timer::decode(self.gate.group.query_urgently(at_least, Query::Timer.encode(), limit).await?);
        self.due_ms = timer.as_ref().map(|timer| timer.at_ms);
        Ok(timer)
    }

    async fn applied(&self) {
        sleep(self.read_interval).await;
        self.gate.published.applied.notified().await;
    }

    /// Reads the group's time, and notices an outage since the last reading.
    fn clock(&mut self) -> Result<u64, Obstacle> {
        let now_ms = self.gate.time_ms().ok_or_else(Obstacle::unknown_time)?;
        let state = self.gate.published.state();
        let recorded_ms = state.stamp(0).since_ms;
        let gap =
            self.clock_ms.replace(now_ms).map_or(0, |before| now_ms.saturating_sub(before.max(recorded_ms)));
        if Duration::from_millis(gap) > MAX_STALL + 2 * self.latency() {
            self.outage.get_or_insert(self.uptime);
        }
        // Until then, the downtime lacks the outage before this term.
        if state.is_served_by(*self.gate.leader.borrow()) {
            self.uptime = Uptime::Exactly(state.uptime_at(state.time_ms));
        }
        Ok(now_ms.max(state.time_ms))
    }

    fn latency(&self) -> Duration {
        self.last_commit.map_or(Duration::ZERO, |(_, took)| took.min(MAX_WAIT))
    }

    /// Returns false if a command is applied or an outage is noticed before the timer is due.
    async fn wait_until(&mut self, timer: &Timer) -> Result<bool, Obstacle> {
        let is_postponed = self.streak.as_mut().is_some_and(|streak| streak.is_postponed(timer));
        loop {
            let left = Duration::from_millis(timer.at_ms.saturating_sub(self.clock()?));
            if self.outage.is_some() || left.is_zero() {
                return Ok(self.outage.is_none());
            }
            if !is_postponed {
                self.end_streak();
            }
            if timeout(left.min(CLOCK_INTERVAL), self.applied()).await.is_ok() {
                return Ok(false);
            }
        }
    }

    /// Repeats the raise, which has no other effect in any release.
    async fn record_availability(&mut self, uptime: Uptime) -> Result<(), Obstacle> {
        let (now_ms, record) = outages::record(&self.gate, uptime).ok_or_else(Obstacle::unknown_time)?;
        self.clock_ms = Some(now_ms);
        self.outage = None;
        self.streak.iter_mut().for_each(Streak::note_outage);
        self.commit(record).await.inspect_err(|_| self.outage = Some(uptime))
    }

    async fn commit(&mut self, command: Bytes) -> Result<(), Obstacle> {
        let group = self.gate.group.clone();
        let refused = |error: ProposeError| Obstacle::Transient(error.to_string());
        self.await_commit(async { group.propose_urgently(command).await.map(drop).map_err(refused) }).await
    }

    /// Has no timeout, because a retry would be no faster.
    async fn await_commit(
        &mut self,
        applied: impl Future<Output = Result<(), Obstacle>>,
    ) -> Result<(), Obstacle> {
        let began = Instant::now();
        let mut applied = pin!(applied);
        while timeout(FAILURE_DELAY, &mut applied).await.ok().transpose()?.is_none() {
            self.fail_if_due("the group is slow to commit; check the disks and the network");
        }
        self.clock()?;
        self.last_commit = Some((Instant::now(), began.elapsed()));
        Ok(())
    }

    fn check_version(&self, timer: &Timer) -> Result<(), Obstacle> {
        let needed = (self.gate.version_of)(&timer.command).map_err(Obstacle::Lasting)?;
        if self.gate.is_active(needed) {
            return Ok(());
        }
        Err(Obstacle::Lasting(format!(
            "its command needs version {needed} of the service, which is not active, and hides any later deadlines; finish \
             the upgrade, or let `timer` return that command only if `service::version()` permits it"
        )))
    }

    /// The timer of an older release returns the deadlines that this one hides.
    async fn hand_over_to_older_voter(&self) {
        let Gate { group, liveness, membership, own_version, .. } = &self.gate;
        let versions = self.gate.versions();
        let is_fit =
            |voter: &_| versions.is_older(*voter, *own_version) && !liveness.is_in_maintenance(*voter);
        let Some(to) = membership.borrow().voters().find(is_fit) else { return };
        tracing::warn!(group = %group.id(), %to, "the timer needs an inactive version, so a node of the older release must lead");
        let _ = group.transfer_leadership(to).await;
    }

    async fn fire(&mut self) -> Result<(), Obstacle> {
        let group = self.gate.group.clone();
        let missed = || Obstacle::Transient("other entries keep preceding its command".into());
        let hold = (self.hold + 2 * self.latency()).min(MAX_WAIT);
        self.hold = (2 * self.hold).min(MAX_WAIT);
        let held = if planted::is(Bug::TimerDoesNotHoldCommands) { Duration::ZERO } else { hold };
        let after = group.hold_commands(held).await.ok_or_else(missed)?;
        let read_at_ms = self.gate.time_ms();
        let due = self.due_command(after, hold).await;
        let Ok(Some((timer, command))) = due else {
            group.hold_commands(Duration::ZERO).await;
            return due.map(|_| self.hold = MIN_HOLD);
        };
        let substitute = if planted::is(Bug::TimerRunsTwice) { command.clone() } else { self.no_op() };
        let began = Instant::now();
        let wants_digests = self.effects.is_ready()
            && self.streak.as_ref().is_some_and(|streak| streak.wants_comparison(began));
        let expected = self.gate.published.timer_runs.expect(after.next(), wants_digests);
        if !group.append(Append { after, command, substitute }).await {
            return Err(missed());
        }
        self.hold = (self.hold / 4).max(MIN_HOLD);
        self.await_commit(await_applied(&group, after.next())).await?;
        let observation = lock(&expected.observation).take();
        // Otherwise the substitute has taken the slot, or the command was skipped.
        let Some(observation) = observation else { return Ok(()) };
        let follows_clock = read_at_ms.is_some_and(|read_at_ms| timer.at_ms >= read_at_ms);
        self.follow_up(timer, follows_clock, began, observation).await;
        Ok(())
    }

    /// Raises or ends the alarm after a run, and backs off if that was futile.
    async fn follow_up(
        &mut self,
        timer: Timer,
        follows_clock: bool,
        began: Instant,
        observation: Observation,
    ) {
        let refusal = observation.refusal();
        let has_effect = self.effects.compare(observation.digests).await;
        let streak = self.streak.get_or_insert_with(|| {
            let inherited = self.was_always_due.then(|| self.gate.published.timer_runs.series());
            Streak::new(began, inherited.unwrap_or_default())
        });
        let verdict = streak.judge(Run { timer, follows_clock, began, refusal, has_effect }, Instant::now());
        match verdict.alarm {
            Some(why) => self.alarm(&why),
            None => self.end_alarm(),
        }
        if !verdict.pause.is_zero() {
            sleep(verdict.pause).await;
        }
    }

    fn end_streak(&mut self) {
        self.streak = None;
        self.was_always_due = false;
        self.effects.forget();
        self.end_alarm();
    }

    /// The timer at `slot` with its log entry, if it can run now.
    async fn due_command(&mut self, slot: Slot, limit: Duration) -> Result<Option<(Timer, Bytes)>, Obstacle> {
        let timer = self.read(slot, limit).await?;
        let now_ms = self.clock()?;
        let Some(timer) = timer.filter(|timer| timer.at_ms <= now_ms && self.outage.is_none()) else {
            return Ok(None);
        };
        self.check_version(&timer)?;
        let prefix = if planted::is(Bug::ReplicasAskTheirTimer) { IF_DUE } else { &[] };
        let entry = stamp(
            now_ms,
            fastrand::u64(..),
            &Command::Bare([prefix, &timer.command].concat().into()).encode(),
        );
        let max = self.gate.max_command_bytes;
        if entry.len() > max {
            return Err(Obstacle::Lasting(ProposeError::TooLarge { bytes: entry.len(), max }.to_string()));
        }
        Ok(Some((timer, entry)))
    }

    /// No session has this id. The archive recognizes a session's command by its plausible time.
    fn no_op(&self) -> Bytes {
        Command::Close { session: SessionId(0), stamp_ms: self.clock_ms.unwrap_or_default() }.encode()
    }

    fn fail_if_due(&mut self, why: &str) {
        if self.due_ms.is_some_and(|due_ms| due_ms <= self.gate.approximate_time_ms()) {
            self.fail(why);
        }
    }

    fn fail(&mut self, why: &str) {
        let now = Instant::now();
        if now >= *self.alarm_at.get_or_insert(now + ALARM_DELAY) {
            self.alarm(why);
        }
    }

    fn alarm(&mut self, why: &str) {
        self.alarm_at.get_or_insert_with(Instant::now);
        self.gate.group.alarms().set(AlarmKind::TimerFails, Some(format!("has a timer that fails: {why}")));
    }

    fn end_alarm(&mut self) {
        if self.alarm_at.take().is_some() {
            self.gate.group.alarms().set(AlarmKind::TimerFails, None);
        }
    }
}

impl Drop for Term {
    fn drop(&mut self) {
        self.end_alarm();
    }
}

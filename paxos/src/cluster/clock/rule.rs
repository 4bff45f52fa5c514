//! Decides the cluster time of one node. Each heartbeat applies these rules:
//!
//! 1. If this machine's clocks have jumped, or it has lost its peers, its time is interrupted.
//! 2. The time is the median of the nodes' times. Interrupted nodes count only if all are, and then most were out.
//! 3. It steps to a later time in the log, or to a later date that has persisted. A service does not wait for that.

use alloc::vec::Vec;
use core::time::Duration;

use super::{
    agreement::{Vote, agree},
    anchor::Anchor,
    date::{Alarm, Leads, MAX_CORRECTION},
    evidence::{Interval, Micros, Reading, Received, SECOND, Sample, Surroundings, TOLERANCE, micros},
    jumps::JumpTracker,
};
use crate::{
    planted::{self, Bug},
    support::SmallMap,
    types::NodeId,
    wire::time::Report,
};

/// How long a node waits for a peer that runs, and the shortest pause that is an outage.
const TIMEOUT: Micros = 2 * SECOND;

#[derive(Clone, Debug)]
pub(crate) struct Clock {
    /// A longer time between two heartbeats is a pause of the process, or a jump of its monotonic clock.
    max_interval: Micros,
    /// `None` until the time is known.
    anchor: Option<Anchor>,
    /// Set until the peers have verified the time.
    interruption: Option<Interruption>,
    reports: SmallMap<NodeId, Received>,
    /// The latest time that a log is known to contain.
    logged: Micros,
    gap: Gap,
    leads: Leads,
    /// How far the local wall clock was ahead of the date, if the last sample had one.
    skew: Option<Micros>,
    /// When the monotonic clock has last lost track of the peers' clocks. Only later round trips count.
    jumped_at: Micros,
    /// When the peers have reported whether their wall clocks have jumped together with the local one.
    settles_at: Micros,
    /// Set once the node runs a service.
    jumps: Option<JumpTracker>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Interruption {
    is_outage: bool,
    /// Since when the node has had some evidence, and waits for the rest. Monotonic.
    waits_since: Option<Micros>,
}

/// The last interruption or step, in cluster time. Those that follow each other closely are merged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gap {
    pub(crate) began: Micros,
    pub(crate) ended: Micros,
    /// Where the last step of any node has ended. A node that has missed it has no vote on the time.
    pub(crate) stepped_to: Micros,
    /// Where this node's time has started or last jumped. Unlike the end of an outage, that has skipped some time.
    pub(crate) jumped_to: Micros,
    /// Whether the time has jumped in it, so that less may have passed.
    pub(crate) is_correction: bool,
}

impl Gap {
    fn extend(&mut self, from: Micros, to: Micros) {
        if from.min(to) >= self.ended + TIMEOUT {
            *self = Self { began: from, is_correction: false, ..*self };
        }
        self.began = self.began.min(to);
        self.ended = to;
    }
}

impl Clock {
    pub(crate) fn new(heartbeat_interval: Duration) -> Self {
        Self {
            max_interval: TOLERANCE.max(2 * micros(heartbeat_interval)),
            anchor: None,
            interruption: Some(Interruption::default()),
            reports: SmallMap::new(),
            logged: 0,
            gap: Gap::default(),
            leads: Leads::default(),
            skew: None,
            jumped_at: 0,
            settles_at: 0,
            jumps: None,
        }
    }

    /// See [`JumpTracker`].
    pub(crate) fn follow_date_at_once(&mut self) {
        if !planted::is(Bug::ServiceAwaitsPersistentDate) {
            self.jumps.get_or_insert_default();
        }
    }

    /// This node's estimate, which may be wrong during an interruption.
    pub(crate) fn now(&self, reading: Reading) -> Option<Micros> {
        let Anchor { time, date, .. } = self.anchor?.advanced_to(reading);
        Some(if planted::is(Bug::TimeFollowsWallClocks) { date } else { time })
    }

    /// Like [`now`](Self::now), but it stands still during an interruption.
    pub(crate) fn last_verified(&self, reading: Reading) -> Option<Micros> {
        let last = if self.interruption.is_some() { self.gap.ended } else { self.anchor?.time };
        self.now(reading).map(|now| if self.is_verified(reading) { now } else { last })
    }

    fn is_verified(&self, reading: Reading) -> bool {
        self.interruption.is_none() && !self.has_jumped(reading)
    }

    /// Whether [`synchronize`](Self::synchronize) has just run, so that it would hardly find anything new.
    pub(crate) fn is_fresh(&self, reading: Reading) -> bool {
        self.anchor.is_some_and(|it| it.elapsed(reading) < SECOND / 100) && !self.has_jumped(reading)
    }

    /// The time for a command. After a step it waits for the peers: a command that one of them stamps with the old time would
    /// get that of an earlier command, and its lease would end early.
    pub(crate) fn timestamp(&self, reading: Reading) -> Option<Micros> {
        let time = self.now(reading).filter(|_| self.is_verified(reading))?;
        let Gap { stepped_to, .. } = self.gap;
        let awaits_peer = time < stepped_to + TIMEOUT
            && self.reports.values().any(|it| it.stepped_to < stepped_to)
            && !planted::is(Bug::StepIsRecordedAtOnce);
        let awaits_step = self.jumps.is_some_and(|jumps| jumps.holds_commands(reading));
        (!awaits_peer && !awaits_step).then_some(time)
    }

    /// The most credible calendar time. Unlike cluster time, it also follows a date that has gone back and persisted.
    pub(crate) fn calendar(&self, reading: Reading) -> Option<Micros> {
        let Anchor { time, date, .. } = self.anchor?.advanced_to(reading);
        Some(if self.leads.has_just_agreed(reading.before) { time } else { time.min(date) })
    }

    /// How far cluster time is ahead of the date. `None` without the clocks of a majority.
    pub(crate) fn lead(&self) -> Option<Micros> {
        self.skew.and(self.anchor).map(|anchor| anchor.time - anchor.date)
    }

    /// How long [`lead`](Self::lead) may still be wrong, because the local wall clock has jumped.
    pub(crate) fn settles_in(&self, reading: Reading) -> Micros {
        let has_jumped = self.anchor.is_some_and(|anchor| anchor.wall_jump(reading) != 0);
        if has_jumped { TOLERANCE } else { (self.settles_at - reading.before).max(0) }
    }

    pub(crate) const fn skew(&self) -> Option<Micros> {
        self.skew
    }

    pub(crate) const fn gap(&self) -> Gap {
        self.gap
    }

    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        let is_large = |difference: &Micros| difference.abs() >= TOLERANCE;
        let of_time = self.lead().filter(is_large).map(|lead| self.leads.alarm(lead));
        self.skew.filter(is_large).map(Alarm::WrongClock).into_iter().chain(of_time).collect()
    }

    /// `reading` must follow the timestamp of the heartbeat that carries the report.
    pub(crate) fn report(&self, reading: Reading) -> Report {
        Report {
            time: self.now(reading).map(Micros::unsigned_abs),
            // Nodes without a majority must not vouch for each other.
            is_verified: self.is_verified(reading) && self.skew.is_some(),
            stepped_to: self.gap.stepped_to.unsigned_abs(),
            is_confirmed: self.leads.is_confirmed,
        }
    }

    /// Any report will do, even one that was overtaken, because its round trip bounds its age.
    pub(crate) fn receive(&mut self, from: NodeId, report: Received) {
        if report.asked_at >= self.jumped_at {
            self.leads.is_confirmed |= report.is_confirmed;
            self.reports.insert(from, report);
        }
    }

    /// Takes effect with the next sample.
    pub(crate) fn note_logged(&mut self, time: Micros) {
        self.logged = self.logged.max(time);
    }

    /// The length of a step to the date, or `None` if the date is unknown.
    pub(crate) fn pending_step(&self) -> Option<Micros> {
        let lag = -self.lead().filter(|_| self.interruption.is_none())?;
        Some(if lag < TOLERANCE { 0 } else { lag })
    }

    /// For an operator who vouches for the date. Returns the length of the step, or `None` if the date is unknown.
    pub(crate) fn step_to_date(&mut self) -> Option<Micros> {
        let lag = self.pending_step()?;
        let anchor = self.anchor.as_mut()?;
        if lag == 0 || planted::is(Bug::LongStepIsRefused) {
            return Some(0);
        }
        let from = core::mem::replace(&mut anchor.time, anchor.date);
        self.note_step(from, from + lag, from + lag);
        self.gap.jumped_to = from + lag;
        Some(lag)
    }

    pub(crate) fn synchronize(&mut self, reading: Reading, surroundings: &Surroundings<'_>) {
        if reading.was_interrupted() {
            return;
        }
        self.settles_at = reading.before + self.settles_in(reading);
        let mut own = self.advance(reading, surroundings.suspended);
        let sample = Sample::new(reading, surroundings, self.jumped_at);
        self.reports.retain(|peer, _| sample.peers.contains_key(peer));
        if sample.is_isolated && !self.reports.values().any(|it| it.is_verified) {
            self.interrupt(own, true);
        }
        let was_verified = self.interruption.is_none();
        let expected = own.map(|own| own.time);
        if let Some(own) = own.as_mut().filter(|own| !was_verified && self.logged - own.time >= TOLERANCE) {
            own.time = self.logged;
        }
        let last_step = self.gap.stepped_to;
        let vote = agree(self.votes(own, reading), sample.medians);
        let agreed = self.accept(vote, &sample).map(|vote| self.adopt(vote, own, reading));
        let Some(time) = agreed.or(own.map(|own| own.time)) else { return };
        // Either of two medians may be the wrong one.
        let dates = sample.medians.into_iter().flatten().map(|median| median.choose(reading.wall, time));
        let date = dates.min_by_key(|date| date.abs_diff(time));
        self.skew = date.map(|date| reading.wall - date);
        let last_known = own.filter(|_| self.gap.stepped_to == last_step).map_or(time, |own| own.date);
        let mut anchor = Anchor { reading, time, date: date.unwrap_or(last_known) };
        if agreed.is_some() {
            date.into_iter().for_each(|date| self.leads.note(time - date, reading.before));
            self.jumps.iter_mut().for_each(|jumps| jumps.note(anchor, &sample));
            if let Some(later) = self.due_step(anchor, &sample) {
                self.note_step(time, later, later);
                anchor.time = later;
                anchor.date = date.unwrap_or(later);
            }
        }
        // The time of a peer that has stepped by the tolerance is known only roughly.
        if expected.is_none_or(|expected| anchor.time - expected >= TOLERANCE / 2) {
            self.gap.jumped_to = anchor.time;
        }
        self.anchor = Some(anchor);
    }

    /// Whether the machine may have been paused or suspended since the last heartbeat.
    fn has_jumped(&self, reading: Reading) -> bool {
        self.anchor.is_some_and(|it| it.elapsed(reading) > self.max_interval || it.wall_jump(reading) > 0)
            && !planted::is(Bug::JumpedClockIsTrusted)
    }

    fn advance(&mut self, reading: Reading, suspended: Micros) -> Option<Anchor> {
        let last = self.anchor?;
        let mut own = last.advanced_to(reading);
        if self.has_jumped(reading) {
            let slept = suspended.min(last.wall_jump(reading)).max(0);
            own.time += slept;
            own.date += slept;
            self.jumped_at = reading.after;
            self.reports.clear();
            if let Some(jumps) = self.jumps.as_mut().filter(|_| last.wall_jump(reading) - slept >= TOLERANCE)
            {
                jumps.note_jump(reading);
            }
            self.interrupt(Some(last), last.elapsed(reading) + slept >= TIMEOUT);
        }
        Some(own)
    }

    fn interrupt(&mut self, last_verified: Option<Anchor>, is_outage: bool) {
        let Some(Anchor { time, .. }) = last_verified else { return };
        if self.interruption.is_none() {
            self.gap.extend(time, time);
        }
        let was_outage = self.interruption.is_some_and(|it| it.is_outage);
        self.interruption = Some(Interruption { is_outage: is_outage || was_outage, waits_since: None });
    }

    fn votes(&self, own: Option<Anchor>, reading: Reading) -> impl Iterator<Item = Vote> + Clone {
        let own = own.map(|own| Vote {
            time: Interval::at(own.time),
            stepped_to: self.gap.stepped_to,
            is_verified: self.interruption.is_none(),
        });
        let reports = self.reports.values().filter(|_| !planted::is(Bug::TimeIsNotShared));
        let of_peer = move |it: &Received| {
            Some(Vote { time: it.time_at(reading)?, stepped_to: it.stepped_to, is_verified: it.is_verified })
        };
        reports.filter_map(of_peer).chain(own)
    }

    /// An interruption ends with a precise time, from a verified peer or from all peers. After a timeout, any will do.
    fn accept(&mut self, vote: Option<Vote>, sample: &Sample) -> Option<Vote> {
        let Some(Interruption { waits_since, .. }) = &mut self.interruption else { return vote };
        let now = sample.reading.before;
        *waits_since = vote.and(waits_since.or(Some(now)));
        let has_reported =
            |(peer, clock): (_, &Option<_>)| clock.is_some() && self.reports.contains_key(peer);
        vote.filter(|Vote { time, is_verified, .. }| {
            let is_complete = *is_verified || sample.peers.iter().all(has_reported);
            (is_complete && time.latest - time.earliest < TOLERANCE)
                || waits_since.is_some_and(|since| now - since >= TIMEOUT)
        })
    }

    /// Returns the verified time.
    fn adopt(&mut self, vote: Vote, own: Option<Anchor>, reading: Reading) -> Micros {
        let before = own.map_or(0, |own| own.time);
        let time = vote.time.choose(reading.wall, before);
        match self.interruption.take() {
            None if vote.stepped_to == self.gap.stepped_to => return vote.time.nearest_to(before),
            None => self.note_step(before, time.max(before), vote.stepped_to),
            Some(_) if own.is_none() => self.note_step(time, time, vote.stepped_to),
            Some(Interruption { is_outage, .. }) => {
                let were_most_out = is_outage && !vote.is_verified && !planted::is(Bug::PauseIsNoOutage);
                self.gap.ended = time;
                self.note_step(before, time, if were_most_out { time } else { vote.stepped_to });
            }
        }
        self.gap.ended
    }

    fn due_step(&self, Anchor { time, date, reading }: Anchor, sample: &Sample) -> Option<Micros> {
        if self.logged - time >= TOLERANCE {
            // The time may have started at the earlier of two dates, which the log now refutes.
            let later = sample.medians.map(|[_, upper]| upper.choose(reading.wall, 0));
            let is_plausible = |date: &Micros| {
                !self.leads.is_confirmed && (0..=MAX_CORRECTION).contains(&(date - self.logged))
            };
            return later.filter(is_plausible).or(Some(self.logged));
        }
        let has_persisted = sample.has_majority && self.leads.is_step_due(reading.before);
        (has_persisted || self.jumps.is_some_and(|jumps| jumps.is_step_due(reading))).then_some(date)
    }

    fn note_step(&mut self, from: Micros, to: Micros, stepped_to: Micros) {
        self.gap.extend(from, to);
        self.gap.stepped_to = stepped_to;
        if to - from >= TOLERANCE {
            self.gap.is_correction = true;
            self.leads.forget();
            self.jumps.iter_mut().for_each(JumpTracker::note_step);
        }
    }
}

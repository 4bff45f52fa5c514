//! Decides the cluster time of one node.

use alloc::{collections::BTreeMap, vec::Vec};
use core::{fmt, time::Duration};

use super::evidence::{Interval, Micros, Reading, SECOND, Sample, duration, micros};
use crate::{
    planted::{self, Bug},
    types::NodeId,
    wire::time::Report,
};

/// Clocks that differ by less agree.
pub(crate) const TOLERANCE: Micros = SECOND / 2;
/// Steering makes a duration longer by at most 1%.
const SLOWDOWN: Micros = 101;
/// It makes one shorter by at most 0.1%, which is twice the drift that NTP corrects.
const SPEEDUP: Micros = 1_000;
const MIN_STEP: Micros = 2 * SECOND;
/// How long a jump of the date must persist before it is believed.
pub(super) const GRACE_PERIOD: Micros = 60 * SECOND;
/// Covers every mistaken time zone. A step cannot be undone, so a confirmed time takes no larger one.
pub(super) const MAX_CORRECTION: Micros = 15 * 3_600 * SECOND;
/// A time is confirmed once it has agreed with the date for longer than NTP takes to correct a machine that has booted.
pub(super) const CONFIRMATION: Micros = 600 * SECOND;
/// How long a node that could start the time waits for peers that may have one. Releases before 0.2.5 never report.
const START_TIMEOUT: Micros = SECOND;
/// How long it takes to learn whether the peers' clocks have jumped together with the local one.
const SETTLING: Micros = SECOND / 2;
const REPORT_LIFETIME: Micros = 60 * SECOND;

#[derive(Clone, Debug, Default)]
pub(crate) struct Clock {
    /// `None` until the time is known.
    anchor: Option<Anchor>,
    reports: BTreeMap<NodeId, Received>,
    /// The latest time that a log is known to contain.
    logged: Micros,
    /// Where the last step of any node has ended. A node that has missed it has no vote on the time.
    stepped_to: Micros,
    /// Whether a running peer had yet to report that step at the last sample.
    has_peer_before_step: bool,
    /// The sum of this node's steps.
    skipped: Micros,
    is_confirmed: bool,
    /// How far the local wall clock was ahead of the date, if the last sample had one.
    skew: Option<Micros>,
    // The remaining times are monotonic.
    could_start_at: Option<Micros>,
    agrees_since: Option<Micros>,
    settles_at: Micros,
    last_agreed_at: Option<Micros>,
    /// Since when most wall clocks have been ahead, and by how much.
    lag: Option<(Micros, Micros)>,
}

/// The cluster time and the date at a reading.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    reading: Reading,
    time: Micros,
    date: Micros,
}

impl Anchor {
    fn advanced_to(self, reading: Reading) -> Self {
        let least = (reading.before - self.reading.after).max(0);
        let most = (reading.after - self.reading.before).max(0);
        let date =
            Interval { earliest: self.date + least, latest: self.date + most }.nearest_to(reading.wall);
        let possible = Interval {
            earliest: self.time + least - least / SLOWDOWN,
            latest: self.time + most + most / SPEEDUP,
        };
        // Steering would take months.
        let is_out_of_reach = (self.time - self.date).abs() > MAX_CORRECTION;
        let target = if is_out_of_reach { self.time + reading.before - self.reading.before } else { date };
        Self { reading, time: possible.nearest_to(target), date }
    }
}

#[derive(Clone, Copy, Debug)]
struct Received {
    time: Option<Micros>,
    stepped_to: Micros,
    is_confirmed: bool,
    at: Micros,
    round_trip: Micros,
}

impl Received {
    fn time_at(&self, reading: Reading) -> Option<Interval> {
        let sent = self.time?;
        let least = (reading.before - self.at - 1).max(0);
        let most = reading.after - self.at + self.round_trip + 2;
        Some(Interval {
            earliest: sent + least - least / SLOWDOWN - least / SPEEDUP,
            latest: sent + most + 2 * most / SPEEDUP,
        })
    }
}

/// Each has the difference, which is negative for a clock that is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Alarm {
    /// Of the local wall clock from the date.
    WrongClock(Micros),
    /// Of cluster time from the date.
    Converging(Micros),
    /// Likewise, if only an operator can end it.
    Stuck(Micros),
}

impl Clock {
    pub(crate) fn now(&self, reading: Reading) -> Option<Micros> {
        let Anchor { time, date, .. } = self.anchor?.advanced_to(reading);
        Some(if planted::is(Bug::TimeFollowsWallClocks) { date } else { time })
    }

    /// The most credible calendar time. Unlike cluster time, it also follows a date that has gone back and persisted.
    pub(crate) fn calendar(&self, reading: Reading) -> Option<Micros> {
        let Anchor { time, date, .. } = self.anchor?.advanced_to(reading);
        let has_just_agreed = self.last_agreed_at.is_some_and(|at| reading.before - at < GRACE_PERIOD);
        Some(if has_just_agreed { time } else { time.min(date) })
    }

    /// How far cluster time is ahead of the date. `None` without the clocks of a majority.
    pub(crate) fn lead(&self) -> Option<Micros> {
        self.skew.and(self.anchor).map(|anchor| anchor.time - anchor.date)
    }

    /// How long [`lead`](Self::lead) may still be too small, because the local wall clock has jumped back.
    pub(crate) fn settles_in(&self, reading: Reading) -> Micros {
        let has_jumped = self.anchor.is_some_and(|Anchor { reading: last, .. }| {
            last.wall + reading.before - last.after - reading.wall >= TOLERANCE
        });
        if has_jumped { SETTLING } else { (self.settles_at - reading.before).max(0) }
    }

    pub(crate) const fn skew(&self) -> Option<Micros> {
        self.skew
    }

    pub(crate) const fn stepped_to(&self) -> Micros {
        self.stepped_to
    }

    pub(crate) const fn has_peer_before_step(&self) -> bool {
        self.has_peer_before_step
    }

    pub(crate) const fn skipped(&self) -> Micros {
        self.skipped
    }

    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        let is_large = |difference: &Micros| difference.abs() >= TOLERANCE;
        let of_time = |lead: Micros| {
            if lead > MAX_CORRECTION || !self.may_step(-lead) {
                Alarm::Stuck(lead)
            } else {
                Alarm::Converging(lead)
            }
        };
        self.skew
            .filter(is_large)
            .map(Alarm::WrongClock)
            .into_iter()
            .chain(self.lead().filter(is_large).map(of_time))
            .collect()
    }

    /// `reading` must follow the timestamp of the heartbeat that carries the report.
    pub(crate) fn report(&self, reading: Reading) -> Report {
        Report {
            time: self.now(reading).map(Micros::unsigned_abs),
            stepped_to: self.stepped_to.unsigned_abs(),
            is_confirmed: self.is_confirmed,
        }
    }

    /// Any report will do, even one that was overtaken, because `round_trip` bounds its age.
    pub(crate) fn receive(&mut self, from: NodeId, report: Report, round_trip: Duration, at: Micros) {
        let Report { time, stepped_to, is_confirmed } = report;
        let bounded = |time| micros(Duration::from_micros(time));
        self.reports.insert(
            from,
            Received {
                time: time.map(bounded),
                stepped_to: bounded(stepped_to),
                is_confirmed,
                at,
                round_trip: micros(round_trip),
            },
        );
    }

    /// Takes effect with the next sample.
    pub(crate) fn note_logged(&mut self, time: Micros) {
        self.logged = self.logged.max(time);
    }

    pub(crate) fn synchronize(&mut self, sample: &Sample) {
        let reading = sample.reading;
        if reading.was_interrupted() {
            return;
        }
        self.settles_at = reading.before + self.settles_in(reading);
        self.reports.retain(|_, received| reading.before - received.at < REPORT_LIFETIME);
        let own = self.anchor.map(|anchor| anchor.advanced_to(reading));
        let last_step = self.stepped_to;
        let Some(mut time) = self.agree_with_peers(own.map(|own| own.time), sample) else { return };
        if let Some(later) = self.due_step(time, sample) {
            time = later;
            self.stepped_to = self.stepped_to.max(later);
        }
        if self.stepped_to > last_step {
            self.skipped += own.map_or(0, |own| (time - own.time).max(0));
            self.last_agreed_at = None;
        }
        let mut reports = sample.peers.keys().filter_map(|peer| self.reports.get(peer));
        self.has_peer_before_step = reports.any(|received| received.stepped_to < self.stepped_to);
        // Either of two medians may be the wrong one.
        let date = sample
            .medians
            .into_iter()
            .flatten()
            .map(|median| median.choose(reading.wall, time))
            .min_by_key(|date| date.abs_diff(time));
        self.skew = date.map(|date| reading.wall - date);
        let last_known = own.filter(|_| self.stepped_to == last_step).map_or(time, |own| own.date);
        self.anchor = Some(Anchor { reading, time, date: date.unwrap_or(last_known) });
        self.track_agreement(reading.before);
    }

    /// Keeps `own` at the median of the nodes' times. Of two medians it takes the later, because a monotonic clock stops while
    /// its machine is suspended.
    fn agree_with_peers(&mut self, own: Option<Micros>, sample: &Sample) -> Option<Micros> {
        let reading = sample.reading;
        let reports = sample
            .peers
            .keys()
            .filter_map(|peer| self.reports.get(peer))
            .filter(|_| !planted::is(Bug::TimeIsNotShared));
        let stepped_to = reports.clone().map(|it| it.stepped_to).fold(self.stepped_to, Micros::max);
        self.is_confirmed |= reports.clone().any(|it| it.is_confirmed);
        let current = own.filter(|_| self.stepped_to == stepped_to);
        let times = reports.filter(|it| it.stepped_to == stepped_to).filter_map(|it| it.time_at(reading));
        let median = Interval::medians(times.chain(current.map(Interval::at))).map(|[_, upper]| upper);
        let time = match (own, median) {
            (Some(own), Some(median)) if current.is_some() => median.nearest_to(own),
            (Some(own), median) => median?.choose(reading.wall, own).max(own),
            (None, median) => self.start(median, sample)?,
        };
        self.stepped_to = stepped_to;
        Some(time)
    }

    /// Adopts the peers' time, or starts at the date. Of two dates it takes the earlier, since only that error can be corrected.
    fn start(&mut self, of_peers: Option<Interval>, sample: &Sample) -> Option<Micros> {
        let Some(source) = of_peers.or(sample.medians.map(|[lower, _]| lower)) else {
            self.could_start_at = None;
            return None;
        };
        let now = sample.reading.before;
        let have_all_reported =
            sample.peers.iter().all(|(peer, clock)| clock.is_some() && self.reports.contains_key(peer));
        let is_certain =
            source.latest - source.earliest < TOLERANCE && (of_peers.is_some() || have_all_reported);
        (is_certain || now - *self.could_start_at.get_or_insert(now) >= START_TIMEOUT)
            .then(|| source.choose(sample.reading.wall, 0))
    }

    fn due_step(&mut self, time: Micros, sample: &Sample) -> Option<Micros> {
        let before = self.lag.take();
        if self.logged - time >= TOLERANCE {
            // The time may have started at the earlier of two dates, which the log now refutes.
            let later = sample.medians.map(|[_, upper]| upper.choose(sample.reading.wall, 0));
            let is_plausible =
                |date: &Micros| !self.is_confirmed && (0..=MAX_CORRECTION).contains(&(date - self.logged));
            return later.filter(is_plausible).or(Some(self.logged));
        }
        let [lower, _] = sample.medians.filter(|_| sample.has_majority)?;
        let lag = Some(lower.earliest - time).filter(|lag| *lag >= MIN_STEP && self.may_step(*lag))?;
        let now = sample.reading.before;
        self.lag = before.filter(|(_, first)| (lag - first).abs() < MIN_STEP).or(Some((now, lag)));
        self.lag
            .take_if(|(since, _)| now - *since >= GRACE_PERIOD)
            .map(|_| lower.choose(sample.reading.wall, time))
    }

    const fn may_step(&self, by: Micros) -> bool {
        by <= MAX_CORRECTION || !self.is_confirmed
    }

    fn track_agreement(&mut self, now: Micros) {
        if self.lead().is_none_or(|lead| lead.abs() >= TOLERANCE) {
            self.agrees_since = None;
            return;
        }
        self.last_agreed_at = Some(now);
        self.is_confirmed |= now - *self.agrees_since.get_or_insert(now) >= CONFIRMATION;
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::WrongClock(ahead) | Self::Converging(ahead) | Self::Stuck(ahead)) = *self;
        let seconds = duration(ahead.abs()).as_secs_f64();
        let direction = if ahead > 0 { "ahead of" } else { "behind" };
        let advice = match self {
            Self::WrongClock(_) => {
                return write!(
                    f,
                    "this machine's clock is {seconds:.1} s {direction} the majority's: synchronize it"
                );
            }
            Self::Converging(1..) => "cluster time runs 1% slower until they have caught up",
            Self::Converging(lead) if -lead < MIN_STEP => "cluster time catches up by itself",
            Self::Converging(_) => "cluster time steps to them after a minute, which shortens TTLs",
            Self::Stuck(1..) => "restore a new backup into empty directories with --restore-reset-time",
            Self::Stuck(_) => "stop all nodes, and then start them, which shortens TTLs",
        };
        write!(
            f,
            "cluster time is {seconds:.1} s {direction} the clocks of most nodes: check them. If they are right, {advice}"
        )
    }
}

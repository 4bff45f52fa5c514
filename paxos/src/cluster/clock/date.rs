//! Decides when a date that differs from cluster time is believed, and what the operator is told.

use core::fmt;

use super::evidence::{Micros, SECOND, TOLERANCE, duration};

/// How long a jump of the date must persist before it is believed.
pub(super) const GRACE_PERIOD: Micros = 60 * SECOND;
/// Covers every mistaken time zone. A step cannot be undone, so a confirmed time takes no larger one by itself.
pub(super) const MAX_CORRECTION: Micros = 15 * 3_600 * SECOND;
/// A time is confirmed once it has agreed with the date for longer than NTP takes to correct a machine that has booted.
pub(super) const CONFIRMATION: Micros = 600 * SECOND;

/// The history of the lead, which is cluster time minus the date. Its instants are monotonic.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Leads {
    /// Since when the lead has been about the same, and what it was then. Zero stands for any within the tolerance.
    steady: Option<(Micros, Micros)>,
    last_agreed_at: Option<Micros>,
    pub(super) is_confirmed: bool,
}

impl Leads {
    pub(super) fn note(&mut self, lead: Micros, now: Micros) {
        let lead = if lead.abs() < TOLERANCE { 0 } else { lead };
        let (since, _) = *self
            .steady
            .insert(self.steady.filter(|it| (it.1 - lead).abs() < TOLERANCE).unwrap_or((now, lead)));
        if lead == 0 {
            self.last_agreed_at = Some(now);
            self.is_confirmed |= now - since >= CONFIRMATION;
        }
    }

    /// After a step, which may have been to a time that is ahead of the date.
    pub(super) const fn forget(&mut self) {
        self.steady = None;
        self.last_agreed_at = None;
    }

    pub(super) fn is_step_due(&self, now: Micros) -> bool {
        self.steady
            .is_some_and(|(since, lead)| lead < 0 && now - since >= GRACE_PERIOD && self.may_step(-lead))
    }

    pub(super) fn has_just_agreed(&self, now: Micros) -> bool {
        self.last_agreed_at.is_some_and(|at| now - at < GRACE_PERIOD)
    }

    pub(super) const fn alarm(&self, lead: Micros) -> Alarm {
        if lead > MAX_CORRECTION || !self.may_step(-lead) {
            Alarm::Stuck(lead)
        } else {
            Alarm::Converging(lead)
        }
    }

    const fn may_step(&self, by: Micros) -> bool {
        by <= MAX_CORRECTION || !self.is_confirmed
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
            Self::Converging(_) => "cluster time steps to them after a minute",
            Self::Stuck(1..) => "restore a new backup into empty directories with --restore-reset-time",
            Self::Stuck(_) => "run the subcommand 'member step-time'",
        };
        write!(
            f,
            "cluster time is {seconds:.1} s {direction} the clocks of most nodes: check them. If they are right, {advice}"
        )
    }
}

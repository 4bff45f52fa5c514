//! Decides when a node that runs a service follows a jump of the date without waiting for it to persist.
//!
//! A service stores `now() + duration` where the library cannot move it, so any later step would shorten that duration. No
//! command may therefore be stamped between a jump of the date and the step. A jump beyond [`MAX_CORRECTION`] is the
//! exception: cluster time would not recover from a wrong one.

use super::{
    anchor::Anchor,
    date::MAX_CORRECTION,
    evidence::{Micros, Reading, Sample, TOLERANCE},
};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct JumpTracker {
    /// Whether the last sample has proved that most clocks are ahead.
    is_behind: bool,
    /// When the peers have reported whether their wall clocks have jumped together with the local one. Monotonic.
    settles_at: Micros,
}

impl JumpTracker {
    /// The date prefers the local clock if a peer's delay leaves that possible, so it is no proof by itself.
    pub(super) fn note(&mut self, Anchor { time, date, .. }: Anchor, sample: &Sample) {
        let is_proved = |earliest| earliest - time >= TOLERANCE / 2 && date - earliest < TOLERANCE;
        self.is_behind = sample.has_majority
            && (TOLERANCE..=MAX_CORRECTION).contains(&(date - time))
            && sample.medians.is_some_and(|[lower, _]| is_proved(lower.earliest));
    }

    /// The local wall clock has jumped forward.
    pub(super) const fn note_jump(&mut self, reading: Reading) {
        self.settles_at = reading.before + TOLERANCE;
    }

    pub(super) const fn note_step(&mut self) {
        self.is_behind = false;
    }

    pub(super) const fn holds_commands(self, reading: Reading) -> bool {
        self.is_behind || reading.before < self.settles_at
    }

    pub(super) const fn is_step_due(self, reading: Reading) -> bool {
        self.is_behind && reading.before >= self.settles_at
    }
}

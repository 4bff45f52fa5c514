//! The clocks of a simulated machine.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// A monotonic clock, and a wall clock that is that plus an offset, as on Linux. Each method takes the true time.
#[derive(Debug, Default)]
pub struct MachineClocks(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The true time of the readings below.
    at: Duration,
    monotonic: Duration,
    wall: Duration,
    /// In parts per thousand.
    rate_error: i32,
}

impl MachineClocks {
    /// Reads the monotonic clock.
    pub fn monotonic(&self, now: Duration) -> Duration {
        self.at(now).monotonic
    }

    /// Reads the wall clock, which has the origin of the true time.
    pub fn wall(&self, now: Duration) -> Duration {
        self.at(now).wall
    }

    /// Makes both clocks run faster by a twelfth, as chrony may by default.
    pub fn slew(&self, now: Duration) {
        self.at(now).rate_error = 83;
    }

    /// Stops both clocks.
    pub fn stop(&self, now: Duration) {
        self.at(now).rate_error = -1_000;
    }

    /// Moves both clocks forward.
    pub fn jump(&self, now: Duration, by: Duration) {
        let mut state = self.at(now);
        state.monotonic += by;
        state.wall += by;
    }

    /// Gives both clocks the right rate, and sets the wall clock to `date`.
    pub fn correct(&self, now: Duration, date: Duration) {
        let mut state = self.at(now);
        state.rate_error = 0;
        state.wall = date;
    }

    fn at(&self, now: Duration) -> MutexGuard<'_, State> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let passed = now.saturating_sub(state.at);
        let counted = passed * (1_000 + state.rate_error).unsigned_abs() / 1_000;
        state.at += passed;
        state.monotonic += counted;
        state.wall += counted;
        state
    }
}

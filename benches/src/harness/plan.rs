//! How long a comparison runs.

use std::{env, time::Duration};

/// The effort that criterion's arguments ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    Full,
    /// `--quick`.
    Quick,
    /// `cargo test`, or `--test`: executes every step once, on tiny logs, and reports nothing.
    Test,
}

impl Plan {
    pub(super) fn from_args() -> Self {
        let has = |flag: &str| env::args().any(|argument| argument == flag);
        if !has("--bench") || has("--test") {
            Self::Test
        } else if has("--quick") {
            Self::Quick
        } else {
            Self::Full
        }
    }

    /// The number of rounds, and the time that each subject gets in a round.
    pub(super) const fn rounds(self) -> (u32, Duration) {
        match self {
            Self::Full => (5, Duration::from_millis(300)),
            Self::Quick => (2, Duration::from_millis(100)),
            Self::Test => (1, Duration::ZERO),
        }
    }

    /// Reduces a log length that is meant for a full run. The result is at least 1.
    pub(crate) fn scale(self, length: u64) -> u64 {
        let divisor = match self {
            Self::Full => 1,
            Self::Quick => 4,
            Self::Test => 100,
        };
        (length / divisor).max(1)
    }
}

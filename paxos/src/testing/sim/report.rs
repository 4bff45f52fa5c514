//! The result of a run.

use core::fmt;

use super::{coverage::Coverage, oracle::Violation};

/// A failed run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The violated invariant. A panic is reported as the oracle `panic`.
    pub violation: Violation,
    /// The virtual time in microseconds; `None` after a panic outside the state machine.
    pub at: Option<u64>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { oracle, detail } = &self.violation;
        write!(f, "seed {} failed", self.seed)?;
        if let Some(at) = self.at {
            write!(f, " after {}.{:06} s", at / 1_000_000, at % 1_000_000)?;
        }
        write!(f, ": {oracle}: {detail}")
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// A fingerprint of all events. The same seed and options give the same fingerprint.
    pub hash: u64,
    /// How the run failed, if it did.
    pub failure: Option<Failure>,
    /// The number of initial members.
    pub nodes: usize,
    /// The number of groups.
    pub groups: usize,
    /// The rare events that the run reached.
    pub coverage: Coverage,
    /// The number of messages sent.
    pub messages: u64,
    /// The number of slots chosen.
    pub chosen: u64,
    /// The number of commands that had been applied when the last request was answered.
    pub answered: u64,
    /// The duration of the run, in microseconds of virtual time.
    pub virtual_micros: u64,
}

//! What a script may use. Every machine counts alike, so every replica stops at the same place.

use super::value::Value;

/// What one run of a script may use.
///
/// What a step is belongs to the replicated state's definition: replicas that count differently would stop at
/// different places.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Steps: instructions, and whatever takes a few nanoseconds inside of one, such as 32 bytes to copy.
    pub steps: u64,
    /// Bytes of strings, tables and functions. Nothing is freed before the run ends. At most 1 GiB.
    pub bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { steps: 2_000_000, bytes: 64 << 20 }
    }
}

/// A script used up its budget. Its writes must be taken back: where it stopped has no meaning to its author.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exhausted {
    /// Too many steps.
    #[error("ERR the script took too many steps; nothing was changed")]
    Steps,
    /// Too many bytes.
    #[error("ERR the script used too much memory; nothing was changed")]
    Bytes,
}

/// Why a script or a part of it does not go on.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// An error, which `pcall` catches.
    Error(Value),
    /// Nothing catches this.
    Exhausted(Exhausted),
    /// A coroutine hands over that many values on its stack.
    Yield(usize),
}

/// How many bytes are copied or compared in a step.
const BYTES_A_STEP: usize = 32;

/// What is left to a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    steps: u64,
    bytes: u64,
}

impl Budget {
    pub(super) fn new(limits: Limits) -> Self {
        Self { steps: limits.steps, bytes: limits.bytes.min(1 << 30) }
    }

    /// For building what all runs share.
    pub(super) const UNLIMITED: Self = Self { steps: u64::MAX, bytes: u64::MAX };

    pub(super) const fn steps_left(&self) -> u64 {
        self.steps
    }

    pub(super) const fn steps(&mut self, steps: usize) -> Result<(), Fault> {
        if let Some(left) = self.steps.checked_sub(steps as u64) {
            self.steps = left;
            Ok(())
        } else {
            self.steps = 0;
            Err(Fault::Exhausted(Exhausted::Steps))
        }
    }

    /// Pays for reading, comparing or copying bytes that are there already.
    pub(super) const fn passes(&mut self, bytes: usize) -> Result<(), Fault> {
        self.steps(bytes / BYTES_A_STEP)
    }

    /// Pays for bytes that are kept until the run ends.
    pub(super) const fn bytes(&mut self, bytes: usize) -> Result<(), Fault> {
        match self.bytes.checked_sub(bytes as u64) {
            Some(left) => {
                self.bytes = left;
                self.passes(bytes)
            }
            None => Err(Fault::Exhausted(Exhausted::Bytes)),
        }
    }
}

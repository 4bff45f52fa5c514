//! Resource limits for scripts. Accounting is deterministic, so every replica stops at the same instruction.

use super::{host::Host, memory::Meter, value::Value};

/// Resource limits for one run of a script.
///
/// The cost model is part of the replicated state machine's definition: replicas that counted steps
/// differently would abort a script at different points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of steps. A step is one instruction, or a few nanoseconds of work within an
    /// instruction, such as copying 32 bytes.
    pub steps: u64,
    /// Maximum bytes allocated for strings, tables and functions in the whole run, including garbage. Capped
    /// at 2 GiB unless the host sets a [limit on live memory](Host::memory_limit).
    pub bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { steps: 2_000_000, bytes: 64 << 20 }
    }
}

/// A script exceeded its budget. Its writes must be rolled back, because it was aborted at an arbitrary
/// point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exhausted {
    /// The step limit was exceeded.
    #[error("ERR the script took too many steps; nothing was changed")]
    Steps,
    /// The memory limit was exceeded.
    #[error("ERR the script used too much memory; nothing was changed")]
    Bytes,
}

/// The reason that execution unwinds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// A Lua error, which `pcall` can catch.
    Error(Value),
    /// The budget ran out. Scripts cannot catch this.
    Exhausted(Exhausted),
    /// A coroutine yields this many values from the top of its stack.
    Yield(usize),
}

/// Copying or comparing this many bytes costs one step.
pub(super) const BYTES_PER_STEP: usize = 32;

/// The cap on a run's memory. Strings have 32-bit offsets, so it stays well below 4 GiB to leave a margin for
/// garbage and for the few bytes that are not charged.
pub(super) const MAX_BYTES: u64 = 2 << 30;

/// The remaining budget of a run.
#[derive(Debug)]
pub(super) struct Budget {
    steps: u64,
    bytes: u64,
    pub(super) memory: Meter,
}

impl Budget {
    pub(super) fn new(limits: Limits, host: &dyn Host) -> Self {
        let live = host.memory_limit();
        Self {
            steps: limits.steps,
            bytes: if live.is_some() { limits.bytes } else { limits.bytes.min(MAX_BYTES) },
            memory: Meter::new(live, host.memory_gate(), host.collects_eagerly()),
        }
    }

    /// For building a baseline, during which no garbage is collected.
    pub(super) const fn for_baseline(limits: Limits) -> Self {
        Self { steps: limits.steps, bytes: limits.bytes, memory: Meter::IDLE }
    }

    /// Used while building the library, which all runs share.
    pub(super) const UNLIMITED: Self = Self::for_baseline(Limits { steps: u64::MAX, bytes: u64::MAX });

    pub(super) const fn steps_left(&self) -> u64 {
        self.steps
    }

    pub(super) const fn bytes_left(&self) -> u64 {
        self.bytes
    }

    pub(super) const fn steps(&mut self, steps: usize) -> Result<(), Fault> {
        self.charge(steps as u64)
    }

    /// Like [`steps`](Self::steps), for a count that may exceed a 32-bit `usize`.
    pub(super) const fn charge(&mut self, steps: u64) -> Result<(), Fault> {
        if let Some(left) = self.steps.checked_sub(steps) {
            self.steps = left;
            Ok(())
        } else {
            self.steps = 0;
            Err(Fault::Exhausted(Exhausted::Steps))
        }
    }

    /// Charges for reading, comparing or copying existing bytes.
    pub(super) const fn charge_scan(&mut self, bytes: usize) -> Result<(), Fault> {
        self.steps(bytes / BYTES_PER_STEP)
    }

    /// Charges for an allocation, before it is made.
    #[inline]
    pub(super) fn bytes(&mut self, bytes: usize) -> Result<(), Fault> {
        match self.bytes.checked_sub(bytes as u64) {
            Some(left) => {
                self.bytes = left;
                self.memory.add(bytes)?;
                self.charge_scan(bytes)
            }
            None => Err(Fault::Exhausted(Exhausted::Bytes)),
        }
    }
}

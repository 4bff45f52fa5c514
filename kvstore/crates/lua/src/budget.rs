//! Resource limits for scripts. Accounting is deterministic, so every replica stops at the same instruction.

use super::{
    fault::{Exhausted, Fault},
    host::Host,
    memory::{MAX_BYTES, Meter},
};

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

/// Copying or comparing this many bytes costs one step.
pub(super) const BYTES_PER_STEP: usize = 32;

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

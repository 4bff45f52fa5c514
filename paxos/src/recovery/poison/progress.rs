//! What a node remembers about applying across restarts: how far it got, and where it failed.

use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::types::{ProposalId, Slot};

/// After this many consecutive failures at one place, the node pauses before it.
const MAX_FAILURES: u32 = 2;

/// Why a call of `apply` did not succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cause {
    /// The process ended during the call.
    Crash,
    /// The call raised the alarm for taking too long, and then failed or never returned.
    Stall,
    Panic,
    /// The machine returned an error, which may be a local fault such as a full disk.
    Error,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Crash => "the process died",
            Self::Stall => "the state machine stalled",
            Self::Panic => "the state machine panicked",
            Self::Error => "the state machine failed",
        })
    }
}

/// A call of `apply`, narrowed to one command if the machine [tracks](crate::ApplyCommand::track) them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) first: Slot,
    pub(crate) last: Slot,
    pub(crate) command: Option<ProposalId>,
    pub(crate) cause: Cause,
}

impl Attempt {
    pub(crate) fn covers(&self, slot: Slot, command: ProposalId) -> bool {
        (self.first..=self.last).contains(&slot) && self.command.is_none_or(|own| own == command)
    }

    /// Whether `later` is the same place or a part of it.
    fn includes(&self, later: &Self) -> bool {
        self.first <= later.first
            && later.last <= self.last
            && self.command.is_none_or(|own| Some(own) == later.command)
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last, .. } = self;
        match self.command {
            Some(command) => write!(f, "command {command} in slot {first}"),
            None if first == last => write!(f, "slot {first}"),
            None => write!(f, "slots {first} to {last}"),
        }
    }
}

/// The stored progress of one replica's state machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The highest slot applied in any incarnation. The stored value lags by about a second, unless it is exact.
    pub(crate) applied: Slot,
    /// Set if the record is rewritten before any further command is answered. It is never synced, so that holds
    /// only within this boot of the operating system.
    #[serde(default)]
    pub(crate) exact_in_boot: Option<u32>,
    /// An incarnation that left no exact record may have applied the slots up to this one.
    #[serde(default)]
    pub(crate) unrecorded: Slot,
    /// The call that is running or has failed. At a start, this is where the last incarnation ended.
    pub(crate) attempt: Option<Attempt>,
    /// Where an earlier incarnation failed. Cleared once the machine is past it.
    pub(crate) suspect: Option<Attempt>,
    /// The number of consecutive failures at `suspect`.
    pub(crate) failures: u32,
    /// The last incarnation paused before `suspect`, so this one tries it again: the operator may have
    /// restarted the node with a fix.
    pub(crate) has_paused: bool,
}

impl Progress {
    /// Counts an unfinished attempt as a failure, and returns it.
    pub(crate) fn count_failure(&mut self) -> Option<Attempt> {
        let mut attempt = self.attempt.take()?;
        let earlier = self.suspect.filter(|suspect| suspect.includes(&attempt));
        self.failures = if earlier.is_some() { self.failures.saturating_add(1) } else { 1 };
        // An operator need not wait for the alarm again before the next restart.
        if earlier.is_some_and(|earlier| earlier.cause == Cause::Stall) {
            attempt.cause = Cause::Stall;
        }
        self.suspect = Some(attempt);
        self.has_paused = false;
        Some(attempt)
    }

    /// The place at which applying has failed repeatedly.
    pub(crate) fn repeated_failure(&self) -> Option<Attempt> {
        self.suspect.filter(|_| self.failures >= MAX_FAILURES)
    }

    /// Notes that the machine is at `slot`. Returns whether the stored record now names a failure or an
    /// attempt that is obsolete.
    pub(crate) fn advance(&mut self, slot: Slot) -> bool {
        self.applied = self.applied.max(slot);
        let is_past = self.suspect.take_if(|suspect| suspect.last <= slot).is_some();
        self.attempt.take().is_some() || is_past
    }

    /// Forgets the failures at `slot`, because one of its commands has been skipped.
    pub(crate) fn forgive(&mut self, slot: Slot) {
        let is_at_slot = |attempt: &Attempt| (attempt.first..=attempt.last).contains(&slot);
        self.attempt.take_if(|attempt| is_at_slot(attempt));
        if self.suspect.as_ref().is_some_and(is_at_slot) {
            self.failures = 0;
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        super::encode(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail(progress: &mut Progress, first: u64, last: u64, sequence: Option<u64>) -> Option<Attempt> {
        let command = sequence.map(|sequence| ProposalId { sequence, ..ProposalId::default() });
        progress.attempt =
            Some(Attempt { first: Slot(first), last: Slot(last), command, cause: Cause::Crash });
        progress.count_failure();
        progress.repeated_failure()
    }

    #[test]
    fn only_failures_at_the_same_place_add_up() {
        let mut progress = Progress::default();
        assert_eq!(fail(&mut progress, 10, 20, None), None);
        assert_eq!(fail(&mut progress, 21, 21, Some(1)), None, "another run");
        assert_eq!(fail(&mut progress, 21, 21, Some(2)), None, "another command");
        assert!(fail(&mut progress, 21, 21, Some(2)).is_some());
    }

    #[test]
    fn a_failure_within_a_suspect_run_narrows_it() {
        let mut progress = Progress::default();
        fail(&mut progress, 10, 20, None);
        let repeated = fail(&mut progress, 15, 15, Some(4)).unwrap();
        assert_eq!(alloc::format!("{repeated}"), "command 0.0.4 in slot 15");
    }

    #[test]
    fn a_stall_remains_the_cause_when_the_next_attempt_is_cut_short() {
        let stalled = Attempt { first: Slot(5), last: Slot(6), command: None, cause: Cause::Stall };
        let mut progress = Progress { attempt: Some(stalled), ..Progress::default() };
        progress.count_failure();
        assert_eq!(fail(&mut progress, 5, 5, Some(1)).unwrap().cause, Cause::Stall);
    }

    #[test]
    fn getting_past_a_suspect_clears_it() {
        let mut progress = Progress::default();
        fail(&mut progress, 5, 5, Some(1));
        assert!(!progress.advance(Slot(4)));
        assert!(progress.advance(Slot(5)));
        assert_eq!(fail(&mut progress, 5, 5, Some(1)), None);
    }
}

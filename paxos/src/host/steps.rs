//! The ordered queue of work for a group's state machine.

use std::{collections::VecDeque, mem, vec::Vec};

use super::run::Run;
use crate::{
    core::{ChosenEntry, Token},
    snapshot::SnapshotHeader,
    state_machine::packing::Packing,
    types::Slot,
    wire::audit::Round,
};

/// A unit of work for the machine.
pub(super) enum Step {
    Apply(Run),
    /// Saves the state as a snapshot with this header.
    Freeze(SnapshotHeader),
    /// Replaces the state with the snapshot at this slot.
    Restore(Slot),
    /// Computes the state's digest for this comparison.
    Digest(Round),
}

/// The pending steps. Each starts after all earlier entries have been applied and answered.
#[derive(Default)]
pub(super) struct Steps {
    queue: VecDeque<Step>,
    /// The slot of the last entry that was pushed.
    last_entry: Slot,
    /// The size of the commands in pending runs.
    waiting_bytes: usize,
    /// An empty run, kept for its allocations.
    spare: Run,
    /// The next run holds a poison command, so no step is taken.
    pub(super) is_paused: bool,
}

impl Steps {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn is_restore_next(&self) -> bool {
        matches!(self.queue.front(), Some(Step::Restore(_)))
    }

    pub(super) fn has_restore(&self) -> bool {
        self.queue.iter().any(|step| matches!(step, Step::Restore(_)))
    }

    /// Whether the restore of the snapshot at `slot` is pending.
    pub(super) fn restores(&self, slot: Slot) -> bool {
        self.queue.iter().any(|step| matches!(step, Step::Restore(upto) if *upto == slot))
    }

    /// Removes the restores, and the runs that the last one covers. Returns its slot, and the proposals in those runs.
    pub(super) fn skip_to_last_restore(&mut self) -> Option<(Slot, Vec<Token>)> {
        let restored = |step: &Step| if let Step::Restore(upto) = step { Some(*upto) } else { None };
        let upto = self.queue.iter().rev().find_map(restored)?;
        let mut tokens = Vec::new();
        self.queue.retain(|step| match step {
            Step::Apply(run) if run.upto <= upto => {
                self.waiting_bytes -= run.bytes();
                tokens.extend(run.tokens.iter().flatten());
                false
            }
            _ => restored(step).is_none(),
        });
        Some((upto, tokens))
    }

    pub(super) const fn last_entry(&self) -> Slot {
        self.last_entry
    }

    pub(super) const fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Adds an entry to the last run, or starts a new one.
    pub(super) fn push_entry(&mut self, entry: ChosenEntry, packing: Packing) {
        let is_open = |step: &mut Step| matches!(step, Step::Apply(run) if !run.is_full());
        let mut run = match self.queue.pop_back_if(is_open) {
            Some(Step::Apply(run)) => run,
            _ => mem::take(&mut self.spare),
        };
        self.last_entry = entry.slot;
        self.waiting_bytes += run.push(entry, packing);
        self.queue.push_back(Step::Apply(run));
    }

    /// Queues a step other than a run.
    pub(super) fn push(&mut self, step: Step) {
        self.queue.push_back(step);
    }

    pub(super) fn pop(&mut self) -> Option<Step> {
        let step = self.queue.pop_front()?;
        if let Step::Apply(run) = &step {
            self.waiting_bytes -= run.bytes();
        }
        Some(step)
    }

    /// Makes `step` the next one again.
    pub(super) fn put_back(&mut self, step: Step) {
        if let Step::Apply(run) = &step {
            self.waiting_bytes += run.bytes();
        }
        self.queue.push_front(step);
    }

    /// Keeps a finished run's allocations for reuse.
    pub(super) fn recycle(&mut self, mut run: Run) {
        run.clear();
        self.spare = run;
    }
}

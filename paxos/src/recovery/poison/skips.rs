//! The commands that a group has agreed to skip.

use alloc::{collections::BTreeSet, vec::Vec};

use serde::{Deserialize, Serialize};

#[cfg(feature = "runtime")]
use crate::snapshot::SnapshotHeader;
use crate::{
    state_machine::ApplyCommand,
    types::{ProposalId, Slot},
};

/// Identifies a command to skip. Ordered by slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Skip {
    pub(crate) slot: Slot,
    pub(crate) command: ProposalId,
}

impl Skip {
    pub(crate) const fn of(command: &ApplyCommand) -> Self {
        Self { slot: command.slot, command: command.id }
    }

    /// Removes the skips that `header` records, and returns them.
    #[cfg(feature = "runtime")]
    pub(crate) fn take_from(header: &mut SnapshotHeader) -> BTreeSet<Self> {
        core::mem::take(&mut header.skipped)
            .into_iter()
            .map(|(slot, command)| Self { slot, command })
            .collect()
    }
}

/// One replica's durable knowledge of skipped commands.
///
/// A command can only move from `promised` to `decided`, and is never removed: a replica may need a decision
/// long after the others have trimmed its slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Skips {
    /// This replica has confirmed that it has not applied these, and waits before them for the decision.
    pub(crate) promised: BTreeSet<Skip>,
    pub(crate) decided: BTreeSet<Skip>,
}

impl Skips {
    pub(crate) fn promise(&mut self, skip: Skip) {
        if !self.decided.contains(&skip) {
            self.promised.insert(skip);
        }
    }

    pub(crate) fn decide(&mut self, skip: Skip) {
        self.promised.remove(&skip);
        self.decided.insert(skip);
    }

    /// The undecided skip that keeps this replica from applying `slot`.
    pub(crate) fn promised_at(&self, slot: Slot) -> Option<Skip> {
        self.promised.iter().copied().find(|skip| skip.slot == slot)
    }

    pub(crate) fn is_skipped(&self, command: &ApplyCommand) -> bool {
        self.decided.contains(&Skip::of(command))
    }

    /// The slots that hold a promised or decided command, in no particular order.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.promised.iter().chain(&self.decided).map(|skip| skip.slot)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        super::encode(self)
    }
}

//! The replies that a database stores itself.

use core::{mem, ops::Range};
use std::vec::Vec;

use crate::types::{ProposalId, Slot};

/// After a crash, a database can be ahead of the checkpoint that has the keys and their replies. The keys in between come from the
/// log, and the replies from `Executor::kept_reply`. This tracks which are needed.
#[derive(Clone, Debug, Default)]
pub struct KeptReplies {
    forgotten: Slot,
    /// The latest checkpoint may not be stored yet.
    previous_checkpoint: Slot,
    latest_checkpoint: Slot,
    released: Vec<(Slot, ProposalId)>,
}

impl KeptReplies {
    /// A checkpoint begins.
    pub const fn note_checkpoint(&mut self, slot: Slot) {
        self.previous_checkpoint = mem::replace(&mut self.latest_checkpoint, slot);
    }

    /// The node has started from a checkpoint.
    pub const fn note_reopened(&mut self, slot: Slot) {
        self.previous_checkpoint = slot;
        self.latest_checkpoint = slot;
    }

    /// See `Executor::release_replies`.
    pub fn release(&mut self, commands: &[(Slot, ProposalId)]) {
        self.released.extend(commands.iter().filter(|(slot, _)| *slot >= self.previous_checkpoint));
    }

    /// The slots whose replies should be deleted.
    pub fn obsolete(&self) -> Option<Range<Slot>> {
        Some(self.forgotten..self.previous_checkpoint).filter(|slots| !slots.is_empty())
    }

    /// The later commands whose replies should be deleted.
    pub fn released(&self) -> &[(Slot, ProposalId)] {
        &self.released
    }

    /// Both have been deleted.
    pub fn note_forgotten(&mut self) {
        self.forgotten = self.previous_checkpoint;
        self.released = Vec::new();
    }
}

//! The replies that a database stores itself.

use core::{mem, ops::Range};

use crate::{state_machine::ApplyCommand, typed::context, types::Slot};

/// After a crash, a database can be ahead of the checkpoint that has the keys and their replies. The keys in between come from the
/// log, and the replies from [`Service::kept_reply`](crate::typed::Service::kept_reply). This tracks which are needed.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeptReplies {
    forgotten: Slot,
    /// The latest checkpoint may not be stored yet.
    previous_checkpoint: Slot,
    latest_checkpoint: Slot,
}

impl KeptReplies {
    /// Whether the command that has just been executed has an idempotency key.
    pub fn is_wanted(command: &ApplyCommand) -> bool {
        context::has_key(command.id)
    }

    /// A checkpoint begins.
    pub const fn note_checkpoint(&mut self, slot: Slot) {
        self.previous_checkpoint = mem::replace(&mut self.latest_checkpoint, slot);
    }

    /// The slots whose replies should be deleted.
    pub fn obsolete(&self) -> Option<Range<Slot>> {
        Some(self.forgotten..self.previous_checkpoint).filter(|slots| !slots.is_empty())
    }

    /// They have been deleted.
    pub const fn note_forgotten(&mut self) {
        self.forgotten = self.previous_checkpoint;
    }
}

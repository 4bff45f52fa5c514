//! Tracks the contiguous run of entries accepted from the current leader.

use core::mem;

use super::Log;
use crate::types::{Ballot, Slot};

/// Every slot from `max(start, chosen + 1)` up to `received` has been accepted at `ballot`. Of these, the
/// slots up to `durable` are also on disk. Invariant: `durable <= received`.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Followed {
    /// The ballot of the current or most recent leader.
    pub(crate) ballot: Ballot,
    /// The leader's first slot. `received` and `durable` say nothing about lower slots.
    pub(crate) start: Slot,
    pub(crate) received: Slot,
    pub(crate) durable: Slot,
    /// `durable` has not been acknowledged to the leader yet.
    pub(super) needs_ack: bool,
}

impl Log {
    pub(crate) const fn followed(&self) -> Followed {
        self.followed
    }

    /// Starts tracking a leader whose first slot is `start`. Does nothing if `ballot` is already tracked.
    pub(crate) fn begin_to_follow(&mut self, ballot: Ballot, start: Slot) {
        if self.followed.ballot != ballot {
            let upto = start.previous().max(self.chosen);
            self.followed = Followed { ballot, start, received: upto, durable: upto, ..self.followed };
            self.count_received();
        }
    }

    /// Advances `received` over the contiguous entries accepted at the leader's ballot.
    pub(super) fn count_received(&mut self) {
        let Followed { ballot, received, .. } = self.followed;
        let mut upto = received.max(self.chosen);
        while self.get(upto.next()).is_some_and(|held| held.ballot == ballot) {
            upto = upto.next();
        }
        self.followed.received = upto;
    }

    /// Records that the entries accepted at `ballot` up to `upto` are durable. `is_sent` means that they are
    /// already acknowledged. Returns whether `ballot` is the tracked leader.
    pub(crate) fn accepted_durably(&mut self, ballot: Ballot, upto: Slot, is_sent: bool) -> bool {
        let followed = &mut self.followed;
        let counts = followed.ballot == ballot;
        if counts {
            followed.durable = followed.durable.max(upto);
            followed.needs_ack |= !is_sent;
        }
        counts
    }

    /// Takes the pending acknowledgement, if any: the leader's ballot and the last durable slot.
    pub(crate) fn take_acknowledgement(&mut self) -> Option<(Ballot, Slot)> {
        let Followed { ballot, durable, .. } = self.followed;
        mem::take(&mut self.followed.needs_ack).then_some((ballot, durable))
    }
}

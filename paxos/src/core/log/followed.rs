//! How much the log holds of what one leader has proposed.

use core::mem;

use super::Log;
use crate::types::{Ballot, Slot};

/// A mark such as `received` means: every slot from the leader's `start` (or this node's watermark, if that is higher) up to
/// the mark has been accepted at `ballot`.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Followed {
    /// The ballot of the leader that this node follows, or followed last.
    pub(crate) ballot: Ballot,
    /// The first slot that the leader proposed for; of those below, this node may hold anything or nothing.
    pub(crate) start: Slot,
    pub(crate) received: Slot,
    pub(crate) durable: Slot,
    /// More has become durable than the leader has been told.
    pub(super) is_untold: bool,
}

impl Log {
    pub(crate) const fn followed(&self) -> Followed {
        self.followed
    }

    /// This node begins to follow a leader that proposes from `start` on, if it does not do so already.
    pub(crate) fn begin_to_follow(&mut self, ballot: Ballot, start: Slot) {
        if self.followed.ballot != ballot {
            let upto = start.previous().max(self.chosen);
            self.followed = Followed { ballot, start, received: upto, durable: upto, ..self.followed };
            self.count_received();
        }
    }

    /// Counts how far the leader's entries are here without a gap.
    pub(super) fn count_received(&mut self) {
        let Followed { ballot, received, .. } = self.followed;
        let mut upto = received.max(self.chosen);
        while self.get(upto.next()).is_some_and(|held| held.ballot == ballot) {
            upto = upto.next();
        }
        self.followed.received = upto;
    }

    /// Notes that the entries accepted at `ballot` up to `upto` are durable; `is_told` if the leader has been told already.
    /// Returns whether that is the leader that this node follows.
    pub(crate) fn accepted_durably(&mut self, ballot: Ballot, upto: Slot, is_told: bool) -> bool {
        let followed = &mut self.followed;
        let counts = followed.ballot == ballot;
        if counts {
            followed.durable = followed.durable.max(upto);
            followed.is_untold |= !is_told;
        }
        counts
    }

    /// What the leader is to be told, if more has become durable since it was: its ballot, and up to where its entries are
    /// accepted.
    pub(crate) fn take_acknowledgement(&mut self) -> Option<(Ballot, Slot)> {
        let Followed { ballot, durable, .. } = self.followed;
        mem::take(&mut self.followed.is_untold).then_some((ballot, durable))
    }
}

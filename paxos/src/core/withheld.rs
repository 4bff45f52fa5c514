//! Handles a state that is wrong although the log is right.
//!
//! A replica whose state is *withheld* votes, applies and trims as usual, so the group keeps its majority. To its peers it
//! looks like one that has lost its state: it does not lead, and provides no snapshot. To replace the state, it stops
//! applying and fetches a snapshot beyond it, so the state machine never moves backwards.

use alloc::vec::Vec;
use core::mem;

use super::{Replica, catch_up::Restraint, role::Role, transition::Transition};
use crate::types::{NodeId, Slot};

/// The driver must poll after each of these, as after `step`.
impl Replica {
    /// Returns whether that is a change.
    pub(crate) fn restrain(&mut self, restraint: Restraint) -> bool {
        let before = mem::replace(&mut self.base.catch_up.restraint, restraint);
        // A voter needs no promotion, so its group may stay quiesced.
        let has_changed =
            before != restraint && (before.max(restraint) > Restraint::NoPromotion || !self.base.is_voter());
        if has_changed {
            self.base.needs_flush = true;
            self.wake();
        }
        has_changed
    }

    /// Ends the fetch that [`replace_state`](Self::replace_state) has begun.
    pub(crate) fn cancel_replacement(&mut self) {
        self.base.cancel_replacement();
        self.base.needs_flush = true;
        self.wake();
    }

    /// Lets the leader admit or promote this replica although its state is withheld.
    pub(crate) const fn vouch_for_state(&mut self, is_right: bool) {
        self.base.catch_up.is_vouched_for = is_right;
    }

    /// Fetches a snapshot above the machine's slot `reached` from one of `donors`. Returns the slot that the log must reach.
    pub(crate) fn replace_state(&mut self, reached: Slot, donors: Vec<NodeId>) -> Slot {
        if !matches!(self.role, Role::Follower) {
            self.transition(Transition::StepDown);
        }
        let base = &mut self.base;
        let slot = reached.max(base.applying.applied()).max(base.snapshots.newest()).next();
        base.seek_replacement(slot, donors);
        base.loading.forget();
        base.needs_flush = true;
        slot
    }

    /// Makes an idle leader propose a no-op if `slot` is its next one. A follower wakes too, because its quiesced leader may be
    /// the replica that has stepped down.
    pub(crate) fn fill(&mut self, slot: Slot) {
        if slot == self.base.log.chosen().next() {
            self.wake();
            self.base.needs_flush = true;
            self.lead(|leader, base| {
                if leader.can_fill(base) {
                    leader.propose_no_ops(base, slot);
                }
                Transition::Stay
            });
        }
    }
}

//! Orders the reports of durable state in one peer's heartbeat replies.
//!
//! Incarnation numbers alone cannot order them. They derive from the disk and the clock, so they can
//! decrease when both are rolled back, and a VM restored with its memory keeps its incarnation. The leader
//! also uses causality: a reply to a heartbeat is newer than every report known before that heartbeat was
//! sent. This tolerates reordered, duplicated and delayed replies.

use crate::core::report::{DurableState, IncarnationState};

/// The reports of one peer that are known to precede a heartbeat.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct ReportedState {
    /// Replies up to this heartbeat round are ignored, because the peer was not a voter then.
    pub(super) since: u64,
    /// A heartbeat round, and what the peer had reported when that round was the latest one sent.
    before: (u64, IncarnationState),
    /// The next value of `before`. It takes effect when the peer answers a round later than the one stored
    /// here.
    next: (u64, IncarnationState),
}

impl ReportedState {
    /// Starts a record that ignores replies to heartbeats up to `round`.
    pub(super) fn since(round: u64) -> Self {
        let unknown = (round, IncarnationState::default());
        Self { since: round, before: unknown, next: unknown }
    }

    /// Returns the state that a reply to heartbeat `round` shows to be lost.
    pub(super) fn lost_in(&mut self, reported: IncarnationState, round: u64) -> Option<DurableState> {
        if round > self.next.0 {
            self.before = self.next;
        }
        let (asked, before) = self.before;
        reported.lost_since(before).filter(|_| round > asked)
    }

    /// Records what is `known` after a reply to heartbeat `round`; `sent` is the latest round sent.
    pub(super) const fn note(&mut self, known: IncarnationState, round: u64, sent: u64) {
        if round > self.next.0 {
            self.next = (sent, known);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Ballot, Incarnation, Slot};

    const fn holding(slot: u64) -> DurableState {
        DurableState { slot: Slot(slot), promised: Ballot::ZERO }
    }

    const fn state(number: u64, began: u64, holds: u64) -> IncarnationState {
        IncarnationState { incarnation: Incarnation(number), began: holding(began), holds: holding(holds) }
    }

    /// The verdict on `second`, which answers heartbeat `round`. `first` arrived after heartbeat 1 was sent.
    fn lost(first: IncarnationState, second: IncarnationState, round: u64) -> Option<DurableState> {
        let mut peer = ReportedState::since(0);
        assert_eq!(peer.lost_in(first, 1), None);
        peer.note(first, 1, 1);
        peer.lost_in(second, round)
    }

    #[test]
    fn a_rollback_is_detected_even_if_the_incarnation_does_not_increase() {
        for number in [4, 5] {
            assert_eq!(lost(state(5, 1, 7), state(number, 6, 20), 2), Some(holding(7)));
            assert_eq!(lost(state(5, 1, 7), state(number, 8, 8), 2), None);
        }
    }

    #[test]
    fn a_rollback_within_one_incarnation_is_detected() {
        assert_eq!(lost(state(5, 1, 7), state(5, 1, 8), 2), None);
        assert_eq!(lost(state(5, 1, 7), state(5, 1, 6), 2), Some(holding(7)));
        assert_eq!(lost(state(5, 1, 7), state(5, 1, 6), 1), None, "that reply may be stale");
    }
}

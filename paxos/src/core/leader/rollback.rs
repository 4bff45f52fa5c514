//! Detects a peer whose storage was rolled back, for example by restoring a disk copy or a VM snapshot. Such
//! a peer has forgotten promises and votes that it acknowledged, so it must not count towards a quorum.
//!
//! Backends detect some rollbacks themselves, but not the replacement of a whole directory. Every heartbeat
//! reply therefore reports the sender's incarnation, what its disk held when that incarnation started, and
//! what it holds durably now. The invariant is that every incarnation starts with everything that earlier
//! incarnations on the same disk reported. The leader checks this for the duration of its leadership. It
//! stops counting a peer that violates it, and notifies the peer, which verifies the claim and quarantines
//! itself.
//!
//! Incarnation numbers alone cannot order the reports. They derive from the disk and the clock, so they can
//! decrease when both are rolled back, and a VM restored with its memory keeps its incarnation. The leader
//! also uses causality: a reply to a heartbeat is newer than every report received before that heartbeat was
//! sent. The check therefore tolerates reordered, duplicated and delayed replies.
//!
//! Only voters are checked. Other members may discard their state, as
//! [`Node::remove_group`](crate::Node::remove_group) does.
//!
//! A rollback is not detected:
//!
//! - if the current leader never received a report of the lost state;
//! - on the leader itself, which never rejoins its own leadership as a peer;
//! - if a VM restored with its memory has regained as much state as it lost by its next heartbeat reply;
//! - before the peer's next heartbeat reply, so the peer can act on the older state until then.

use crate::core::report::{DurableState, IncarnationState};

/// The durable state that one peer has reported to this leader.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct ReportedState {
    /// Replies up to this heartbeat round are ignored, because the peer was not a voter then.
    since: u64,
    /// The peer's newest incarnation, with `holds` set to the field-wise maximum over the reports of all
    /// incarnations.
    pub(super) state: IncarnationState,
    /// A heartbeat round, and the value of `state` when that round was the latest one sent. A reply to any
    /// later round is therefore newer than that value.
    before: (u64, IncarnationState),
    /// The next value of `before`. It takes effect when the peer answers a round later than the one stored
    /// here.
    next: (u64, IncarnationState),
    /// The state that the disk has lost. Once this is set, the peer no longer counts.
    pub(super) lost: Option<DurableState>,
}

impl ReportedState {
    /// Starts a record that ignores replies to heartbeats up to `round`.
    pub(super) fn since(round: u64) -> Self {
        let unknown = (round, IncarnationState::default());
        Self { since: round, before: unknown, next: unknown, ..Self::default() }
    }

    /// Records the peer's reply to heartbeat `round`; `sent` is the latest round sent. Returns the lost state
    /// if a rollback has been detected.
    pub(super) fn take(&mut self, reported: IncarnationState, round: u64, sent: u64) -> Option<DurableState> {
        if round <= self.since {
            return self.lost;
        }
        let settles = round > self.next.0;
        if settles {
            self.before = self.next;
        }
        let (asked, before) = self.before;
        let is_later = round > asked;
        let is_other = (reported.incarnation, reported.began) != (before.incarnation, before.began);
        let newest = &mut self.state;
        if reported.incarnation > newest.incarnation {
            if reported.began.lacks(newest.holds) {
                self.lost = Some(newest.holds);
            }
            *newest = reported.with(newest.holds);
        } else if is_later && is_other && reported.incarnation <= before.incarnation {
            // The incarnation number was rolled back along with the disk.
            if reported.began.lacks(before.holds) {
                self.lost = Some(before.holds);
            }
            *newest = reported.with(newest.holds);
        } else if reported.incarnation < newest.incarnation && newest.began.lacks(reported.holds) {
            self.lost = Some(reported.holds);
        }
        if is_later && reported.holds.lacks(before.holds) {
            self.lost = Some(before.holds);
        }
        *newest = newest.with(reported.holds);
        if settles {
            self.next = (sent, *newest);
        }
        self.lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Ballot, Incarnation, NodeId, Slot};

    const fn holding(slot: u64, round: u64) -> DurableState {
        DurableState { slot: Slot(slot), promised: Ballot { round, node: NodeId(1) } }
    }

    const fn state(number: u64, began: DurableState, holds: DurableState) -> IncarnationState {
        IncarnationState { incarnation: Incarnation(number), began, holds }
    }

    /// The result after these replies, all to the same heartbeat.
    fn lost_after(answers: &[IncarnationState]) -> Option<DurableState> {
        let mut peer = ReportedState::since(0);
        let reported = answers.iter().map(|state| peer.take(*state, 1, 9));
        reported.last().flatten()
    }

    /// The result after these replies, each to a heartbeat sent after the previous reply arrived.
    fn lost_in_sequence(answers: &[IncarnationState]) -> Option<DurableState> {
        let mut peer = ReportedState::since(0);
        let reported = (1..).zip(answers).map(|(round, state)| peer.take(*state, round, round));
        reported.last().flatten()
    }

    #[test]
    fn a_later_incarnation_must_start_with_all_state_reported_earlier() {
        let first = state(1, holding(0, 0), holding(7, 3));
        for began in [holding(7, 3), holding(8, 3), holding(7, 4)] {
            assert_eq!(lost_after(&[first, state(2, began, began)]), None);
            assert_eq!(lost_in_sequence(&[first, state(2, began, began)]), None);
        }
        for began in [holding(6, 3), holding(7, 2), holding(9, 2)] {
            let second = state(2, began, holding(20, 20));
            assert_eq!(lost_after(&[first, second]), Some(holding(7, 3)));
            assert_eq!(lost_in_sequence(&[first, second]), Some(holding(7, 3)));
            let the_other_way_round = lost_after(&[second, first]);
            assert_eq!(the_other_way_round, Some(holding(7, 3)));
        }
    }

    #[test]
    fn a_rollback_is_detected_even_if_the_incarnation_does_not_increase() {
        let first = state(5, holding(1, 1), holding(7, 3));
        for number in [4, 5] {
            for began in [holding(6, 3), holding(7, 2)] {
                let second = state(number, began, holding(20, 20));
                assert_eq!(lost_in_sequence(&[first, second]), Some(holding(7, 3)));
                assert_eq!(lost_in_sequence(&[first, first, second, second]), Some(holding(7, 3)));
            }
            let began = holding(8, 3);
            let second = state(number, began, began);
            assert_eq!(lost_in_sequence(&[first, second, second, second]), None);
        }
    }

    #[test]
    fn a_rollback_within_one_incarnation_is_detected() {
        let reported = |slot| state(5, holding(1, 1), holding(slot, 3));
        assert_eq!(lost_in_sequence(&[reported(6), reported(7), reported(8)]), None);
        assert_eq!(lost_in_sequence(&[reported(6), reported(7), reported(6)]), Some(holding(7, 3)));
        assert_eq!(lost_after(&[reported(6), reported(7), reported(6)]), None, "the last reply may be stale");
    }

    #[test]
    fn late_and_duplicated_replies_are_not_mistaken_for_a_rollback() {
        let early = state(1, holding(0, 0), holding(3, 3));
        let late = state(1, holding(0, 0), holding(7, 3));
        let next = state(2, holding(7, 3), holding(7, 3));
        let grown = state(2, holding(7, 3), holding(20, 5));
        for answers in [
            [early, late, next, grown],
            [grown, next, late, early],
            [next, early, grown, late],
            [late, early, early, next],
        ] {
            assert_eq!(lost_after(&answers), None, "{answers:?}");
        }
    }

    #[test]
    fn reports_from_before_the_peer_was_a_voter_are_ignored() {
        let mut peer = ReportedState::since(3);
        let forgotten = state(1, holding(0, 0), holding(7, 3));
        let next = state(2, holding(0, 0), holding(1, 3));
        assert_eq!(peer.take(forgotten, 3, 4), None);
        assert_eq!(peer.take(next, 4, 4), None);
    }
}

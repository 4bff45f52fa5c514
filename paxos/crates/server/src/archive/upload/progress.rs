//! What a replica knows about its archive.

use paxos::Slot;
use tokio::time::Instant;

use super::timeline::Point;

#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    /// `None` while another node leads.
    pub(super) leads_since: Option<Instant>,
    /// The end of the uploaded log; `None` until it has been found.
    pub(super) uploaded: Option<Point>,
    /// The store has all entries after this slot, up to `uploaded`.
    complete_after: Slot,
    /// The newest point that can be restored.
    pub(super) restorable: Option<Point>,
    /// The stored size of the segments that this leader has uploaded.
    pub(super) log_bytes: u64,
    pub(super) log_error: Option<String>,
    pub(super) base_error: Option<String>,
    pub(super) retention_error: Option<String>,
    pub(super) dispute_error: Option<String>,
    /// While another node leads, the slot up to which this one has seen the archive, and why it has not seen more.
    pub(super) audited: Option<Slot>,
    pub(super) audit_error: Option<String>,
}

impl Progress {
    pub(super) fn lead(&mut self, since: Instant) {
        *self = Self { leads_since: Some(since), audited: self.audited, ..Self::default() };
    }

    pub(super) fn follow(&mut self) {
        *self = Self { audited: self.audited.max(self.uploaded.map(|end| end.slot)), ..Self::default() };
    }

    /// Whether new segments extend what can be restored.
    pub(super) fn has_base(&self) -> bool {
        self.restorable.is_some_and(|point| point.slot >= self.complete_after)
    }

    pub(super) const fn continue_after(&mut self, point: Point) {
        self.uploaded = Some(point);
        self.complete_after = point.slot;
    }

    pub(super) fn add_segment(&mut self, end: Point, bytes: u64) {
        self.uploaded = Some(end);
        self.log_error = None;
        self.log_bytes += bytes;
        self.extend();
    }

    /// Records the result of a listing, which began when the log had been uploaded up to `expected`.
    pub(super) fn confirm(&mut self, restorable: Option<Point>, expected: Slot) {
        self.restorable = restorable;
        self.complete_after = self.complete_after.max(expected);
        self.extend();
    }

    fn extend(&mut self) {
        if self.has_base() && self.uploaded.map(|it| it.slot) > self.restorable.map(|it| it.slot) {
            self.restorable = self.uploaded;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_count_only_while_they_are_connected_to_a_base() {
        let mut progress = Progress::default();
        let at = |slot| Point { slot: Slot(slot), time: slot };
        progress.continue_after(at(1));
        progress.add_segment(at(5), 0);
        assert_eq!(progress.restorable, None);
        progress.confirm(Some(at(3)), Slot(1));
        assert_eq!(progress.restorable, Some(at(5)));
        progress.continue_after(at(20));
        progress.add_segment(at(30), 0);
        progress.confirm(Some(at(10)), Slot(5));
        assert_eq!(progress.restorable, Some(at(10)), "this base was taken inside the gap");
        progress.confirm(Some(at(25)), Slot(30));
        assert!(!progress.has_base(), "a segment has disappeared");
    }
}

//! The history of chosen memberships, which determines the voters for each slot.

use alloc::{vec, vec::Vec};

use crate::types::{ChosenMembership, Membership, Slot};

/// A group's chosen memberships, oldest first. Never empty. Memberships that are no longer needed are
/// dropped.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Memberships(Vec<ChosenMembership>);

impl Memberships {
    pub(super) fn new(first: ChosenMembership) -> Self {
        Self(vec![first])
    }

    /// The latest chosen membership, which is in effect after the commit index.
    pub(super) fn latest(&self) -> &ChosenMembership {
        self.0.last().expect("the membership history is never empty")
    }

    /// The membership before the latest, or the latest if there is only one.
    pub(crate) fn previous(&self) -> &Membership {
        match &self.0[..] {
            [.., before, _] => &before.membership,
            _ => &self.latest().membership,
        }
    }

    /// The membership in effect after `slot`: the last one chosen at or below it. Returns `None` if that is
    /// unknown; a restart recovers only the latest membership.
    pub(crate) fn as_of(&self, slot: Slot) -> Option<&ChosenMembership> {
        self.0.iter().rev().find(|chosen| chosen.at <= slot)
    }

    /// Restarts the history from a snapshot's membership. If a later membership is already known, the
    /// snapshot's is ignored, because there may have been others in between.
    pub(super) fn begin_with(&mut self, of_snapshot: ChosenMembership) {
        if of_snapshot.at >= self.latest().at {
            self.0 = vec![of_snapshot];
        }
    }

    pub(super) fn add(&mut self, chosen: ChosenMembership) {
        self.0.push(chosen);
    }

    /// Drops the memberships that were superseded at or below `slot`.
    pub(super) fn forget_below(&mut self, slot: Slot) {
        let later = self.0.partition_point(|known| known.at <= slot);
        self.0.drain(..later.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(at: u64, version: u64) -> ChosenMembership {
        let mut chosen = ChosenMembership::first(Membership::default());
        chosen.at = Slot(at);
        chosen.membership.version = version;
        chosen
    }

    #[test]
    fn after_a_restart_the_membership_of_earlier_slots_is_unknown() {
        // The snapshot is at slot 10, and the log changed the membership at slots 15 and 16.
        let mut memberships = Memberships::new(chosen(16, 4));
        memberships.begin_with(chosen(4, 2));
        assert_eq!(memberships.as_of(Slot(15)), None, "it may have changed since");
        assert_eq!(memberships.as_of(Slot(16)), Some(&chosen(16, 4)));
    }

    #[test]
    fn a_snapshot_ahead_of_the_log_replaces_the_membership() {
        let mut memberships = Memberships::new(chosen(16, 4));
        memberships.begin_with(chosen(20, 5));
        assert_eq!(memberships.latest(), &chosen(20, 5));
        assert_eq!(memberships.as_of(Slot(17)), None);
    }
}

//! Which membership is in force at which slot: the one rule of who may vote for what.

use alloc::{vec, vec::Vec};

use crate::types::{ChosenMembership, Membership, Slot};

/// The chosen memberships of a group, the oldest first; never empty. Those that nothing needs any more are forgotten.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Memberships(Vec<ChosenMembership>);

impl Memberships {
    pub(super) fn new(first: ChosenMembership) -> Self {
        Self(vec![first])
    }

    /// The last one that is chosen: in force after the chosen watermark.
    pub(super) fn latest(&self) -> &ChosenMembership {
        self.0.last().expect("the history begins with one membership and never becomes empty")
    }

    /// The one before the last, or the last if there was none.
    pub(crate) fn previous(&self) -> &Membership {
        match &self.0[..] {
            [.., before, _] => &before.membership,
            _ => &self.latest().membership,
        }
    }

    /// The one in force after `slot`, which is the last one chosen at or below it. `None` if that is not known: a restart
    /// remembers none from before its watermark.
    pub(crate) fn as_of(&self, slot: Slot) -> Option<&ChosenMembership> {
        self.0.iter().rev().find(|chosen| chosen.at <= slot)
    }

    /// A snapshot's membership is in force from before the log that is left. If a later one is known already, it is not
    /// known what came in between.
    pub(super) fn begin_with(&mut self, of_snapshot: ChosenMembership) {
        if of_snapshot.at >= self.latest().at {
            self.0 = vec![of_snapshot];
        }
    }

    pub(super) fn add(&mut self, chosen: ChosenMembership) {
        self.0.push(chosen);
    }

    /// Nothing below `slot` is asked for any more.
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
    fn a_restart_takes_no_membership_for_the_one_of_a_slot_that_it_has_not_replayed() {
        // The snapshot is of slot 10; the log behind it changed the membership at 15 and at 16.
        let mut memberships = Memberships::new(chosen(16, 4));
        memberships.begin_with(chosen(4, 2));
        assert_eq!(memberships.as_of(Slot(15)), None, "it may have changed since");
        assert_eq!(memberships.as_of(Slot(16)), Some(&chosen(16, 4)));
    }

    #[test]
    fn a_snapshot_ahead_of_the_log_brings_its_membership() {
        let mut memberships = Memberships::new(chosen(16, 4));
        memberships.begin_with(chosen(20, 5));
        assert_eq!(memberships.latest(), &chosen(20, 5));
        assert_eq!(memberships.as_of(Slot(17)), None);
    }
}

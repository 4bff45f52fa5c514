//! The timer queue of a worker's groups.

use std::collections::BTreeSet;

use crate::{
    support::SmallMap,
    types::{GroupId, Time},
};

/// Holds at most one deadline per group. Deadlines only move earlier: ignoring a postponement costs one
/// spurious wakeup, which is cheaper than updating the queue for every message.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    in_order: BTreeSet<(Time, GroupId)>,
    of_groups: SmallMap<GroupId, Time>,
}

impl Deadlines {
    pub(super) fn next(&self) -> Option<Time> {
        self.in_order.first().map(|(due, _)| *due)
    }

    /// Sets the group's deadline to `due`, unless it already has an earlier one.
    pub(super) fn bring_forward(&mut self, group: GroupId, due: Time) {
        let before = self.of_groups.get(&group).copied();
        if before.is_none_or(|before| due < before) {
            self.remove(group);
            self.of_groups.insert(group, due);
            self.in_order.insert((due, group));
        }
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        if let Some(due) = self.of_groups.remove(&group) {
            self.in_order.remove(&(due, group));
        }
    }

    /// Removes and returns a group whose deadline has passed.
    pub(super) fn pop(&mut self, now: Time) -> Option<GroupId> {
        let (_, group) = self.in_order.first().copied().filter(|(due, _)| *due <= now)?;
        self.remove(group);
        Some(group)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_group_keeps_its_earliest_deadline_which_fires_once() {
        let at = |seconds| Time::at(Duration::from_secs(seconds));
        let mut deadlines = Deadlines::default();
        for (group, due) in [(1, 5), (2, 4), (1, 3), (1, 9), (3, 1)] {
            deadlines.bring_forward(GroupId(group), at(due));
        }
        deadlines.remove(GroupId(3));
        assert_eq!((deadlines.next(), deadlines.pop(at(2))), (Some(at(3)), None));
        assert_eq!(deadlines.pop(at(4)), Some(GroupId(1)));
        assert_eq!(deadlines.pop(at(4)), Some(GroupId(2)));
        assert_eq!((deadlines.pop(at(99)), deadlines.next()), (None, None));
    }
}

//! The periods in which a replica's state was not known to equal the group's.
//!
//! A period has two ends, each an empty object: the replica is *suspected* when a comparison or a repair shows that it may be
//! wrong, and *cleared* when it equals its peers again. They say nothing about which state was right, because an operator may
//! adopt any of them. Two things follow:
//!
//! - The bases and digests that the replica has uploaded in the period prove nothing.
//! - The group may have continued from its state, to which no replay leads. Only a later base or digest shows what it serves.

use std::collections::BTreeSet;

use paxos::{
    GroupId, NodeId, Slot,
    internal::{SmallMap, SmallSet},
};
use serde::{Deserialize, Serialize};

use super::object::{Kind, Object};

/// A moment in the life of a replica. The time orders those of an idle group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) node: NodeId,
    pub(super) slot: Slot,
    pub(super) time: u64,
}

impl Mark {
    pub(super) const fn of(object: &Object) -> Self {
        Self { node: object.node, slot: object.last, time: object.time }
    }

    const fn earliest(node: NodeId) -> Self {
        Self { node, slot: Slot::ZERO, time: 0 }
    }

    const fn latest(node: NodeId) -> Self {
        Self { node, slot: Slot::MAX, time: u64::MAX }
    }
}

/// Those of one group. Any number of nodes may record the same period, so what they know is merged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Disputes {
    /// When each suspicion arose, and the slot at which the replica had last agreed with its peers.
    pub(super) suspected: BTreeSet<(Mark, Slot)>,
    pub(super) cleared: BTreeSet<Mark>,
}

/// Slots at which the state of `node` may have differed from the group's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Period {
    pub node: NodeId,
    pub first: Slot,
    /// `None` while it lasts.
    pub last: Option<Slot>,
}

impl Disputes {
    pub(super) fn of(suspected: &[Object], cleared: &[Object]) -> Self {
        Self {
            suspected: suspected.iter().map(|object| (Mark::of(object), object.first)).collect(),
            cleared: cleared.iter().map(Mark::of).collect(),
        }
    }

    /// The objects that `stored` lacks, suspicions first.
    pub(super) fn missing_from(&self, stored: &Self, group: GroupId) -> Vec<Object> {
        let object = |kind, Mark { node, slot, time }, first| Object {
            kind,
            group,
            first,
            last: slot,
            time,
            node,
            bytes: 0,
        };
        let suspected = self.suspected.difference(&stored.suspected);
        let cleared = self.cleared.difference(&stored.cleared);
        suspected
            .map(|(mark, first)| object(Kind::Suspected, *mark, *first))
            .chain(cleared.map(|mark| object(Kind::Cleared, *mark, mark.slot)))
            .collect()
    }

    /// Returns whether anything was new.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        let before = self.suspected.len() + self.cleared.len();
        // Of two copies of a suspicion, one may have learned of a later agreement. It sorts last, and remains.
        let latest: SmallMap<_, _> = self.suspected.union(&other.suspected).copied().collect();
        self.suspected = latest.into_iter().collect();
        self.cleared.extend(&other.cleared);
        self.suspected.len() + self.cleared.len() > before
    }

    /// When `node` was last cleared before `before`.
    fn cleared_before(&self, before: Mark) -> Option<Mark> {
        self.cleared.range(Mark::earliest(before.node)..before).next_back().copied()
    }

    pub(super) fn last_cleared(&self, node: NodeId) -> Option<Mark> {
        self.cleared_before(Mark::latest(node))
    }

    /// The suspicions of a replica that were not yet cleared `at` this moment, including later ones.
    fn uncleared(&self, at: Mark) -> impl DoubleEndedIterator<Item = &(Mark, Slot)> {
        let from = self.cleared_before(at).unwrap_or_else(|| Mark::earliest(at.node));
        self.suspected.range((from, Slot::ZERO)..=(Mark::latest(at.node), Slot::MAX))
    }

    /// The last suspicion of `node`, unless it has been cleared.
    pub(super) fn open(&self, node: NodeId) -> Option<Mark> {
        self.uncleared(Mark::latest(node)).next_back().map(|(mark, _)| *mark)
    }

    /// The last suspicion of each replica that has not been cleared.
    pub(super) fn all_open(&self) -> BTreeSet<Mark> {
        let nodes: SmallSet<_> = self.suspected.iter().map(|(mark, _)| mark.node).collect();
        nodes.into_iter().filter_map(|node| self.open(node)).collect()
    }

    /// Whether the replica's state may have been wrong at this moment.
    pub(super) fn is_suspect(&self, at: Mark) -> bool {
        self.uncleared(at).any(|(_, first)| *first <= at.slot)
    }

    pub(super) fn ends_at(&self, slot: Slot) -> bool {
        self.cleared.iter().any(|mark| mark.slot == slot)
    }

    /// The slot at which the last period has ended.
    pub(super) fn end(&self) -> Slot {
        self.cleared.iter().map(|mark| mark.slot).max().unwrap_or_default()
    }

    /// Whether `base` and the log after it give the state that the group serves now.
    pub(crate) fn are_settled_by(&self, base: &Object) -> bool {
        base.last >= self.end() && !self.is_suspect(Mark::of(base))
    }

    /// Ordered by node.
    pub(crate) fn periods(&self) -> Vec<Period> {
        let mut periods: Vec<Period> = Vec::new();
        for &(mark, first) in &self.suspected {
            let last = self.cleared.range(mark..=Mark::latest(mark.node)).next().map(|end| end.slot);
            match periods.last_mut().filter(|known| (known.node, known.last) == (mark.node, last)) {
                Some(known) => known.first = known.first.min(first),
                None => periods.push(Period { node: mark.node, first, last }),
            }
        }
        periods
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn mark(node: u64, slot: u64, time: u64) -> Mark {
        Mark { node: NodeId(node), slot: Slot(slot), time }
    }

    #[test]
    fn a_replica_is_suspect_from_its_last_agreement_until_it_is_cleared() {
        let disputes = Disputes {
            suspected: [(mark(1, 20, 5), Slot(10)), (mark(1, 50, 9), Slot(40))].into(),
            cleared: [mark(1, 30, 7), mark(2, 60, 9)].into(),
        };
        for (at, expected) in [
            (mark(1, 9, 0), false),
            (mark(1, 10, 0), true),
            (mark(1, 30, 7), true),
            (mark(1, 30, 8), false),
            (mark(1, 39, 0), false),
            (mark(1, 99, 99), true),
            (mark(2, 20, 0), false),
        ] {
            assert_eq!(disputes.is_suspect(at), expected, "{at:?}");
        }
        assert_eq!(disputes.all_open(), [mark(1, 50, 9)].into());
        let slots: Vec<_> = disputes.periods().iter().map(|it| (it.first, it.last)).collect();
        assert_eq!(slots, [(Slot(10), Some(Slot(30))), (Slot(40), None)]);
    }
}

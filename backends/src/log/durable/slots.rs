//! A map keyed by slot, optimized for the access pattern of a log.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    ops::RangeInclusive,
};

use paxos::Slot;

/// A queue with at most this capacity is never shrunk.
const FEW_SLOTS: usize = 64;

/// A map from slots to values. Slots are usually appended in order and removed from the front, so the last
/// contiguous run is kept in a queue. Slots before a gap are kept in a tree.
#[derive(Debug)]
pub(crate) struct SlotMap<T> {
    /// Invariant: every key is below `first`.
    scattered: BTreeMap<Slot, T>,
    /// The slot of the queue's first value.
    first: Slot,
    /// The values of consecutive slots, starting at `first`.
    queue: VecDeque<T>,
}

impl<T> Default for SlotMap<T> {
    fn default() -> Self {
        Self { scattered: BTreeMap::new(), first: Slot::ZERO, queue: VecDeque::new() }
    }
}

impl<T> SlotMap<T> {
    pub(crate) fn len(&self) -> usize {
        self.scattered.len() + self.queue.len()
    }

    pub(crate) fn get(&self, slot: Slot) -> Option<&T> {
        match self.place(slot) {
            Some(place) => self.queue.get(place),
            None => self.scattered.get(&slot),
        }
    }

    /// Returns the previous value.
    pub(crate) fn insert(&mut self, slot: Slot, value: T) -> Option<T> {
        let Some(place) = self.place(slot) else {
            return self.scattered.insert(slot, value);
        };
        if let Some(held) = self.queue.get_mut(place) {
            return Some(mem::replace(held, value));
        }
        if place > self.queue.len() {
            self.scatter_below(slot);
        }
        self.queue.push_back(value);
        None
    }

    #[cfg_attr(not(feature = "wal"), allow(dead_code, reason = "only the WAL removes single slots"))]
    pub(crate) fn remove(&mut self, slot: Slot) -> Option<T> {
        match self.place(slot) {
            Some(place) if place < self.queue.len() => {
                self.scatter_below(slot);
                self.pop_queue()
            }
            Some(_) => None,
            None => self.scattered.remove(&slot),
        }
    }

    /// Removes and returns the first entry if its slot is at most `upto`.
    pub(crate) fn pop_upto(&mut self, upto: Slot) -> Option<(Slot, T)> {
        if let Some(first) = self.scattered.first_entry() {
            return (*first.key() <= upto).then(|| first.remove_entry());
        }
        let first = self.first;
        if first > upto {
            return None;
        }
        self.pop_queue().map(|value| (first, value))
    }

    /// Iterates in slot order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, &T)> {
        self.range(Slot::ZERO..=Slot::MAX)
    }

    /// Like [`iter`](Self::iter), restricted to `slots`, which must not be empty.
    pub(crate) fn range(&self, slots: RangeInclusive<Slot>) -> impl Iterator<Item = (Slot, &T)> {
        let length = self.queue.len();
        let begin = self.place(*slots.start()).unwrap_or(0).min(length);
        let end = self.place(*slots.end()).map_or(0, |last| last.saturating_add(1));
        let queued = self.queue.range(begin..end.clamp(begin, length));
        let numbers = (self.first.plus(begin as u64).0..=u64::MAX).map(Slot);
        let scattered = self.scattered.range(slots).map(|(slot, value)| (*slot, value));
        scattered.chain(numbers.zip(queued))
    }

    /// The index that `slot` has or would have in the queue, or `None` if it belongs in the tree.
    fn place(&self, slot: Slot) -> Option<usize> {
        let place = slot.0.checked_sub(self.first.0)?;
        Some(usize::try_from(place).unwrap_or(usize::MAX))
    }

    /// Moves the values below `slot` to the tree, so that the queue starts at `slot`. Each value moves at
    /// most once.
    fn scatter_below(&mut self, slot: Slot) {
        while self.first < slot
            && let Some(value) = self.queue.pop_front()
        {
            self.scattered.insert(self.first, value);
            self.first = self.first.next();
        }
        self.first = slot;
    }

    fn pop_queue(&mut self) -> Option<T> {
        let value = self.queue.pop_front()?;
        self.first = self.first.next();
        let capacity = self.queue.capacity();
        if capacity > FEW_SLOTS && self.queue.len() < capacity / 4 {
            self.queue.shrink_to(capacity / 2);
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::btree_map::OccupiedEntry;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Insert(u64),
        Append,
        Remove(u64),
        PopUpto(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let slot = || prop_oneof![8 => 0..40_u64, 1 => u64::MAX - 2..=u64::MAX];
        prop_oneof![
            2 => slot().prop_map(Step::Insert),
            4 => Just(Step::Append),
            1 => slot().prop_map(Step::Remove),
            1 => slot().prop_map(Step::PopUpto),
        ]
    }

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(256))]

        #[test]
        fn a_slot_map_behaves_like_a_btree_map(steps in prop::collection::vec(step(), 0..80), first in 0..50_u64, more in 0..50_u64) {
            let mut map = SlotMap::default();
            let mut model = BTreeMap::new();
            for (value, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Insert(slot) => {
                        prop_assert_eq!(map.insert(Slot(slot), value), model.insert(Slot(slot), value));
                    }
                    Step::Append => {
                        let slot = model.last_key_value().map_or(Slot(1), |(slot, _)| slot.next());
                        prop_assert_eq!(map.insert(slot, value), model.insert(slot, value));
                    }
                    Step::Remove(slot) => prop_assert_eq!(map.remove(Slot(slot)), model.remove(&Slot(slot))),
                    Step::PopUpto(upto) => {
                        let first = model.first_entry().filter(|first| first.key().0 <= upto);
                        prop_assert_eq!(map.pop_upto(Slot(upto)), first.map(OccupiedEntry::remove_entry));
                    }
                }
                prop_assert_eq!(map.len(), model.len());
                prop_assert!(map.iter().eq(model.iter().map(|(slot, value)| (*slot, value))));
                prop_assert!(model.iter().all(|(slot, value)| map.get(*slot) == Some(value)));
            }
            let range = Slot(first)..=Slot(first + more);
            let expected = model.range(range.clone()).map(|(slot, value)| (*slot, value));
            prop_assert!(map.range(range).eq(expected));
        }
    }

    #[test]
    fn a_drained_queue_releases_its_memory() {
        let mut map = SlotMap::default();
        for slot in 1..=100_000 {
            map.insert(Slot(slot), slot);
        }
        while map.pop_upto(Slot(99_990)).is_some() {}
        assert_eq!(map.len(), 10);
        assert!(map.queue.capacity() <= 2 * FEW_SLOTS);
    }
}

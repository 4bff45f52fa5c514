//! The in-memory tail of the log: every entry above the commit index, and a bounded cache of chosen entries.

use alloc::collections::VecDeque;

use crate::core::io::PersistId;
use crate::types::{Accepted, Slot};

#[derive(Clone, Debug, Hash)]
struct Held {
    accepted: Accepted,
    /// The write that makes the entry durable.
    persist: PersistId,
}

/// Entries indexed by slot, starting at `first`. May contain gaps.
#[derive(Clone, Debug, Hash)]
pub(super) struct Window {
    first: Slot,
    entries: VecDeque<Option<Held>>,
    /// The bytes of the chosen entries, which form a prefix. Only they count towards the cache limit.
    chosen_bytes: usize,
}

impl Window {
    pub(super) const fn new(first: Slot) -> Self {
        Self { first, entries: VecDeque::new(), chosen_bytes: 0 }
    }

    /// The lowest slot that the window can hold. Lower slots must be read from storage.
    pub(super) const fn first(&self) -> Slot {
        self.first
    }

    /// The last slot held, or `first - 1` if the window is empty.
    pub(super) fn last(&self) -> Slot {
        Slot(self.first.0 + self.entries.len() as u64).previous()
    }

    fn index(&self, slot: Slot) -> Option<usize> {
        slot.0.checked_sub(self.first.0).and_then(|index| usize::try_from(index).ok())
    }

    pub(super) fn get(&self, slot: Slot) -> Option<&Accepted> {
        self.entries.get(self.index(slot)?)?.as_ref().map(|held| &held.accepted)
    }

    /// Stores an entry at `slot`. The caller must bound the gap below it, because empty slots also take
    /// memory.
    pub(super) fn set(&mut self, slot: Slot, accepted: Accepted, persist: PersistId) {
        let Some(index) = self.index(slot) else { return };
        let held = Some(Held { accepted, persist });
        if let Some(place) = self.entries.get_mut(index) {
            *place = held;
        } else {
            self.entries.resize_with(index, || None);
            self.entries.push_back(held);
        }
    }

    /// Counts the entry at `slot`, the first unchosen one, as chosen.
    pub(super) fn mark_chosen(&mut self, slot: Slot) {
        self.chosen_bytes += self.get(slot).map_or(0, |accepted| accepted.entry.size());
    }

    /// Drops all entries up to `upto`, which must be at or above the commit index.
    pub(super) fn skip_to(&mut self, upto: Slot) {
        let count = usize::try_from(upto.next().since(self.first)).unwrap_or(usize::MAX);
        self.entries.drain(..count.min(self.entries.len()));
        self.first = upto.next();
        self.chosen_bytes = 0;
    }

    /// The entries from `slot` on, in order.
    pub(super) fn from(&self, slot: Slot) -> impl Iterator<Item = (Slot, &Accepted)> {
        let skip = self.index(slot).unwrap_or(0);
        let first = self.first;
        self.entries
            .iter()
            .enumerate()
            .skip(skip)
            .filter_map(move |(index, held)| Some((first.plus(index as u64), &held.as_ref()?.accepted)))
    }

    /// The write id of each entry.
    #[cfg(feature = "testing")]
    pub(super) fn writes(&mut self) -> impl Iterator<Item = &mut PersistId> {
        self.entries.iter_mut().flatten().map(|held| &mut held.persist)
    }

    /// Evicts the oldest chosen entries until the rest total at most `max_bytes`. Entries that are not
    /// durable stay, because storage could not return them.
    pub(super) fn evict(&mut self, durable: PersistId, max_bytes: usize) {
        let is_durable = |held: &mut Option<Held>| held.as_ref().is_some_and(|held| held.persist <= durable);
        while self.chosen_bytes > max_bytes
            && let Some(Some(held)) = self.entries.pop_front_if(is_durable)
        {
            self.chosen_bytes -= held.accepted.entry.size();
            self.first = self.first.next();
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::{vec, vec::Vec};

    use super::*;

    /// A window starting at `first` with entries at `slots`. Each entry's write id equals its slot.
    fn window(first: u64, slots: &[u64]) -> Window {
        let mut window = Window::new(Slot(first));
        for slot in slots {
            window.set(Slot(*slot), Accepted::default(), PersistId(*slot));
        }
        window
    }

    fn slots(window: &Window) -> Vec<u64> {
        window.from(Slot(1)).map(|(slot, _)| slot.0).collect()
    }

    #[test]
    fn gaps_are_kept_and_skipped() {
        assert_eq!(window(5, &[]).last(), Slot(4));
        let window = window(5, &[8, 6, 4]);
        assert_eq!(window.last(), Slot(8));
        assert!(window.get(Slot(7)).is_none() && window.get(Slot(4)).is_none());
        assert_eq!(slots(&window), [6, 8]);
    }

    #[test]
    fn only_chosen_and_durable_entries_are_evicted() {
        let mut window = window(1, &[1, 2, 3, 4]);
        window.evict(PersistId(9), 0);
        assert_eq!(window.first(), Slot(1), "nothing is chosen");
        for slot in 1..=3 {
            window.mark_chosen(Slot(slot));
        }
        window.evict(PersistId(2), 0);
        assert_eq!(window.first(), Slot(3), "3 is not durable");
        window.evict(PersistId(9), 0);
        assert_eq!(window.first(), Slot(4), "4 is not chosen");
    }

    #[test]
    fn skipping_a_prefix_keeps_the_entries_above_it() {
        for (upto, left) in [(2, vec![3, 7]), (5, vec![7]), (9, vec![])] {
            let mut window = window(1, &[1, 3, 7]);
            window.mark_chosen(Slot(1));
            window.skip_to(Slot(upto));
            assert_eq!((window.first(), slots(&window)), (Slot(upto + 1), left));
            window.set(Slot(upto + 1), Accepted::default(), PersistId(2));
            assert!(window.get(Slot(upto + 1)).is_some());
        }
    }
}

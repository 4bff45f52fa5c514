//! Tracks slots with damaged records. A slot is repaired once it has been durably overwritten with an
//! accepted entry, a learned entry or the copy still in memory.

use alloc::collections::BTreeMap;

use super::Log;
use crate::core::io::PersistId;
use crate::types::{Accepted, Slot};

/// The damaged slots above the trim point. Bounded by the length of the log.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Damage {
    /// Each slot, with the id of its repairing write once that has been issued.
    slots: BTreeMap<Slot, Option<PersistId>>,
    repaired: u64,
}

impl Damage {
    pub(super) fn new(slots: impl Iterator<Item = Slot>) -> Self {
        Self { slots: slots.map(|slot| (slot, None)).collect(), repaired: 0 }
    }

    pub(crate) fn count(&self) -> usize {
        self.slots.len()
    }

    /// The number of slots repaired in this incarnation.
    pub(crate) const fn repaired(&self) -> u64 {
        self.repaired
    }

    /// Whether `slot` is damaged, even if a repair is in progress.
    pub(crate) fn has(&self, slot: Slot) -> bool {
        self.slots.contains_key(&slot)
    }

    /// The damaged slots from `first` on with no repair in progress.
    pub(crate) fn lost_from(&self, first: Slot) -> impl DoubleEndedIterator<Item = Slot> + '_ {
        let lost = self.slots.range(first..).filter(|(_, persist)| persist.is_none());
        lost.map(|(slot, _)| *slot)
    }

    /// The first and last slot of the first contiguous run of damaged slots with no repair in progress, up to
    /// `last`.
    pub(crate) fn first_run(&self, last: Slot) -> Option<(Slot, Slot)> {
        let mut lost = self.lost_from(Slot(1)).take_while(|slot| *slot <= last);
        let from = lost.next()?;
        let run = lost.zip(from.next().0..).take_while(|(slot, next)| slot.0 == *next);
        let upto = run.last().map_or(from, |(slot, _)| slot);
        Some((from, upto))
    }

    /// The first damaged slot from `first` on, even if a repair is in progress.
    pub(crate) fn first_from(&self, first: Slot) -> Option<Slot> {
        self.slots.range(first..).next().map(|(slot, _)| *slot)
    }

    /// Whether any slot up to `slot` is damaged.
    pub(crate) fn reaches(&self, slot: Slot) -> bool {
        self.slots.first_key_value().is_some_and(|(first, _)| *first <= slot)
    }

    pub(super) fn is_being_repaired(&self) -> bool {
        self.slots.values().any(Option::is_some)
    }

    /// Records that write `persist` overwrites `slot`.
    pub(super) fn overwrites(&mut self, slot: Slot, persist: PersistId) {
        if let Some(state) = self.slots.get_mut(&slot) {
            *state = Some(persist);
        }
    }

    pub(super) fn persisted(&mut self, durable: PersistId) {
        if self.slots.is_empty() {
            return;
        }
        let before = self.slots.len();
        self.slots.retain(|_, persist| persist.is_none_or(|persist| persist > durable));
        self.repaired += (before - self.slots.len()) as u64;
    }

    pub(super) fn trimmed(&mut self, upto: Slot) {
        let kept = self.slots.split_off(&upto.next());
        self.repaired += self.slots.len() as u64;
        self.slots = kept;
    }
}

impl Log {
    /// Marks `slot` as damaged, and rewrites its entry if that is still in memory.
    pub(crate) fn note_damage(&mut self, slot: Slot) {
        if slot > self.trimmed && !self.damage.has(slot) {
            self.damage.slots.insert(slot, None);
            if let Some(accepted) = self.window.get(slot).cloned() {
                self.write_entry(slot, accepted);
            }
        }
    }

    /// Rewrites a chosen entry if its slot is damaged and no repair is in progress. Returns whether it did.
    pub(crate) fn repair(&mut self, slot: Slot, accepted: Accepted) -> bool {
        let is_lost = self.damage.slots.get(&slot) == Some(&None);
        if is_lost {
            self.write_entry(slot, accepted);
        }
        is_lost
    }
}

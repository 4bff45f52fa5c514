//! Which slots' records are damaged. A slot is whole again when something has been written over it durably: an accepted
//! entry, a learned one, or, where the entry is still in memory, that.

use alloc::collections::BTreeMap;

use super::Log;
use crate::core::io::PersistId;
use crate::types::{Accepted, Slot};

/// The damaged slots above the trimmed mark; at most as many as the log has.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Damage {
    /// Each with the write that repairs it, once that is under way.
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

    /// How many slots have been repaired in this life.
    pub(crate) const fn repaired(&self) -> u64 {
        self.repaired
    }

    /// Whether the slot is damaged, even if a write that repairs it is under way.
    pub(crate) fn has(&self, slot: Slot) -> bool {
        self.slots.contains_key(&slot)
    }

    /// The damaged slots from `first` on for which no repair is under way.
    pub(crate) fn lost_from(&self, first: Slot) -> impl DoubleEndedIterator<Item = Slot> + '_ {
        let lost = self.slots.range(first..).filter(|(_, persist)| persist.is_none());
        lost.map(|(slot, _)| *slot)
    }

    /// The first run of such slots up to `last`.
    pub(crate) fn first_run(&self, last: Slot) -> Option<(Slot, Slot)> {
        let mut lost = self.lost_from(Slot(1)).take_while(|slot| *slot <= last);
        let from = lost.next()?;
        let run = lost.zip(from.next().0..).take_while(|(slot, next)| slot.0 == *next);
        let upto = run.last().map_or(from, |(slot, _)| slot);
        Some((from, upto))
    }

    /// The first damaged slot from `first` on, whether or not a repair is under way.
    pub(crate) fn first_from(&self, first: Slot) -> Option<Slot> {
        self.slots.range(first..).next().map(|(slot, _)| *slot)
    }

    /// Whether something up to `slot` is damaged.
    pub(crate) fn reaches(&self, slot: Slot) -> bool {
        self.slots.first_key_value().is_some_and(|(first, _)| *first <= slot)
    }

    pub(super) fn is_being_repaired(&self) -> bool {
        self.slots.values().any(Option::is_some)
    }

    /// This write puts an entry into the slot.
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
    /// The store cannot give back this slot. If its entry is in memory, it is written again.
    pub(crate) fn note_damage(&mut self, slot: Slot) {
        if slot > self.trimmed && !self.damage.has(slot) {
            self.damage.slots.insert(slot, None);
            if let Some(accepted) = self.window.get(slot).cloned() {
                self.write_entry(slot, accepted);
            }
        }
    }

    /// Writes the chosen entry of a slot at or below the watermark again, if it is damaged. Returns whether it was.
    pub(crate) fn repair(&mut self, slot: Slot, accepted: Accepted) -> bool {
        let is_lost = self.damage.slots.get(&slot) == Some(&None);
        if is_lost {
            self.write_entry(slot, accepted);
        }
        is_lost
    }
}

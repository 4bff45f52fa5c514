//! The objects of one type. An object keeps its index for as long as it lives.

use std::ops::{Index, IndexMut};

/// A vector whose free slots are reused.
#[derive(Default)]
pub(super) struct Arena<T> {
    /// A free slot holds the default value.
    items: Vec<T>,
    /// For each slot, the number of objects created before its object. Unlike the index, this does not depend
    /// on when garbage was collected, so scripts may see it.
    serials: Vec<u32>,
    created: u32,
    /// The free slots, lowest last.
    free: Vec<u32>,
    /// The objects below this index belong to the baseline, and are never freed.
    kept: usize,
}

impl<T: Default> Arena<T> {
    #[inline]
    pub(super) fn add(&mut self, item: T) -> u32 {
        let serial = self.created;
        self.created = serial.wrapping_add(1);
        if let Some(id) = self.free.pop() {
            self.items[id as usize] = item;
            self.serials[id as usize] = serial;
            return id;
        }
        self.items.push(item);
        self.serials.push(serial);
        self.items.len() as u32 - 1
    }

    pub(super) fn serial(&self, id: u32) -> u32 {
        self.serials[id as usize]
    }

    /// All slots, including free ones.
    pub(super) fn slots(&self) -> &[T] {
        &self.items
    }

    pub(super) fn slots_mut(&mut self) -> &mut [T] {
        &mut self.items
    }

    /// The number of objects in the baseline.
    pub(super) const fn kept(&self) -> usize {
        self.kept
    }

    /// Adds all objects to the baseline. None may have been freed.
    pub(super) const fn keep_all(&mut self) {
        self.kept = self.items.len();
    }

    /// Frees everything but the baseline, and keeps capacity for about `spare` objects.
    #[inline]
    pub(super) fn clear(&mut self, spare: usize) {
        if self.created as usize != self.kept || self.items.len() != self.kept {
            self.truncate(self.kept, spare);
            self.created = self.kept as u32;
        }
    }

    /// One mark per slot, which is set for the objects of the baseline.
    pub(super) fn marks(&self) -> Vec<bool> {
        let mut marks = vec![false; self.items.len()];
        marks[..self.kept].fill(true);
        marks
    }

    /// Frees the objects that are not marked.
    pub(super) fn sweep(&mut self, marks: &[bool]) {
        let len = marks.iter().rposition(|is_marked| *is_marked).map_or(0, |last| last + 1);
        self.truncate(len, 1 << 15);
        for (id, (item, is_marked)) in self.items.iter_mut().zip(marks).enumerate().skip(self.kept).rev() {
            if !is_marked {
                *item = T::default();
                self.free.push(id as u32);
            }
        }
    }

    /// Also forgets the free slots.
    fn truncate(&mut self, len: usize, spare: usize) {
        self.items.truncate(len);
        self.items.shrink_to(2 * len + spare);
        self.serials.truncate(len);
        self.serials.shrink_to(2 * len + spare);
        self.free.clear();
        self.free.shrink_to(2 * len + spare);
    }
}

/// An ID is always in bounds: it originates in [`Arena::add`], and only unreachable objects are freed.
impl<T> Index<u32> for Arena<T> {
    type Output = T;

    fn index(&self, id: u32) -> &T {
        &self.items[id as usize]
    }
}

impl<T> IndexMut<u32> for Arena<T> {
    fn index_mut(&mut self, id: u32) -> &mut T {
        &mut self.items[id as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_slot_gets_a_new_serial_number() {
        let mut arena = Arena::default();
        arena.add('k');
        arena.keep_all();
        let [freed, live, _] = ['a', 'b', 'c'].map(|item| arena.add(item));
        let mut marks = arena.marks();
        marks[live as usize] = true;
        arena.sweep(&marks);
        assert_eq!(arena.slots(), ['k', '\0', 'b']);
        assert_eq!((arena.add('d'), arena.serial(freed), arena.serial(live)), (freed, 4, 2));
    }

    #[test]
    fn clearing_releases_the_memory_of_a_large_run() {
        let mut arena = Arena::default();
        (0..10_000).for_each(|item| _ = arena.add(item));
        arena.clear(128);
        assert!(arena.items.capacity() <= 128 && arena.serials.capacity() <= 128);
        let first = arena.add(0);
        assert_eq!(arena.serial(first), 0);
    }
}

//! A set for a few values.

#![allow(missing_docs, reason = "the methods are those of `BTreeSet`")]

use alloc::vec::{self, Vec};
use core::{fmt, slice};

/// A set in a sorted vector, with the methods and the order of `BTreeSet`. Its uses are those of
/// [`SmallMap`](super::SmallMap).
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct SmallSet<T>(Vec<T>);

impl<T> SmallSet<T> {
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    pub const fn len(&self) -> usize {
        self.0.len()
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn iter(&self) -> slice::Iter<'_, T> {
        self.0.iter()
    }

    pub fn pop_first(&mut self) -> Option<T> {
        if self.is_empty() { None } else { Some(self.0.remove(0)) }
    }

    pub fn retain(&mut self, keep: impl FnMut(&T) -> bool) {
        self.0.retain(keep);
    }
}

impl<T: Ord> SmallSet<T> {
    pub fn contains(&self, value: &T) -> bool {
        self.0.binary_search(value).is_ok()
    }

    pub fn insert(&mut self, value: T) -> bool {
        let Err(index) = self.0.binary_search(&value) else { return false };
        self.0.insert(index, value);
        true
    }

    pub fn remove(&mut self, value: &T) -> bool {
        let Ok(index) = self.0.binary_search(value) else { return false };
        self.0.remove(index);
        true
    }
}

impl<T> Default for SmallSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: fmt::Debug> fmt::Debug for SmallSet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self).finish()
    }
}

impl<T: Ord> Extend<T> for SmallSet<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, values: I) {
        for value in values {
            self.insert(value);
        }
    }
}

impl<T: Ord> FromIterator<T> for SmallSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        let mut set = Self::new();
        set.extend(values);
        set
    }
}

impl<T> IntoIterator for SmallSet<T> {
    type Item = T;
    type IntoIter = vec::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a, T> IntoIterator for &'a SmallSet<T> {
    type Item = &'a T;
    type IntoIter = slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, format};

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_set(changes in prop::collection::vec((0..5, 0..8_u8), 0..40)) {
            let mut set = SmallSet::new();
            let mut model = BTreeSet::new();
            for (change, value) in changes {
                assert_eq!(set.contains(&value), model.contains(&value));
                match change {
                    0 | 1 => assert_eq!(set.insert(value), model.insert(value)),
                    2 => assert_eq!(set.remove(&value), model.remove(&value)),
                    3 => assert_eq!(set.pop_first(), model.pop_first()),
                    _ => {
                        set = set.into_iter().rev().chain([value]).collect();
                        model.insert(value);
                    }
                }
                assert!(set.iter().eq(&model));
            }
            assert_eq!(format!("{set:?}"), format!("{model:?}"));
        }
    }
}

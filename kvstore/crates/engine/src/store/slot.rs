//! The records of one hash slot.

use std::cmp::Ordering;

use triomphe::Arc;

use super::{
    record::{Contribution, HashedKey, Record, SortKey, compare},
    record_tree::Tree,
};

/// Up to this many records are stored in a flat array.
const FLAT_CAPACITY: usize = 12;

/// The records of one hash slot, in sorted order. The flat form saves one memory access per lookup compared
/// with a tree.
#[derive(Clone, Debug)]
pub(super) enum HashSlot {
    /// The occupied entries form a prefix of the array.
    Flat(Arc<[Option<Record>; FLAT_CAPACITY]>),
    Tree(Tree),
}

const _: () = assert!(size_of::<HashSlot>() == 16, "there are many, and most of them may be empty");

impl Default for HashSlot {
    fn default() -> Self {
        Self::Flat(Arc::default())
    }
}

/// The index of `name` in the array, or its insertion point.
fn find(flat: &[Option<Record>; FLAT_CAPACITY], name: &impl SortKey) -> Result<usize, usize> {
    for (at, record) in flat.iter().enumerate() {
        let Some(record) = record else {
            return Err(at);
        };
        match compare(record, name) {
            Ordering::Less => {}
            Ordering::Equal => return Ok(at),
            Ordering::Greater => return Err(at),
        }
    }
    Err(FLAT_CAPACITY)
}

impl HashSlot {
    /// `records` must be in strictly ascending order.
    pub(super) fn from_sorted(mut records: impl ExactSizeIterator<Item = Record>) -> Self {
        if records.len() > FLAT_CAPACITY {
            return Self::Tree(Tree::from_sorted(records));
        }
        Self::Flat(Arc::new(std::array::from_fn(|_| records.next())))
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::Flat(flat) if flat[0].is_none())
    }

    pub(super) fn get(&self, name: &HashedKey<'_>) -> Option<&Record> {
        match self {
            Self::Flat(flat) => flat.get(find(flat, name).ok()?)?.as_ref(),
            Self::Tree(tree) => tree.get(name),
        }
    }

    pub(super) fn get_mut(&mut self, name: &HashedKey<'_>) -> Option<&mut Record> {
        match self {
            Self::Flat(flat) => {
                let at = find(flat, name).ok()?;
                Arc::make_mut(flat).get_mut(at)?.as_mut()
            }
            Self::Tree(tree) => tree.get_mut(name),
        }
    }

    /// Stores a string. Returns the contributions of the new record and of the one it replaced, if any.
    pub(super) fn put<const PARTS: usize>(
        &mut self,
        scratch: &mut Vec<u8>,
        name: &HashedKey<'_>,
        value: [&[u8]; PARTS],
        revision: u64,
        expires_at: Option<u64>,
    ) -> (Contribution, Option<Contribution>) {
        let present = self.get_mut(name);
        let before = present.as_ref().map(|record| record.contribution());
        if let Some(present) = present {
            // The value's length is usually unchanged, so try to reuse the allocation, which already holds
            // the key.
            let is_overwritten = match value[..] {
                [value] => present.overwrite(value, revision, expires_at),
                _ => false,
            };
            if !is_overwritten {
                *present = Record::new(scratch, name, value, revision, expires_at);
            }
            return (present.contribution(), before);
        }
        let record = Record::new(scratch, name, value, revision, expires_at);
        let contribution = record.contribution();
        self.replace(record);
        (contribution, None)
    }

    /// Stores a record and returns the one it replaced.
    pub(super) fn replace(&mut self, record: Record) -> Option<Record> {
        if let Self::Flat(flat) = self {
            let found = find(flat, &record);
            let flat = Arc::make_mut(flat);
            match found {
                Ok(at) => return flat[at].replace(record),
                Err(at) if flat[FLAT_CAPACITY - 1].is_none() => {
                    flat[at..].rotate_right(1);
                    return flat[at].replace(record);
                }
                Err(_) => *self = Self::Tree(Tree::of(flat.iter_mut().filter_map(Option::take).collect())),
            }
        }
        match self {
            Self::Flat(_) => None,
            Self::Tree(tree) => tree.replace(record),
        }
    }

    pub(super) fn take(&mut self, name: &HashedKey<'_>) -> Option<Record> {
        match self {
            Self::Flat(flat) => {
                let at = find(flat, name).ok()?;
                let flat = Arc::make_mut(flat);
                let record = flat[at].take();
                flat[at..].rotate_left(1);
                record
            }
            Self::Tree(tree) => {
                let record = tree.take(name);
                if let Some(left) = tree.leaf().filter(|left| left.len() <= FLAT_CAPACITY / 2) {
                    let flat = std::array::from_fn(|at| left.get(at).cloned());
                    *self = Self::Flat(Arc::new(flat));
                }
                record
            }
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.walk(0)
    }

    /// Iterates over the records whose hash is at least `hash`.
    pub(super) fn walk(&self, hash: u64) -> impl Iterator<Item = &Record> {
        let (flat, tree_records) = match self {
            Self::Flat(flat) => (Some(flat), None),
            Self::Tree(tree) => (None, Some(tree.walk(hash))),
        };
        let flat = flat.into_iter().flat_map(|flat| flat.iter().flatten());
        flat.skip_while(move |record| record.hash < hash).chain(tree_records.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::store::digest::key_hash;
    use proptest::prelude::*;

    #[test]
    fn a_large_hash_slot_stays_sorted_through_inserts_and_removals() {
        let mut slot = HashSlot::default();
        let hash = |key: u64| key_hash(&key.to_le_bytes());
        let named = |key: u64| record(hash(key), &key.to_string(), key);
        let mut model: BTreeMap<u64, u64> = BTreeMap::new();
        let keys = 8_192;
        for key in 0..keys {
            assert!(slot.replace(named(key)).is_none());
            model.insert(hash(key), key);
            if key % 1024 == 0 || key + 1 == keys {
                assert!(slot.iter().map(|record| record.hash).eq(model.keys().copied()));
            }
        }
        let from = hash(7);
        let after = model.range(from..).map(|(hash, _)| *hash);
        assert!(slot.walk(from).map(|record| record.hash).eq(after));
        for key in 0..keys {
            let text = key.to_string();
            let name = HashedKey { hash: hash(key), key: text.as_bytes() };
            assert_eq!(slot.get(&name).unwrap().key(), text.as_bytes());
            assert!(slot.take(&name).is_some() && slot.take(&name).is_none());
        }
        assert!(slot.is_empty() && slot.iter().next().is_none());
        assert!(slot.replace(named(1)).is_none());
        assert_eq!(slot.iter().count(), 1);
    }

    #[test]
    fn a_hash_slot_that_is_built_at_once_finds_and_replaces_every_record() {
        for count in [0, 1, 12, 13, 24, 25, 577, 3_000] {
            // Runs of equal hashes span several leaves.
            let nth = |index: u64| record(index / 50 + 5, &format!("{index:05}"), index);
            let mut slot = HashSlot::from_sorted((0..count).map(nth).collect::<Vec<_>>().into_iter());
            assert!(slot.replace(record(0, "first", 0)).is_none());
            assert!((0..count).all(|index| slot.replace(nth(index)).is_some()), "{count}");
            assert!(
                slot.iter()
                    .skip(1)
                    .map(|it| it.key().to_vec())
                    .eq((0..count).map(|index| nth(index).key().to_vec()))
            );
        }
    }

    /// Keys with the same hash span several leaves, and entire leaves and branches are removed.
    #[test]
    #[ignore = "slow"]
    fn colliding_keys_are_found_after_their_neighbours_are_removed() {
        for (first, last) in [(0, 3), (7, 29), (20, 40), (1, 39)] {
            let mut slot = HashSlot::default();
            let mut model = BTreeMap::new();
            for index in 0..12_000_u64 {
                let hash = index % 40;
                let key = format!("{index:05}");
                slot.replace(record(hash, &key, index));
                model.insert((hash, key), index);
            }
            let gone: Vec<_> = model
                .range((first, String::new())..(last, String::new()))
                .map(|(name, _)| name.clone())
                .collect();
            for (hash, key) in gone {
                assert!(slot.take(&HashedKey { hash, key: key.as_bytes() }).is_some(), "{hash} {key}");
                model.remove(&(hash, key));
            }
            assert!(
                model
                    .keys()
                    .all(|(hash, key)| slot.get(&HashedKey { hash: *hash, key: key.as_bytes() }).is_some())
            );
            assert!(slot.iter().map(|record| record.hash).eq(model.keys().map(|(hash, _)| *hash)));
            for (hash, key) in model.keys() {
                let name = HashedKey { hash: *hash, key: key.as_bytes() };
                assert!(slot.take(&name).is_some() && slot.replace(record(*hash, key, 1)).is_none());
            }
            assert_eq!(slot.iter().count(), model.len());
        }
    }

    fn record(hash: u64, key: &str, value: u64) -> Record {
        let name = HashedKey { hash, key: key.as_bytes() };
        Record::new(&mut Vec::new(), &name, [&value.to_le_bytes()], 1, None)
    }

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(32))]

        /// Holds for any number of keys and any number of hash collisions.
        #[test]
        fn a_hash_slot_behaves_like_an_ordered_map(
            steps in prop::collection::vec((0..4_u8, 0..6_u64, "[a-c]{0,2}"), 0..150),
            from in 0..7_u64,
        ) {
            let (mut slot, mut model) = (HashSlot::default(), BTreeMap::new());
            for ((step, hash, key), value) in steps.into_iter().zip(0..) {
                let name = HashedKey { hash, key: key.as_bytes() };
                let value_of = |record: &Record| u64::from_le_bytes(record.value().try_into().unwrap());
                let found = slot.get(&name).map(value_of);
                prop_assert_eq!(found, model.get(&(hash, key.clone())).copied());
                if step == 0 {
                    prop_assert_eq!(slot.take(&name).as_ref().map(value_of), found);
                    model.remove(&(hash, key));
                } else {
                    let before = slot.replace(record(hash, &key, value));
                    prop_assert_eq!(before.as_ref().map(value_of), found);
                    model.insert((hash, key), value);
                }
                prop_assert_eq!(slot.is_empty(), model.is_empty());
            }
            let name = |record: &Record| (record.hash, String::from_utf8(record.key().to_vec()).unwrap());
            prop_assert!(slot.iter().map(name).eq(model.keys().cloned()));
            let rest = model.keys().filter(|(hash, _)| *hash >= from).cloned();
            prop_assert!(slot.walk(from).map(name).eq(rest));
        }
    }
}

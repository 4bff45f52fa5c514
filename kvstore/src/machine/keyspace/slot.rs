//! The records of one hash slot.

use std::cmp::Ordering;

use triomphe::Arc;

use super::{
    record::{Name, Named, Record, Sums, compare},
    tree::Tree,
};

/// Up to this many records are stored in a flat array.
const FEW: usize = 12;

/// The records of one hash slot, in sorted order. The flat form saves one memory access per lookup compared
/// with a tree.
#[derive(Clone, Debug)]
pub(super) enum HashSlot {
    /// The occupied entries form a prefix of the array.
    Few(Arc<[Option<Record>; FEW]>),
    Many(Tree),
}

const _: () = assert!(size_of::<HashSlot>() == 16, "there are many, and most of them may be empty");

impl Default for HashSlot {
    fn default() -> Self {
        Self::Few(Arc::default())
    }
}

/// The index of `name` in the array, or its insertion point.
fn find(few: &[Option<Record>; FEW], name: &impl Named) -> Result<usize, usize> {
    for (at, record) in few.iter().enumerate() {
        let Some(record) = record else {
            return Err(at);
        };
        match compare(record, name) {
            Ordering::Less => {}
            Ordering::Equal => return Ok(at),
            Ordering::Greater => return Err(at),
        }
    }
    Err(FEW)
}

impl HashSlot {
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::Few(few) if few[0].is_none())
    }

    pub(super) fn get(&self, name: &Name<'_>) -> Option<&Record> {
        match self {
            Self::Few(few) => few.get(find(few, name).ok()?)?.as_ref(),
            Self::Many(tree) => tree.get(name),
        }
    }

    pub(super) fn get_mut(&mut self, name: &Name<'_>) -> Option<&mut Record> {
        match self {
            Self::Few(few) => {
                let at = find(few, name).ok()?;
                Arc::make_mut(few).get_mut(at)?.as_mut()
            }
            Self::Many(tree) => tree.get_mut(name),
        }
    }

    /// Stores a string. Returns the sums of the new record and of the one it replaced, if any.
    pub(super) fn put<const PARTS: usize>(
        &mut self,
        scratch: &mut Vec<u8>,
        name: &Name<'_>,
        value: [&[u8]; PARTS],
        revision: u64,
        deadline: Option<u64>,
    ) -> (Sums, Option<Sums>) {
        let present = self.get_mut(name);
        let before = present.as_ref().map(|record| record.sums());
        if let Some(present) = present {
            // The value's length is usually unchanged, so try to reuse the allocation, which already holds
            // the key.
            let is_overwritten = match value[..] {
                [value] => present.overwrite(value, revision, deadline),
                _ => false,
            };
            if !is_overwritten {
                *present = Record::new(scratch, name, value, revision, deadline);
            }
            return (present.sums(), before);
        }
        let record = Record::new(scratch, name, value, revision, deadline);
        let sums = record.sums();
        self.replace(record);
        (sums, None)
    }

    /// Stores a record and returns the one it replaced.
    pub(super) fn replace(&mut self, record: Record) -> Option<Record> {
        if let Self::Few(few) = self {
            let place = find(few, &record);
            let few = Arc::make_mut(few);
            match place {
                Ok(at) => return few[at].replace(record),
                Err(at) if few[FEW - 1].is_none() => {
                    few[at..].rotate_right(1);
                    return few[at].replace(record);
                }
                Err(_) => *self = Self::Many(Tree::of(few.iter_mut().filter_map(Option::take).collect())),
            }
        }
        match self {
            Self::Few(_) => None,
            Self::Many(tree) => tree.replace(record),
        }
    }

    pub(super) fn take(&mut self, name: &Name<'_>) -> Option<Record> {
        match self {
            Self::Few(few) => {
                let at = find(few, name).ok()?;
                let few = Arc::make_mut(few);
                let record = few[at].take();
                few[at..].rotate_left(1);
                record
            }
            Self::Many(tree) => {
                let record = tree.take(name);
                if let Some(left) = tree.leaf().filter(|left| left.len() <= FEW / 2) {
                    let few = std::array::from_fn(|at| left.get(at).cloned());
                    *self = Self::Few(Arc::new(few));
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
        let (few, many) = match self {
            Self::Few(few) => (Some(few), None),
            Self::Many(tree) => (None, Some(tree.walk(hash))),
        };
        let few = few.into_iter().flat_map(|few| few.iter().flatten());
        few.skip_while(move |record| record.hash < hash).chain(many.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{super::super::digest::key_hash, *};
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
        let behind = model.range(from..).map(|(hash, _)| *hash);
        assert!(slot.walk(from).map(|record| record.hash).eq(behind));
        for key in 0..keys {
            let text = key.to_string();
            let name = Name { hash: hash(key), key: text.as_bytes() };
            assert_eq!(slot.get(&name).unwrap().key(), text.as_bytes());
            assert!(slot.take(&name).is_some() && slot.take(&name).is_none());
        }
        assert!(slot.is_empty() && slot.iter().next().is_none());
        assert!(slot.replace(named(1)).is_none());
        assert_eq!(slot.iter().count(), 1);
    }

    /// Keys with the same hash span several leaves, and entire leaves and branches are removed.
    #[test]
    fn colliding_keys_are_found_after_their_neighbours_are_removed() {
        for (first, last) in [(0, 3), (7, 29), (20, 40), (1, 39)] {
            let (mut slot, mut model) = (HashSlot::default(), BTreeMap::new());
            for index in 0..12_000_u64 {
                let (hash, key) = (index % 40, format!("{index:05}"));
                slot.replace(record(hash, &key, index));
                model.insert((hash, key), index);
            }
            let gone: Vec<_> = model
                .range((first, String::new())..(last, String::new()))
                .map(|(name, _)| name.clone())
                .collect();
            for (hash, key) in gone {
                assert!(slot.take(&Name { hash, key: key.as_bytes() }).is_some(), "{hash} {key}");
                model.remove(&(hash, key));
            }
            assert!(
                model
                    .keys()
                    .all(|(hash, key)| slot.get(&Name { hash: *hash, key: key.as_bytes() }).is_some())
            );
            assert!(slot.iter().map(|record| record.hash).eq(model.keys().map(|(hash, _)| *hash)));
            for (hash, key) in model.keys() {
                let name = Name { hash: *hash, key: key.as_bytes() };
                assert!(slot.take(&name).is_some() && slot.replace(record(*hash, key, 1)).is_none());
            }
            assert_eq!(slot.iter().count(), model.len());
        }
    }

    fn record(hash: u64, key: &str, value: u64) -> Record {
        let name = Name { hash, key: key.as_bytes() };
        Record::new(&mut Vec::new(), &name, [&value.to_le_bytes()], 1, None)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Holds for any number of keys and any number of hash collisions.
        #[test]
        fn a_hash_slot_behaves_like_an_ordered_map(
            steps in prop::collection::vec((0..4_u8, 0..6_u64, "[a-c]{0,2}"), 0..150),
            from in 0..7_u64,
        ) {
            let (mut slot, mut model) = (HashSlot::default(), BTreeMap::new());
            for ((step, hash, key), value) in steps.into_iter().zip(0..) {
                let name = Name { hash, key: key.as_bytes() };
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

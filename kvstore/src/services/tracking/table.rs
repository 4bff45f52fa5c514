//! The tracked keys and prefixes of each client.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use bytes::Bytes;

use crate::{
    coordinator::{RequestError, invalid},
    services::clients::TrackingOptions,
};

/// Above this size, keys are evicted and their readers get an invalidation.
const MAX_BYTES: usize = 128 << 20;
/// The overhead of a key or prefix, and of each of its readers.
const BYTES_PER_KEY: usize = 200;
const BYTES_PER_READER: usize = 16;
/// The limit on the total size of one client's prefixes.
const MAX_PREFIX_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct Table {
    clients: BTreeMap<u64, Tracked>,
    /// The clients that have read each key since its last change.
    readers: BTreeMap<Bytes, BTreeSet<u64>>,
    /// The clients in broadcast mode, by prefix.
    prefixes: BTreeMap<Bytes, BTreeSet<u64>>,
    /// The number of entries in all sets of `readers`.
    items: usize,
    bytes: usize,
    last_evicted: Bytes,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Counts {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

#[derive(Debug)]
struct Tracked {
    options: TrackingOptions,
    prefixes: BTreeSet<Bytes>,
}

impl Table {
    pub(crate) fn add(
        &mut self,
        client: u64,
        options: TrackingOptions,
        prefixes: &[&[u8]],
    ) -> Result<(), RequestError> {
        let known = self.prefixes(client);
        let all = known.iter().map(|prefix| &prefix[..]).chain(prefixes.iter().copied());
        if all.map(|prefix| prefix.len() + BYTES_PER_KEY).sum::<usize>() > MAX_PREFIX_BYTES {
            return Err(invalid!("too many prefixes"));
        }
        let tracked =
            self.clients.entry(client).or_insert_with(|| Tracked { options, prefixes: BTreeSet::new() });
        tracked.options = options;
        for prefix in prefixes.iter().copied().map(Bytes::copy_from_slice) {
            tracked.prefixes.insert(prefix.clone());
            self.prefixes.entry(prefix).or_default().insert(client);
        }
        Ok(())
    }

    pub(crate) fn clients(&self) -> impl Iterator<Item = u64> {
        self.clients.keys().copied()
    }

    pub(crate) fn options(&self, client: u64) -> Option<TrackingOptions> {
        self.clients.get(&client).map(|tracked| tracked.options)
    }

    pub(crate) fn prefixes(&self, client: u64) -> Vec<Bytes> {
        let tracked = self.clients.get(&client);
        tracked.map_or_default(|tracked| tracked.prefixes.iter().cloned().collect())
    }

    /// The clients in broadcast mode that track `key`, each with its matching prefix.
    pub(crate) fn clients_with_prefix_of(&self, key: &[u8]) -> BTreeMap<u64, Bytes> {
        let prefixes = self.prefixes.iter().filter(|(prefix, _)| key.starts_with(prefix));
        prefixes
            .flat_map(|(prefix, clients)| clients.iter().map(|client| (*client, prefix.clone())))
            .collect()
    }

    pub(crate) fn counts(&self) -> Counts {
        Counts {
            clients: self.clients.len(),
            keys: self.readers.len(),
            items: self.items,
            prefixes: self.prefixes.len(),
        }
    }

    /// Removes a client and its prefixes. Its entries in `readers` remain until each key changes, and are
    /// ignored at that point.
    pub(crate) fn remove(&mut self, client: u64) {
        for prefix in self.clients.remove(&client).map_or_default(|tracked| tracked.prefixes) {
            if let Some(clients) = self.prefixes.get_mut(&prefix) {
                clients.remove(&client);
                if clients.is_empty() {
                    self.prefixes.remove(&prefix);
                }
            }
        }
    }

    pub(crate) fn record(&mut self, client: u64, key: &[u8]) {
        if !self.readers.contains_key(key) {
            self.readers.insert(Bytes::copy_from_slice(key), BTreeSet::new());
            self.bytes += key.len() + BYTES_PER_KEY;
        }
        let is_new = self.readers.get_mut(key).is_some_and(|readers| readers.insert(client));
        if is_new {
            self.items += 1;
            self.bytes += BYTES_PER_READER;
        }
    }

    /// The next key to evict while the table is too large, or has more than `max_keys` unless that is 0.
    /// Eviction goes round-robin through the keys.
    pub(crate) fn next_eviction(&mut self, max_keys: u64) -> Option<Bytes> {
        if self.bytes <= MAX_BYTES && (max_keys == 0 || self.readers.len() as u64 <= max_keys) {
            return None;
        }
        let after = (Bound::Excluded(&self.last_evicted), Bound::Unbounded);
        let next = self.readers.range::<Bytes, _>(after).next().or_else(|| self.readers.iter().next());
        self.last_evicted = next?.0.clone();
        Some(self.last_evicted.clone())
    }

    pub(crate) fn clear_readers(&mut self) {
        (self.readers, self.items, self.bytes) = Default::default();
    }

    /// Removes a key, and returns its readers.
    pub(crate) fn take_readers(&mut self, key: &[u8]) -> BTreeSet<u64> {
        let Some(readers) = self.readers.remove(key) else {
            return BTreeSet::new();
        };
        self.items -= readers.len();
        self.bytes -= key.len() + BYTES_PER_KEY + readers.len() * BYTES_PER_READER;
        readers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn the_table_stays_bounded_by_evicting_each_key_once() {
        let mut table = Table::default();
        let mut evicted = BTreeSet::new();
        let key = |number: u32| [&vec![b'k'; 1 << 20][..], &number.to_be_bytes()].concat();
        for number in 0..300 {
            table.record(number.into(), &key(number));
            while let Some(key) = table.next_eviction(0) {
                assert_eq!(table.take_readers(&key).len(), 1);
                evicted.insert(key);
            }
            assert!(table.bytes <= MAX_BYTES);
        }
        assert_eq!(evicted.len() + table.readers.len(), 300, "no key was evicted twice");
        (0..300).for_each(|number| _ = table.take_readers(&key(number)));
        assert_eq!((table.items, table.bytes), (0, 0));
    }

    #[test]
    fn removing_a_client_removes_its_prefixes() {
        let mut table = Table::default();
        table.add(1, TrackingOptions::default(), &[b"a", b"b"]).unwrap();
        table.add(2, TrackingOptions::default(), &[b"a"]).unwrap();
        assert_eq!(table.clients_with_prefix_of(b"ab"), [(1, "a".into()), (2, "a".into())].into());
        table.remove(1);
        assert_eq!(
            (table.clients_with_prefix_of(b"ab"), table.prefixes.len()),
            ([(2, "a".into())].into(), 1)
        );
        let large = vec![b'x'; MAX_PREFIX_BYTES];
        assert!(table.add(2, TrackingOptions::default(), &[&large]).is_err());
    }
}

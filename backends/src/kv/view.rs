//! Typed reads.

use std::{
    cell::{OnceCell, RefCell},
    fmt,
    marker::PhantomData,
    ops::{self, Bound, RangeBounds},
    panic::{self, AssertUnwindSafe},
    sync::Arc,
};

use bytes::Bytes;
use paxos::internal::stored;
use serde::de::DeserializeOwned;

use super::{
    allowance::Allowance,
    base::Base,
    fault::{Fault, Kind, guarded},
    key::{AsKey, Key, StartsWith},
    layers::{Cursor, Layer, Layers, Source, successor},
    record,
    store::Shared,
};

const MAX_KEY_BYTES: usize = 16 << 10;

/// A named, ordered map from `K` to `V`. Declare it as a constant; it needs no creation.
///
/// `V` may change between releases as far as serde can read the stored values. `K` cannot.
pub struct Table<K, V> {
    pub(super) name: &'static str,
    types: PhantomData<fn(K, V)>,
}

impl<K, V> Table<K, V> {
    /// # Panics
    ///
    /// Unless `name` has 1 to 255 bytes, of which none is NUL. In a constant, that is a compile error.
    pub const fn new(name: &'static str) -> Self {
        assert!(!name.is_empty() && name.len() <= 255, "a table's name must have 1 to 255 bytes");
        let mut rest = name.as_bytes();
        while let [first, others @ ..] = rest {
            assert!(*first != 0, "a table's name must not contain NUL");
            rest = others;
        }
        Self { name, types: PhantomData }
    }

    pub(super) fn locate<P>(self, key: impl AsKey<P>) -> Result<Vec<u8>, Fault> {
        let mut bytes = [self.name.as_bytes(), &[0]].concat();
        key.encode_key(&mut bytes);
        let length = bytes.len() - self.name.len() - 1;
        if length > MAX_KEY_BYTES {
            return Err(Kind::Refused.because(format!(
                "a key of table {} has {length} bytes, but the limit is {MAX_KEY_BYTES}",
                self.name
            )));
        }
        Ok(bytes)
    }

    pub(super) fn locate_range(self, keys: impl RangeBounds<K>) -> Result<ops::Range<Vec<u8>>, Fault>
    where
        K: Key,
    {
        let start = match keys.start_bound() {
            Bound::Included(key) => self.locate::<K>(key)?,
            Bound::Excluded(key) => successor(self.locate::<K>(key)?),
            Bound::Unbounded => self.locate(&())?,
        };
        Ok(start..match keys.end_bound() {
            Bound::Included(key) => successor(self.locate::<K>(key)?),
            Bound::Excluded(key) => self.locate::<K>(key)?,
            Bound::Unbounded => starting_with(self.locate(&())?).end,
        })
    }

    fn undecodable(self, what: &str) -> Fault {
        Kind::Undecodable.because(format!(
            "this release of the service cannot read table {}; start one that can: {what}",
            self.name
        ))
    }

    fn value(self, cbor: &[u8]) -> Result<V, Fault>
    where
        V: DeserializeOwned,
    {
        stored::decode(cbor).map_err(|why| self.undecodable(&why))
    }
}

/// A consistent view of all tables.
pub struct View {
    store: Arc<Shared>,
    base: Arc<Base>,
    buffered: Layers,
    /// The changes of the earlier commands of a slot, and of the current one.
    pub(super) pending: [Layer; 2],
    /// The last row that was found in `base`, because a write reads the row that it replaces.
    last_found: RefCell<(Vec<u8>, Bytes)>,
    pub(super) allowance: Allowance,
    fault: OnceCell<Fault>,
}

impl View {
    pub(super) fn of(store: &Arc<Shared>) -> Result<Self, Fault> {
        let (base, buffered) = store.pin()?;
        Ok(Self {
            store: Arc::clone(store),
            base,
            buffered,
            pending: Default::default(),
            last_found: RefCell::default(),
            allowance: Allowance::default(),
            fault: OnceCell::new(),
        })
    }

    /// The value of `key`.
    pub fn get<K: Key, V: DeserializeOwned>(&self, table: Table<K, V>, key: &K) -> Result<Option<V>, Fault> {
        self.get_by(table, key)
    }

    /// Like [`get`](Self::get), with a borrowed key such as `"ann"` or `(7, name.as_str())`.
    pub fn get_by<K, V: DeserializeOwned>(
        &self,
        table: Table<K, V>,
        key: impl AsKey<K>,
    ) -> Result<Option<V>, Fault> {
        self.recorded(|| {
            let key = table.locate(key)?;
            let record = self.read(&key)?;
            let cbor =
                record.as_ref().map(|record| record::parse(&key, record)).transpose()?.map(|row| row.1);
            let size = cbor.map_or(0, |cbor| self.allowance.size(cbor));
            self.allowance.charge(cbor.map_or(0, <[u8]>::len), key.len() + size)?;
            cbor.map(|cbor| table.value(cbor)).transpose()
        })
    }

    /// The entries whose keys are in `keys`, such as `..` or `from..to`. `.rev()` begins with the highest.
    pub fn range<K: Key, V>(&self, table: Table<K, V>, keys: impl RangeBounds<K>) -> Range<'_, K, V> {
        self.iterate(table, || table.locate_range(keys))
    }

    /// The entries whose keys are tuples that begin with the element, or the tuple of elements, `prefix`.
    pub fn with_prefix<P: Key, K: StartsWith<P>, V>(
        &self,
        table: Table<K, V>,
        prefix: &P,
    ) -> Range<'_, K, V> {
        self.iterate(table, || table.locate::<P>(prefix).map(starting_with))
    }

    /// Runs `scan`, which keeps little of what it reads, like a count or a sum. In a query, those reads do not count against the
    /// limit of 128 MiB. In a command they do, because all other commands wait for it.
    pub fn streaming<T>(&self, scan: impl FnOnce() -> T) -> T {
        self.allowance.exempt(scan)
    }

    fn iterate<K, V>(
        &self,
        table: Table<K, V>,
        keys: impl FnOnce() -> Result<ops::Range<Vec<u8>>, Fault>,
    ) -> Range<'_, K, V> {
        Range { view: self, table, cursor: Some(self.cursor(self.recorded(keys).unwrap_or_default())) }
    }

    pub(super) fn read(&self, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        match self.pending.iter().rev().find_map(|layer| layer.get(key)).or_else(|| self.buffered.get(key)) {
            Some(change) => Ok(change.clone()),
            None => self.read_base(key),
        }
    }

    fn read_base(&self, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let (last_key, last_record) = &mut *self.last_found.borrow_mut();
        if last_key != key {
            let Some(record) = self.base.get(key)? else { return Ok(None) };
            key.clone_into(last_key);
            *last_record = record.into();
        }
        Ok(Some(last_record.clone()))
    }

    pub(super) fn cursor(&self, keys: ops::Range<Vec<u8>>) -> Cursor<'_> {
        let pending = self.pending.iter().map(|layer| layer as _);
        Cursor::new(
            [&*self.base as &dyn Source].into_iter().chain(self.buffered.sources()).chain(pending).collect(),
            keys,
        )
    }

    /// Runs `access`, unless an earlier one has failed.
    pub(super) fn recorded<T>(&self, access: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        if let Some(earlier) = self.fault.get() {
            return Err(earlier.clone());
        }
        access().inspect_err(|fault| self.store.fail(self.fault.get_or_init(|| fault.clone())))
    }

    /// The result of the service's code, unless it has met a fault. It may have ignored that, or panicked in an `unwrap`.
    pub(super) fn verdict<T>(&mut self, result: std::thread::Result<T>) -> Result<T, Fault> {
        self.fault
            .take()
            .map_or_else(|| Ok(result.unwrap_or_else(|payload| panic::resume_unwind(payload))), Err)
    }

    pub(super) fn run<T>(&mut self, read: impl FnOnce(&Self) -> Result<T, Fault>) -> Result<T, Fault> {
        let result = panic::catch_unwind(AssertUnwindSafe(|| read(self)));
        self.verdict(result)?
    }
}

/// `prefix` has a byte below 0xFF, because it includes a table's name.
fn starting_with(prefix: Vec<u8>) -> ops::Range<Vec<u8>> {
    let mut end = prefix.clone();
    while end.pop_if(|byte| *byte == u8::MAX).is_some() {}
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    prefix..end
}

/// Entries of a table in the order of their keys, which are read on demand. It ends after an error.
pub struct Range<'a, K, V> {
    view: &'a View,
    table: Table<K, V>,
    cursor: Option<Cursor<'a>>,
}

/// The keys of a [`Range`].
pub struct Keys<'a, K, V>(Range<'a, K, V>);

impl<'a, K: Key, V> Range<'a, K, V> {
    /// Returns the keys alone. The values are not decoded, although the engine reads them.
    pub fn keys(self) -> Keys<'a, K, V> {
        Keys(self)
    }

    fn step<T>(
        &mut self,
        is_reverse: bool,
        size: impl Fn(&Allowance, &[u8]) -> usize,
        decode: impl Fn(Table<K, V>, &[u8]) -> Result<T, Fault>,
    ) -> Option<Result<(K, T), Fault>> {
        let cursor = self.cursor.as_mut()?;
        let entry = self.view.recorded(|| {
            let Some((key, record)) = guarded(|| cursor.next(is_reverse))? else { return Ok(None) };
            let (_, cbor) = record::parse(&key, &record)?;
            self.view.allowance.charge(cbor.len(), key.len() + size(&self.view.allowance, cbor))?;
            let value = decode(self.table, cbor)?;
            let mut rest = key.get(self.table.name.len() + 1..).unwrap_or_default();
            let key = K::decode(&mut rest)
                .filter(|_| rest.is_empty())
                .ok_or_else(|| self.table.undecodable("its keys have another type"))?;
            Ok(Some((key, value)))
        });
        self.cursor.take_if(|_| entry.is_err());
        entry.transpose()
    }
}

impl<K: Key, V: DeserializeOwned> Iterator for Range<'_, K, V> {
    type Item = Result<(K, V), Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(false, Allowance::size, Table::value)
    }

    fn last(mut self) -> Option<Self::Item> {
        self.step(true, Allowance::size, Table::value)
    }
}

impl<K: Key, V: DeserializeOwned> DoubleEndedIterator for Range<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(true, Allowance::size, Table::value)
    }
}

impl<K: Key, V> Keys<'_, K, V> {
    fn step(&mut self, is_reverse: bool) -> Option<Result<K, Fault>> {
        let entry = self.0.step(is_reverse, |_, _| 0, |_, _| Ok(()))?;
        Some(entry.map(|(key, ())| key))
    }
}

impl<K: Key, V> Iterator for Keys<'_, K, V> {
    type Item = Result<K, Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(false)
    }

    fn last(mut self) -> Option<Self::Item> {
        self.step(true)
    }
}

impl<K: Key, V> DoubleEndedIterator for Keys<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(true)
    }
}

impl<K, V> Copy for Table<K, V> {}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Table").field(&self.name).finish()
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").finish_non_exhaustive()
    }
}

impl<K, V> fmt::Debug for Range<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Range").field(&self.table).finish()
    }
}

impl<K, V> fmt::Debug for Keys<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keys").field(&self.0.table).finish()
    }
}

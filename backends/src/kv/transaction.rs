//! Typed writes, and their rollback.

use std::{
    iter, mem,
    ops::{Deref, RangeBounds},
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;
use paxos::{
    Slot,
    internal::{
        service::{Call, KeptReplies},
        stored,
    },
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    allowance::{Allowance, Reader},
    fault::{Error, Fault, Kind, guarded},
    key::{AsKey, Key},
    layers::successor,
    record::{self, Header, Sums},
    store::{CHANGE_BYTES, Store},
    view::{Table, View},
};

/// Whether a command succeeds depends on these, so they cannot change.
pub(super) const MAX_VALUE_BYTES: usize = 64 << 20;
const MAX_COMMAND_BYTES: usize = 256 << 20;
/// How many keys of a range are read before they are deleted.
const DELETION_BATCH: usize = 1_024;

/// The changes of one command. It is also a [`View`], which includes them.
#[derive(Debug)]
pub struct Transaction {
    view: View,
    sums: Sums,
    /// Of the current command.
    bytes: usize,
}

impl Transaction {
    pub(super) fn begin(store: &Store) -> Result<Self, Fault> {
        store.throttle()?;
        Ok(Self { view: View::of(&store.shared)?, sums: store.header.sums, bytes: 0 })
    }

    /// Sets the value of `key`.
    pub fn put<K: Key, V: Serialize + DeserializeOwned>(
        &mut self,
        table: Table<K, V>,
        key: &K,
        value: &V,
    ) -> Result<(), Fault> {
        self.put_by(table, key, value)
    }

    /// Like [`put`](Self::put), with a borrowed key.
    pub fn put_by<K, V: Serialize + DeserializeOwned>(
        &mut self,
        table: Table<K, V>,
        key: impl AsKey<K>,
        value: &V,
    ) -> Result<(), Fault> {
        let (key, value, record) = self.view.recorded(|| {
            let key = table.locate(key)?;
            let refused = |why| Kind::Refused.because(format!("a value for table {} {why}", table.name));
            let (bytes, digest) =
                stored::encode(value).map_err(|why| refused(format!("cannot be stored: {why}")))?;
            if bytes.len() > MAX_VALUE_BYTES {
                return Err(refused(format!(
                    "has {} bytes, but the limit is {MAX_VALUE_BYTES}",
                    bytes.len()
                )));
            }
            let hash = record::row_hash(&key, digest);
            let record = record::of_row(&key, hash, &bytes);
            Ok((key, (hash, bytes), record))
        })?;
        // A fault rolls the command back.
        self.sums.add(&key, (value.0, &value.1));
        self.change(key, Some(record)).map(drop)
    }

    /// Removes `key`, and returns whether it existed.
    pub fn delete<K: Key, V>(&mut self, table: Table<K, V>, key: &K) -> Result<bool, Fault> {
        self.delete_by(table, key)
    }

    /// Like [`delete`](Self::delete), with a borrowed key.
    pub fn delete_by<K, V>(&mut self, table: Table<K, V>, key: impl AsKey<K>) -> Result<bool, Fault> {
        self.change(self.view.recorded(|| table.locate(key))?, None)
    }

    /// Removes the entries whose keys are in `keys`, and returns their number. It costs as much as deleting each.
    pub fn delete_range<K: Key, V>(
        &mut self,
        table: Table<K, V>,
        keys: impl RangeBounds<K>,
    ) -> Result<u64, Fault> {
        let mut rest = self.view.recorded(|| table.locate_range(keys))?;
        let mut count = 0;
        loop {
            let mut cursor = self.view.cursor(rest.clone());
            let entries = iter::from_fn(|| guarded(|| cursor.next(false)).transpose());
            let keys = entries.take(DELETION_BATCH).map(|entry| Ok(entry?.0.to_vec()));
            let batch: Vec<_> = self.view.recorded(|| keys.collect())?;
            let Some(last) = batch.last() else { return Ok(count) };
            rest.start = successor(last.clone());
            for key in batch {
                count += u64::from(self.change(key, None)?);
            }
        }
    }

    fn change(&mut self, key: Vec<u8>, record: Option<Bytes>) -> Result<bool, Fault> {
        self.bytes += CHANGE_BYTES + key.len() + record.as_ref().map_or(0, Bytes::len);
        let replaced = self.view.recorded(|| {
            if self.bytes > MAX_COMMAND_BYTES {
                return Err(Kind::Refused
                    .because(format!("the command changes more than {MAX_COMMAND_BYTES} bytes; split it")));
            }
            self.view
                .read(&key)?
                .map(|old| record::parse(&key, &old).map(|old| self.sums.remove(&key, old)))
                .transpose()
        })?;
        if replaced.is_some() || record.is_some() {
            self.view.pending[1].insert(key.into(), record);
        }
        Ok(replaced.is_some())
    }

    /// Runs a command, and keeps its changes if it succeeds. The outer error is a fault of this replica.
    pub(super) fn run<T, R>(
        &mut self,
        reader: Reader,
        command: impl FnOnce(&mut Self) -> Result<T, Error<R>>,
    ) -> Result<Result<T, Error<R>>, Fault> {
        let sums = self.sums;
        self.bytes = 0;
        self.view.allowance = Allowance::of(reader);
        let result = catch_unwind(AssertUnwindSafe(|| command(self)));
        self.view.allowance = Allowance::default();
        let outcome = match self.view.verdict(result) {
            Err(fault) if fault.kind == Kind::Refused => Err(fault.into()),
            verdict => verdict?,
        };
        let [earlier, own] = &mut self.view.pending;
        if outcome.is_ok() {
            earlier.extend(mem::take(own));
        } else {
            own.clear();
            self.sums = sums;
        }
        Ok(outcome)
    }

    pub(super) fn keep_reply(&mut self, call: &Call<'_>, reply: &[u8]) {
        let key = record::reply_key(call.logged.slot, call.id);
        let record = record::seal(&key, reply.into());
        self.view.pending[0].insert(key.into(), Some(record));
    }

    pub(super) fn forget_replies(&mut self, replies: &KeptReplies) -> Result<(), Fault> {
        let released =
            replies.released().iter().map(|(slot, id)| (record::reply_key(*slot, id).into(), None));
        self.view.pending[0].extend(released);
        let Some(slots) = replies.obsolete() else { return Ok(()) };
        let mut cursor =
            self.view.cursor(record::reply_key(slots.start, "")..record::reply_key(slots.end, ""));
        let mut deletions = Vec::new();
        while let Some((key, _)) = self.view.recorded(|| guarded(|| cursor.next(false)))? {
            deletions.push((key, None));
        }
        self.view.pending[0].extend(deletions);
        Ok(())
    }

    pub(super) fn commit(mut self, store: &mut Store, applied: Slot) {
        let changes = mem::take(&mut self.view.pending[0]);
        // Without a view of it, the buffer is changed in place.
        drop(self.view);
        store.write(changes, Header { applied, sums: self.sums, ..store.header });
    }
}

impl Deref for Transaction {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

//! Typed reads, for a server that combines the results of several groups or acts on them.

use bytes::{Bytes, BytesMut};

use crate::commands::generic::{ScanOptions, random_key, scan_page};
use crate::dispatch::{Dispatcher, Ready, probe};
use crate::exec::{Context, Dispatch, Operation};
use crate::spec::{CommandError, HASH_SLOTS, Header, Watch, codec};
use crate::store::{Cursor, Record, Store};

/// Read access to one database of a group. See [`Machine::database`](crate::Machine::database).
#[derive(Clone, Copy, Debug)]
pub struct Database<'a> {
    pub(super) store: &'a Store,
    pub(super) header: Header,
}

/// One page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Where the next page starts. After the last page, this is the start of the scan's `end_slot`.
    pub next: Cursor,
    /// The keys that match.
    pub keys: Vec<Bytes>,
}

impl Database<'_> {
    fn context(&self) -> Context<'_> {
        Context::for_query(self.store, self.header, fastrand::u64(..))
    }

    /// The number of keys, including those that have expired but are still stored.
    pub fn key_count(&self) -> u64 {
        self.context().keyspace().len()
    }

    /// What `EXEC` needs to find out whether `key` has changed since now.
    pub fn watch(&self, key: &[u8]) -> Watch {
        match self.store.get(self.header.database, key).map(Record::revision) {
            written if !self.store.behavior().remembers_removals => Watch::Revision(written.unwrap_or(0)),
            Some(_) => Watch::Present(self.store.revision()),
            None => Watch::Missing(self.store.revision()),
        }
    }

    /// The bytes that a key counts for in [`used_memory`](crate::eviction::UsageTracker::used_memory).
    pub fn memory_usage(&self, key: &[u8]) -> Option<usize> {
        self.context().get(key).map(|record| record.footprint() as usize)
    }

    /// A random key.
    pub fn random_key(&self) -> Option<Bytes> {
        random_key(&self.context(), fastrand::u64(..)).map(Bytes::copy_from_slice)
    }

    /// The next page of the keys in the hash slots below `end_slot`. `options` are those of `SCAN`.
    pub fn scan<'o>(
        &self,
        from: Cursor,
        end_slot: u16,
        options: impl IntoIterator<Item = &'o [u8]>,
    ) -> Result<Page, CommandError> {
        let ctx = self.context();
        let (next, keys) = codec::with_operands(options, |options| {
            scan_page(&ctx, from, end_slot.min(HASH_SLOTS), &ScanOptions::parse(options)?)
        })?;
        Ok(Page { next, keys: keys.into_iter().map(Bytes::copy_from_slice).collect() })
    }

    /// The ID that `$` stands for in `XREAD`.
    pub fn last_stream_id(&self, key: &[u8]) -> Result<String, CommandError> {
        Ok(self.context().stream(key)?.unwrap_or_default().metadata().last.to_string())
    }

    /// Executes an operation that only reads, and returns its reply in RESP3.
    pub fn query<'o>(
        &self,
        operation: &Operation,
        operands: impl IntoIterator<Item = &'o [u8]>,
    ) -> Result<Bytes, CommandError> {
        let mut reply = BytesMut::new();
        codec::with_operands(operands, |operands| {
            Dispatcher.execute(&mut self.context(), operation, operands, &mut reply)
        })?;
        Ok(reply.freeze())
    }

    /// The keys from which a blocking write command could take something now, or the error with which it
    /// would fail. `args` starts with the command's name. An empty result means that the command would block.
    pub fn probe(&self, args: &[impl AsRef<[u8]>]) -> Result<Vec<Ready>, CommandError> {
        codec::with_operands(args.iter().map(AsRef::as_ref), |args| {
            probe(&Dispatcher, &self.context(), args, &mut BytesMut::new())
        })
    }
}

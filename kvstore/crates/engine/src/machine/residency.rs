//! Predicts whether a command has to read the disk, so that it runs where waiting delays the fewest others.
//!
//! A wrong prediction only costs time: the command then reads the disk wherever it runs.

use std::{sync::OnceLock, thread};

use bytes::{Bytes, BytesMut};
use paxos::ApplyCommand;

use crate::dispatch::{answer_query, apply_entry, registry};
use crate::exec::{EventBuffer, Loads, LookupCounters, Operation};
use crate::op;
use crate::spec::{Header, Keys, Operands, codec};
use crate::store::{
    Record, Store,
    tier::{catch_disk_errors, load_at_most, would_wait},
};

/// A query that uses more blobs than this is assumed to read the disk. This also bounds the work that a
/// trial run duplicates.
const MAX_BLOBS_PER_QUERY: usize = 64;

/// A prefetch stops after this much. Its copy of the store keeps every page that it changes in memory, and
/// the cache would not keep much more for the write anyway.
const MAX_PREFETCH_BYTES: usize = 16 << 20;

/// The fewest reads that are worth a thread of their own.
const READS_PER_LOADER: usize = 8;

const MAX_LOADERS: usize = 8;

struct Call<'a> {
    header: Header,
    operation: &'static Operation,
    operands: Operands<'a>,
}

impl<'a> Call<'a> {
    fn decode(entry: &'a [u8]) -> Option<Self> {
        let (header, mut code, mut operands) = codec::decode_with_header(entry).ok()?;
        if code == op::EVAL_AS.code {
            // The script of a restricted user follows the user's grant and the script's own opcode.
            code = str::from_utf8(operands.nth(1)?).ok()?.parse().ok()?;
        }
        Some(Self { header, operation: registry::by_opcode(code)?, operands })
    }

    /// Tests this call or, for a transaction, its commands. A watched key may be mistaken for a command.
    fn any(&self, mut test: impl FnMut(&Self) -> bool) -> bool {
        if self.operation.code == op::EXEC.code {
            return self.operands.clone().filter_map(Self::decode).any(|queued| test(&queued));
        }
        test(self)
    }

    fn loads(&self) -> Loads {
        self.operation.loads_of(self.operands.clone())
    }

    fn may_read_values(&self) -> bool {
        !self.operation.command.keys.is_none() && !matches!(self.loads(), Loads::Nothing)
    }

    /// Tests the records of the declared keys that exist.
    fn all_records<'s>(&self, store: &'s Store, mut test: impl FnMut(&'s Record) -> bool) -> bool {
        let keyspace = store.database(self.header.database);
        let keys = self.operation.command.keys;
        let passes = |key: &[u8]| keyspace.get(key).is_none_or(&mut test);
        if keys == Keys::ONE {
            return self.operands.clone().take(1).all(passes);
        }
        let args: Vec<&[u8]> = [&b""[..]].into_iter().chain(self.operands.clone()).collect();
        let argument = |at: usize| args.get(at).copied().unwrap_or_default();
        keys.positions(args.len(), argument).map(argument).all(passes)
    }

    fn may_miss(&self, store: &Store) -> bool {
        self.any(|call| {
            let loads = call.loads();
            let is_cached = |record: &Record| match loads {
                // Otherwise, a push of many elements repacks the whole list.
                Loads::Edge(edge) if store.behavior().shares_leaves => record.is_cached_at(edge),
                _ => record.is_cached(),
            };
            call.may_read_values() && !call.all_records(store, is_cached)
        })
    }
}

/// Whether an encoded write may read the value of one of its keys. If not, there is nothing to
/// [prefetch](crate::Machine::prefetch).
pub fn may_read_values(entry: &[u8]) -> bool {
    Call::decode(entry).is_some_and(|call| call.any(Call::may_read_values))
}

/// Whether applying `entry` may read the disk. Unreliable for scripts, which may use undeclared keys.
pub(super) fn entry_may_miss(store: &Store, entry: &[u8]) -> bool {
    let Some(call) = Call::decode(entry) else { return false };
    matches!(call.loads(), Loads::Undeclared) || call.may_miss(store)
}

/// Whether answering `query` may read the disk. This may run the query, so do not call it for slow ones.
pub(super) fn query_may_miss(store: &Store, query: &[u8]) -> bool {
    let Some(call) = Call::decode(query) else { return false };
    // Transactions and other internal operations do not declare their keys.
    if !call.operation.command.name.is_empty() && call.all_records(store, Record::is_cached) {
        return false;
    }
    if matches!(call.loads(), Loads::Anywhere) {
        return true;
    }
    // Only the command knows which leaves it needs, so try it.
    would_wait(MAX_BLOBS_PER_QUERY, || {
        answer_query(store, None, query, 0, &LookupCounters::default(), &mut BytesMut::new())
    })
}

/// Reads the single-blob values that `commands` need into the cache, several at once. Commands are applied
/// one by one, so they would otherwise leave most of the disk's throughput unused.
pub(super) fn load_in_parallel(store: &Store, commands: &[ApplyCommand]) {
    if commands.len() < 2 * READS_PER_LOADER {
        return;
    }
    let mut loads = Vec::new();
    for call in
        commands.iter().filter_map(|command| Call::decode(&command.payload)).filter(Call::may_read_values)
    {
        call.all_records(store, |record| {
            loads.extend(record.loader());
            true
        });
    }
    let threads = MAX_LOADERS.min(loads.len() / READS_PER_LOADER);
    if threads < 2 {
        return;
    }
    thread::scope(|scope| {
        for share in loads.chunks(loads.len().div_ceil(threads)) {
            // If the thread cannot start or a read fails, the command reads its value itself.
            let load = move || catch_disk_errors(|| share.iter().for_each(|load| load()));
            let _ = thread::Builder::new().name("load-values".into()).spawn_scoped(scope, load);
        }
    });
}

/// Loads the values that some writes will need. See [`Machine::prefetch`](crate::Machine::prefetch).
#[derive(Debug)]
pub struct Prefetch {
    store: Store,
    entries: Vec<Bytes>,
}

impl Prefetch {
    pub(super) fn new(store: &Store, entries: &[Bytes]) -> Option<Self> {
        let may_miss = |entry: &&Bytes| Call::decode(entry).is_some_and(|call| call.may_miss(store));
        let entries: Vec<_> = entries.iter().filter(may_miss).cloned().collect();
        (!entries.is_empty()).then(|| Self { store: store.clone(), entries })
    }

    /// Executes the writes on a private copy of the store, which reads their values into the cache. Blocks.
    pub fn run(self) {
        let Self { mut store, entries } = self;
        store.set_disk(None);
        store.tracker = OnceLock::new();
        let apply = || {
            for entry in entries {
                let _ = apply_entry(&mut store, &mut EventBuffer::default(), &entry, &mut BytesMut::new());
            }
        };
        // A failed read marks the group as damaged, which halts it.
        let _ = catch_disk_errors(|| load_at_most(MAX_PREFETCH_BYTES, apply));
    }
}

//! Predicts whether a command has to read the disk, so that it runs where waiting delays the fewest others.
//!
//! A wrong prediction only costs time: the command then reads the disk wherever it runs.

use bytes::{Bytes, BytesMut};
use kvstore_resp::is;

use crate::dispatch::{answer_query, apply_entry, registry};
use crate::exec::{EventBuffer, LookupCounters, Operation};
use crate::op;
use crate::spec::{Header, Keys, Opcode, Operands, codec};
use crate::store::{
    Store,
    tier::{catch_disk_errors, without_waiting},
};

/// A write to a value of more blobs than this is assumed to read the disk.
const MAX_CHECKED_BLOBS: usize = 16;

/// Commands that replace or delete values without reading them.
const BLIND_WRITES: [Opcode; 6] =
    [op::DEL.code, op::MSET.code, op::MSETNX.code, op::PSETEX.code, op::SETEX.code, op::SETNX.code];

/// Queries that may read other leaves each time.
const RANDOM_READS: [Opcode; 3] = [op::HRANDFIELD.code, op::SRANDMEMBER.code, op::ZRANDMEMBER.code];

struct Call<'a> {
    header: Header,
    operation: &'static Operation,
    operands: Operands<'a>,
}

impl<'a> Call<'a> {
    fn decode(entry: &'a [u8]) -> Option<Self> {
        let (header, code, operands) = codec::decode_with_header(entry).ok()?;
        Some(Self { header, operation: registry::by_opcode(code)?, operands })
    }

    /// Tests this call or, for a transaction, its commands. A watched key may be mistaken for a command.
    fn any(&self, mut test: impl FnMut(&Self) -> bool) -> bool {
        if self.operation.code == op::EXEC.code {
            return self.operands.clone().filter_map(Self::decode).any(|queued| test(&queued));
        }
        test(self)
    }

    fn may_read_values(&self) -> bool {
        let keeps_blind = |option: &[u8]| {
            option.first().is_some_and(u8::is_ascii_digit)
                || ["NX", "XX", "EX", "PX", "EXAT", "PXAT", "KEEPTTL"].iter().any(|word| is(option, word))
        };
        if self.operation.code == op::SET.code {
            return !self.operands.clone().skip(2).all(keeps_blind);
        }
        !self.operation.command.keys.is_none() && !BLIND_WRITES.contains(&self.operation.code)
    }

    /// Whether the values of all declared keys are known to be in memory.
    fn is_cached(&self, store: &Store, max_blobs: usize) -> bool {
        let (keyspace, keys) = (store.database(self.header.database), self.operation.command.keys);
        let is_cached = |key| keyspace.get(key).is_none_or(|record| record.is_cached(max_blobs));
        if keys == Keys::ONE {
            return self.operands.clone().take(1).all(is_cached);
        }
        let args: Vec<&[u8]> = [&b""[..]].into_iter().chain(self.operands.clone()).collect();
        let argument = |at: usize| args.get(at).copied().unwrap_or_default();
        keys.positions(args.len(), argument).map(argument).all(is_cached)
    }

    fn may_miss(&self, store: &Store) -> bool {
        self.any(|call| call.may_read_values() && !call.is_cached(store, MAX_CHECKED_BLOBS))
    }
}

/// Whether an encoded write may read the value of one of its keys. If not, there is nothing to
/// [prefetch](crate::Machine::prefetch).
pub fn may_read_values(entry: &[u8]) -> bool {
    Call::decode(entry).is_some_and(|call| call.any(Call::may_read_values))
}

/// Whether applying `entry` may read the disk, apart from the undeclared keys of a script.
pub(super) fn entry_may_miss(store: &Store, entry: &[u8]) -> bool {
    // `TICK` removes expired fields from hashes, and `UPGRADE` converts long strings.
    let names_no_keys = |code| code == op::TICK.code || code == op::UPGRADE.code;
    Call::decode(entry).is_some_and(|call| names_no_keys(call.operation.code) || call.may_miss(store))
}

/// Whether answering `query`, which must not be slow otherwise, reads the disk.
pub(super) fn query_misses(store: &Store, query: &[u8]) -> bool {
    let Some(call) = Call::decode(query) else { return false };
    let Operation { code, command, .. } = call.operation;
    // Transactions and other internal operations do not declare their keys.
    if !command.name.is_empty() && call.is_cached(store, 1) {
        return false;
    }
    if *code == op::GET.code && !call.is_cached(store, MAX_CHECKED_BLOBS) || RANDOM_READS.contains(code) {
        return true;
    }
    // Only the command knows which leaves it needs, so try it.
    without_waiting(|| answer_query(store, None, query, 0, &LookupCounters::default(), &mut BytesMut::new()))
        .is_none()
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
        // A failed read has marked the group as damaged, and the writes will fail again when they are applied.
        let _ = catch_disk_errors(|| {
            for entry in entries {
                let _ = apply_entry(&mut store, &mut EventBuffer::default(), &entry, &mut BytesMut::new());
            }
        });
    }
}

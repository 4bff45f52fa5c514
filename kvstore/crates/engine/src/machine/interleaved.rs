//! Reads that run between two log entries.
//!
//! In a pipeline such as `SET`, `GET`, `SET`, the read must see the first write and not the second. Instead
//! of committing twice, the server tags the first write and registers the read with its local replica, which
//! runs it right after applying that write. The read never enters the log, and other replicas ignore the tag.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::{Bytes, BytesMut};

use crate::{
    dispatch::answer_query,
    exec::LookupCounters,
    store::{
        Store,
        tier::{catch_disk_errors, without_waiting},
    },
};

/// Once the replies of a batch reach this size, further reads get a clone of the store and run on demand.
const MAX_EAGER_BYTES: usize = 1 << 20;
/// Each read of the batch raises that size by this much, which is less than a clone takes.
const EAGER_BYTES_PER_READ: usize = 1 << 10;

/// A tag is a random batch ID, with the position of the write in its low bits.
const POSITION_MASK: u64 = u16::MAX as u64;

/// The batches of reads that wait for writes on one replica. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct InterleavedReads(Arc<Mutex<HashMap<u64, Arc<Mutex<Reads>>>>>);

#[derive(Debug, Default)]
struct Reads {
    /// Sorted by the position of the write that each one follows.
    queue: VecDeque<(u16, Read)>,
    eager_bytes: usize,
}

#[derive(Debug)]
enum Read {
    Waiting(Bytes),
    Answered(Bytes),
    Deferred(Bytes, Box<Store>, LookupCounters),
}

impl InterleavedReads {
    /// Starts a batch, which stays registered until it is dropped.
    pub fn batch(&self) -> ReadBatch {
        let batch =
            ReadBatch { id: fastrand::u64(..) & !POSITION_MASK, reads: Arc::default(), owner: self.clone() };
        lock(&self.0).insert(batch.id, Arc::clone(&batch.reads));
        batch
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    /// Runs the reads that follow the write with this tag, which has just been applied to `store`.
    #[cold]
    pub(super) fn run_after(&self, tag: u64, store: &Store, lookups: &LookupCounters) {
        let Some(reads) = lock(&self.0).get(&(tag & !POSITION_MASK)).cloned() else { return };
        let Reads { queue, eager_bytes } = &mut *lock(&reads);
        let position = tag as u16;
        let max_eager_bytes = MAX_EAGER_BYTES + queue.len() * EAGER_BYTES_PER_READ;
        let first = queue.partition_point(|(after, _)| *after < position);
        for (_, read) in queue.range_mut(first..).take_while(|(after, _)| *after == position) {
            let Read::Waiting(query) = read else { continue };
            // A read that needs the disk is deferred too, so that it does not delay the following writes.
            let reply = match store.has_unloaded_values() {
                _ if *eager_bytes >= max_eager_bytes => None,
                true => without_waiting(|| answer(store, query, lookups)),
                false => Some(answer(store, query, lookups)),
            };
            *read = if let Some(reply) = reply {
                *eager_bytes += reply.len();
                Read::Answered(reply)
            } else {
                Read::Deferred(query.clone(), Box::new(store.clone()), lookups.clone())
            };
        }
    }
}

/// The reads between the writes of one batch.
#[derive(Debug)]
pub struct ReadBatch {
    id: u64,
    reads: Arc<Mutex<Reads>>,
    owner: InterleavedReads,
}

impl ReadBatch {
    /// Adds a query after the write at `position`, which must not precede that of an earlier call. Returns
    /// the tag that this write must carry as its [`client`](crate::codec::Header::client).
    pub fn push(&self, position: u16, query: Bytes) -> u64 {
        lock(&self.reads).queue.push_back((position, Read::Waiting(query)));
        self.id | u64::from(position)
    }

    /// Removes the first read, and returns its reply. `None` if this replica has not executed its write: that
    /// failed, or arrived as part of a snapshot. Also `None` if a value could not be read from disk.
    pub fn pop(&self) -> Option<Bytes> {
        let (_, read) = lock(&self.reads).queue.pop_front()?;
        match read {
            Read::Waiting(_) => None,
            Read::Answered(reply) => Some(reply),
            Read::Deferred(query, store, lookups) => {
                catch_disk_errors(|| answer(&store, &query, &lookups)).ok()
            }
        }
    }

    /// Whether the next [`pop`](Self::pop) may have to read the disk.
    pub fn pop_may_block(&self) -> bool {
        let reads = lock(&self.reads);
        matches!(reads.queue.front(), Some((_, Read::Deferred(_, store, _))) if store.has_unloaded_values())
    }
}

impl Drop for ReadBatch {
    fn drop(&mut self) {
        lock(&self.owner.0).remove(&self.id);
    }
}

fn answer(store: &Store, query: &[u8], lookups: &LookupCounters) -> Bytes {
    let mut reply = BytesMut::new();
    answer_query(store, None, query, fastrand::u64(..), lookups, &mut reply);
    reply.freeze()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use paxos::{ApplyCommand, Ballot, Chosen, ProposalId, Slot, StateMachine as _};

    use super::*;
    use crate::{Machine, codec, op};

    #[test]
    fn each_read_sees_exactly_the_writes_before_it() {
        let mut machine = Machine::default();
        let batch = machine.interleaved_reads().batch();
        let values = b"abcd".map(|byte| vec![byte; MAX_EAGER_BYTES * 2 / 3]);
        let mut commands = Vec::new();
        for (position, value) in (0..).zip(&values) {
            let client = Some(batch.push(position, codec::encoded(0, op::GET.code, [&b"k"[..]]).freeze()));
            let header = codec::Header { client, ..Default::default() };
            let payload = codec::encoded_with(header, 0, op::SET.code, [&b"k"[..], value]).freeze();
            commands.push(ApplyCommand {
                slot: Slot(1),
                ballot: Ballot::ZERO,
                id: ProposalId::default(),
                payload,
            });
        }
        // The first write is never applied.
        machine.apply(Chosen { upto: Slot(1), commands: &commands[1..] }, &mut Vec::new()).unwrap();
        assert!(matches!(lock(&batch.reads).queue.back(), Some((_, Read::Deferred(..)))));
        assert_eq!(batch.pop(), None);
        for value in &values[1..] {
            assert!(batch.pop().unwrap().ends_with(&[value, &b"\r\n"[..]].concat()));
        }
        drop(batch);
        assert!(machine.interleaved_reads().is_empty());
    }
}

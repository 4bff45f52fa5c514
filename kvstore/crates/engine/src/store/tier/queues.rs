//! The contents of the value cache, and the order in which they are unloaded.
//!
//! The policy is S3-FIFO. A blob that is read from disk enters the short *probation* queue, and is unloaded
//! when it reaches the head, unless it was used again. A scan therefore displaces at most a tenth of the
//! cache. The *main* queue holds blobs that were written, used again, or read again soon after they were
//! unloaded. Each use lets a blob pass through that queue once more, up to [`MAX_USES`] times.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use kvstore_blobs::BlobId;
use triomphe::Arc;

use crate::store::size_class::allocation;

pub(crate) type Buffer = Arc<Vec<u8>>;

/// The memory of an entry in addition to its bytes.
const ENTRY_BYTES: u64 = size_of::<Entry>() as u64 + 32;

const MAX_USES: u8 = 3;

/// The most entries that one call visits, which bounds the time for which it holds the cache's lock.
const MAX_VISITS: usize = 1_024;

/// The part of a blob's handle that belongs to the cache. It is modified only under the cache's lock.
#[derive(Default)]
pub(super) struct Ticket {
    /// The index of the blob's entry. It is stale if that entry has another id.
    index: AtomicU32,
    /// The clock in KiB when the blob was last read from disk, or 0.
    read_at: AtomicU32,
    /// `None` unless the blob is a page of a larger value.
    pub(super) siblings: Option<UnloadedPages>,
}

impl Ticket {
    pub(super) fn new(siblings: Option<UnloadedPages>) -> Self {
        Self { siblings, ..Self::default() }
    }
}

/// The number of pages of one table or long string that are not in memory. It shows in constant time that a
/// large value is fully cached. Copies of the value share it, so it may count too many pages.
#[derive(Clone, Default)]
pub(super) struct UnloadedPages(Arc<AtomicU32>);

impl UnloadedPages {
    pub(super) fn is_zero(&self) -> bool {
        self.0.load(Relaxed) == 0
    }

    pub(super) fn increment(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    fn decrement(&self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// Each queue is a circular list, whose sentinel is the entry at this index.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Queue {
    Probation = 0,
    Main = 1,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Only in memory.
    Dirty,
    Writing,
    /// Also on disk.
    Clean,
}

struct Entry {
    id: BlobId,
    /// `None` in a sentinel or a free entry.
    bytes: Option<Buffer>,
    siblings: Option<UnloadedPages>,
    /// The clock when the entry was added.
    added_at: u64,
    previous: u32,
    next: u32,
    queue: Queue,
    state: State,
    uses: u8,
}

/// A dirty blob that is being written. Pass it to [`Queues::end_write`] afterwards.
pub(super) struct Write {
    index: u32,
    pub(super) id: BlobId,
    pub(super) bytes: Buffer,
}

pub(super) struct Queues {
    capacity: u64,
    entries: Vec<Entry>,
    free: Vec<u32>,
    /// The size of each queue.
    bytes: [u64; 2],
    /// A logical clock: the total size of all entries ever added.
    clock: u64,
    /// The number of live blobs that have no entry.
    unloaded: u64,
}

/// The memory that caching `bytes` takes. Blobs are freed in no particular order, which leaves holes in the
/// allocator's pages, and mimalloc reuses a full page only once an eighth of it is free.
fn size(bytes: &Buffer) -> u64 {
    let block = allocation(bytes.capacity()) as u64;
    block + block / 8 + ENTRY_BYTES
}

impl Queues {
    pub(super) fn new(capacity: u64) -> Self {
        let sentinel = |queue| Entry {
            id: BlobId::new(0, 0),
            bytes: None,
            siblings: None,
            added_at: 0,
            previous: queue as u32,
            next: queue as u32,
            queue,
            state: State::Clean,
            uses: 0,
        };
        let entries = [Queue::Probation, Queue::Main].map(sentinel).into();
        Self { capacity, entries, free: Vec::new(), bytes: [0; 2], clock: 0, unloaded: 0 }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes[0] + self.bytes[1]
    }

    pub(super) const fn unloaded(&self) -> u64 {
        self.unloaded
    }

    /// Counts a blob that is only on disk.
    pub(super) fn count_unloaded(&mut self, siblings: Option<&UnloadedPages>) {
        self.unloaded += 1;
        siblings.inspect(|siblings| siblings.increment());
    }

    /// Stops counting a blob that was only on disk.
    fn uncount_unloaded(&mut self, ticket: &Ticket) {
        self.unloaded -= 1;
        ticket.siblings.iter().for_each(UnloadedPages::decrement);
    }

    fn find(&mut self, id: BlobId, index: u32) -> Option<&mut Entry> {
        self.entries.get_mut(index as usize).filter(|entry| entry.id == id && entry.bytes.is_some())
    }

    pub(super) fn contains(&mut self, id: BlobId, ticket: &Ticket) -> bool {
        self.find(id, ticket.index.load(Relaxed)).is_some()
    }

    pub(super) fn peek(&mut self, id: BlobId, ticket: &Ticket) -> Option<Buffer> {
        self.find(id, ticket.index.load(Relaxed))?.bytes.clone()
    }

    /// Like [`peek`](Self::peek), and counts a use.
    pub(super) fn get(&mut self, id: BlobId, ticket: &Ticket) -> Option<Buffer> {
        let clock = self.clock;
        let burst = self.capacity / 256;
        let entry = self.find(id, ticket.index.load(Relaxed))?;
        // A scan with a small `COUNT` reads each leaf several times in a row. Such repeated reads must not
        // promote the leaf out of probation.
        if entry.queue == Queue::Main || clock - entry.added_at > burst {
            entry.uses = MAX_USES.min(entry.uses + 1);
        }
        entry.bytes.clone()
    }

    /// Adds a new blob.
    pub(super) fn insert(&mut self, id: BlobId, ticket: &Ticket, bytes: Buffer) {
        self.add(id, ticket, bytes, Queue::Main, State::Dirty);
    }

    /// Adds a blob that was read from disk, unless that exceeds `limit` or another thread has added it.
    pub(super) fn admit(&mut self, id: BlobId, ticket: &Ticket, bytes: Buffer, limit: u64) {
        if self.bytes() + size(&bytes) > limit || self.contains(id, ticket) {
            return;
        }
        let now = (self.clock >> 10) as u32 | 1;
        let before = ticket.read_at.swap(now, Relaxed);
        let is_recent = before != 0 && u64::from(now.wrapping_sub(before)) <= self.capacity >> 10;
        self.add(id, ticket, bytes, if is_recent { Queue::Main } else { Queue::Probation }, State::Clean);
        self.uncount_unloaded(ticket);
    }

    fn add(&mut self, id: BlobId, ticket: &Ticket, bytes: Buffer, queue: Queue, state: State) {
        self.clock += size(&bytes);
        let entry = Entry {
            id,
            bytes: Some(bytes),
            siblings: ticket.siblings.clone(),
            added_at: self.clock,
            previous: 0,
            next: 0,
            queue,
            state,
            uses: 0,
        };
        let index = self.free.pop().unwrap_or(self.entries.len() as u32);
        match self.entries.get_mut(index as usize) {
            Some(free) => *free = entry,
            None => self.entries.push(entry),
        }
        self.link(index, queue);
        ticket.index.store(index, Relaxed);
    }

    /// Forgets a blob that nothing refers to. Returns whether it is on disk, or about to be.
    pub(super) fn remove(&mut self, id: BlobId, ticket: &Ticket) -> bool {
        let index = ticket.index.load(Relaxed);
        let Some(state) = self.find(id, index).map(|entry| entry.state) else {
            self.uncount_unloaded(ticket);
            return true;
        };
        self.discard(index);
        state != State::Dirty
    }

    /// Unloads clean blobs, and begins to write dirty ones, until the rest would fit in `target` bytes. May
    /// stop early, so call it in a loop. No other write may be in progress.
    pub(super) fn evict(&mut self, target: u64) -> Vec<Write> {
        let mut writes = Vec::new();
        let mut writing_bytes = 0;
        for _ in 0..MAX_VISITS {
            if self.bytes() - writing_bytes <= target {
                break;
            }
            let [probation, main] = self.bytes;
            let queue = if probation > self.capacity / 10 || main == writing_bytes {
                Queue::Probation
            } else {
                Queue::Main
            };
            let index = self.entries[queue as usize].next;
            let entry = &mut self.entries[index as usize];
            match entry.state {
                State::Writing => {}
                _ if entry.uses > 0 => entry.uses -= 1,
                State::Clean => {
                    self.unload(index);
                    continue;
                }
                State::Dirty => {
                    writing_bytes += entry.bytes.as_ref().map_or(0, size);
                    writes.extend(self.begin_write(index));
                }
            }
            self.unlink(index);
            self.link(index, Queue::Main);
        }
        writes
    }

    /// Begins to write dirty blobs that match `filter`, up to about `max_bytes`. Starts at the entry
    /// `cursor` and advances it. Returns `None` after the last entry.
    pub(super) fn flush(
        &mut self,
        cursor: &mut usize,
        max_bytes: u64,
        filter: impl Fn(BlobId) -> bool,
    ) -> Option<Vec<Write>> {
        let mut writes = Vec::new();
        let mut bytes = 0;
        let end = self.entries.len().min(*cursor + MAX_VISITS);
        if *cursor >= end {
            return None;
        }
        while *cursor < end && bytes < max_bytes {
            let entry = &self.entries[*cursor];
            if entry.state == State::Dirty && filter(entry.id) {
                bytes += entry.bytes.as_ref().map_or(0, size);
                writes.extend(self.begin_write(*cursor as u32));
            }
            *cursor += 1;
        }
        Some(writes)
    }

    fn begin_write(&mut self, index: u32) -> Option<Write> {
        let entry = &mut self.entries[index as usize];
        let bytes = entry.bytes.clone()?;
        entry.state = State::Writing;
        Some(Write { index, id: entry.id, bytes })
    }

    /// Records the result of a write. Returns whether the blob is now dirty again.
    pub(super) fn end_write(&mut self, write: &Write, is_written: bool) -> bool {
        let Some(entry) = self.find(write.id, write.index) else { return false };
        entry.state = if is_written { State::Clean } else { State::Dirty };
        !is_written
    }

    /// Unloads a blob that was written, unless it has been used since [`evict`](Self::evict) chose it.
    pub(super) fn unload_written(&mut self, write: &Write) {
        if self.find(write.id, write.index).is_some_and(|entry| entry.uses == 0) {
            self.unload(write.index);
        }
    }

    fn unload(&mut self, index: u32) {
        let siblings = self.entries[index as usize].siblings.take();
        self.count_unloaded(siblings.as_ref());
        self.discard(index);
    }

    fn discard(&mut self, index: u32) {
        self.unlink(index);
        let entry = &mut self.entries[index as usize];
        entry.bytes = None;
        entry.siblings = None;
        self.free.push(index);
    }

    /// Appends an entry to a queue.
    fn link(&mut self, index: u32, queue: Queue) {
        let last = std::mem::replace(&mut self.entries[queue as usize].previous, index);
        self.entries[last as usize].next = index;
        let entry = &mut self.entries[index as usize];
        entry.previous = last;
        entry.next = queue as u32;
        entry.queue = queue;
        self.bytes[queue as usize] += entry.bytes.as_ref().map_or(0, size);
    }

    fn unlink(&mut self, index: u32) {
        let Entry { previous, next, queue, ref bytes, .. } = self.entries[index as usize];
        self.bytes[queue as usize] -= bytes.as_ref().map_or(0, size);
        self.entries[previous as usize].next = next;
        self.entries[next as usize].previous = previous;
    }
}

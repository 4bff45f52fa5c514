//! The cache of values that all groups of a node share, and the thread that keeps it within its capacity.
//!
//! No library fits, because it must write new blobs to disk in batches before it evicts them, without blocking the
//! thread that inserts them.

use std::{
    collections::BTreeMap,
    fmt, io, mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, JoinHandle, Thread},
    time::Duration,
};

use kvstore_blobs::{BlobId, BlobStore};

use super::{
    interrupt,
    queues::{Buffer, Queues, Ticket, Write},
};

/// A smaller value stays with its key, because its handle would take about as much memory.
const MIN_VALUE_BYTES: usize = 256;

/// How far a single run of commands, or a restore, may overfill the cache before it waits for the disk.
const MAX_EXCESS_BYTES: u64 = 32 << 20;

/// The approximate size of one write to the blob store.
const WRITE_BYTES: u64 = 1 << 20;

/// The most blobs in one deletion.
const DELETE_BLOBS: usize = 4_096;

/// How often the thread deletes dead blobs, and retries after an error.
const INTERVAL: Duration = Duration::from_millis(250);

/// On disk, a blob is followed by a CRC-32C of its id and its bytes.
const CHECKSUM_BYTES: usize = 4;

/// At startup, blob numbers skip to the next multiple of this value. A crash can lose the newest blobs, and
/// the gap keeps their numbers from being reused.
const NUMBERS_PER_START: u64 = 1 << 40;

/// Holds a node's most used values in memory, and the others in a [`BlobStore`].
///
/// A background thread writes values to disk, unloads them, and deletes dead ones. It ends when the last
/// clone of the cache, and the last store that uses it, is dropped.
#[derive(Clone)]
pub struct ValueCache(Arc<Owner>);

struct Owner {
    cache: Arc<Cache>,
    thread: Option<JoinHandle<()>>,
}

/// The statistics of a [`ValueCache`]. Counters start at 0 when it is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheStats {
    /// The limit of `resident_bytes`.
    pub capacity: u64,
    /// The memory of the cached values. It excludes keys, and the small values that stay with them.
    pub resident_bytes: u64,
    /// The size of the values on disk, including dead ones that have not been deleted yet.
    pub disk_bytes: u64,
    /// The number of blobs that `disk_bytes` counts.
    pub disk_blobs: u64,
    /// The part of `disk_bytes` that is dead, and that the next checkpoint releases.
    pub reclaimable_bytes: u64,
    /// How often a command found a blob in memory.
    pub hits: u64,
    /// How often a command read a blob from disk.
    pub misses: u64,
    /// The bytes written to the blob store, including checkpoints.
    pub written_bytes: u64,
    /// The reads that failed, found no blob, or found a wrong checksum.
    pub read_errors: u64,
    /// The writes, deletions and syncs that failed.
    pub write_errors: u64,
}

/// A blob on disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) id: BlobId,
    pub(super) len: u32,
}

/// The message of a group's first failed read. Empty while the group is undamaged.
pub(super) type Damage = Arc<OnceLock<String>>;

pub(crate) struct Cache {
    blobs: Arc<dyn BlobStore>,
    capacity: u64,
    /// Never held during IO.
    queues: Mutex<Queues>,
    /// Held while values are written or deleted, so that a deletion follows the write of its blob.
    writing: Mutex<()>,
    /// Held while waiting for `writing`, so that a thread that locks `writing` in a loop cannot starve the
    /// others.
    next_writer: Mutex<()>,
    dead: Mutex<Vec<Extent>>,
    damage: Mutex<BTreeMap<u32, Damage>>,
    /// Always even. An odd number marks the root of a checkpoint.
    next_number: AtomicU64,
    counters: Counters,
    thread: OnceLock<Thread>,
    is_stopped: AtomicBool,
}

#[derive(Default)]
struct Counters {
    // These two mirror `Queues`, so that they can be read without its lock.
    resident_bytes: AtomicU64,
    unloaded_blobs: AtomicU64,
    disk_bytes: AtomicU64,
    disk_blobs: AtomicU64,
    reclaimable_bytes: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
    written_bytes: AtomicU64,
    read_errors: AtomicU64,
    write_errors: AtomicU64,
}

impl ValueCache {
    /// A cache of `capacity` bytes. With a capacity of 0, even the smallest values go to disk, and each is
    /// unloaded before the commands that wrote it are answered.
    ///
    /// Fails in a program that was built with `panic = "abort"`.
    pub fn new(blobs: Arc<dyn BlobStore>, capacity: u64) -> io::Result<Self> {
        if cfg!(panic = "abort") {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "a value cache interrupts commands by unwinding, but this program was built with \
                 panic = \"abort\"; build it with panic = \"unwind\", or keep all values in memory",
            ));
        }
        let cache = Cache::new(blobs, capacity);
        let shared = cache.clone();
        let thread = thread::Builder::new().name("value-cache".into()).spawn(move || shared.run())?;
        cache.thread.get_or_init(|| thread.thread().clone());
        Ok(Self(Arc::new(Owner { cache, thread: Some(thread) })))
    }

    /// A cache that starts no threads, for deterministic simulations. Call [`maintain`](Self::maintain)
    /// regularly.
    pub fn without_threads(blobs: Arc<dyn BlobStore>, capacity: u64) -> Self {
        Self(Arc::new(Owner { cache: Cache::new(blobs, capacity), thread: None }))
    }

    /// Does one step of the background thread's work. Returns whether there may be more.
    pub fn maintain(&self) -> io::Result<bool> {
        self.inner().maintain()
    }

    /// The statistics of all groups together.
    pub fn stats(&self) -> CacheStats {
        let Cache { capacity, counters, .. } = self.inner();
        CacheStats {
            capacity: *capacity,
            resident_bytes: counters.resident_bytes.load(Relaxed),
            disk_bytes: counters.disk_bytes.load(Relaxed),
            disk_blobs: counters.disk_blobs.load(Relaxed),
            reclaimable_bytes: counters.reclaimable_bytes.load(Relaxed),
            hits: counters.hits.load(Relaxed),
            misses: counters.misses.load(Relaxed),
            written_bytes: counters.written_bytes.load(Relaxed),
            read_errors: counters.read_errors.load(Relaxed),
            write_errors: counters.write_errors.load(Relaxed),
        }
    }

    /// Whether any value is only on disk. If not, no command has to read the disk.
    pub fn has_unloaded_values(&self) -> bool {
        self.inner().has_unloaded_values()
    }

    /// The first failure to read a value of `group` since the group was last opened.
    pub fn damage(&self, group: u32) -> Option<String> {
        lock(&self.inner().damage).get(&group)?.get().cloned()
    }

    /// Durably deletes all blobs of `group`, which must not be in use.
    pub fn erase(&self, group: u32) -> io::Result<()> {
        let cache = self.inner();
        let (roots, others): (Vec<_>, Vec<_>) = cache.list(group)?.into_iter().partition(|it| is_root(*it));
        // Without a root the other blobs are orphans, so a crash halfway leaves an empty database.
        for numbers in [roots, others] {
            cache.delete(numbers.into_iter().map(|number| BlobId::new(group, number)))?;
            cache.sync()?;
        }
        Ok(())
    }

    pub(crate) fn inner(&self) -> &Cache {
        &self.0.cache
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.cache.is_stopped.store(true, Relaxed);
        self.cache.wake();
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl fmt::Debug for ValueCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ValueCache").field(&self.stats()).finish()
    }
}

pub(super) const fn is_root(number: u64) -> bool {
    number % 2 == 1
}

impl Cache {
    fn new(blobs: Arc<dyn BlobStore>, capacity: u64) -> Arc<Self> {
        Arc::new(Self {
            blobs,
            capacity,
            queues: Mutex::new(Queues::new(capacity)),
            writing: Mutex::default(),
            next_writer: Mutex::default(),
            dead: Mutex::default(),
            damage: Mutex::default(),
            next_number: AtomicU64::default(),
            counters: Counters::default(),
            thread: OnceLock::new(),
            is_stopped: AtomicBool::default(),
        })
    }

    pub(crate) fn has_threads(&self) -> bool {
        self.thread.get().is_some()
    }

    pub(super) const fn min_value_bytes(&self) -> usize {
        if self.capacity == 0 { 1 } else { MIN_VALUE_BYTES }
    }

    pub(crate) fn has_unloaded_values(&self) -> bool {
        self.counters.unloaded_blobs.load(Relaxed) > 0
    }

    fn resident_bytes(&self) -> u64 {
        self.counters.resident_bytes.load(Relaxed)
    }

    /// Whether the background thread has fallen behind, so that writers must call [`trim`](Self::trim).
    pub(crate) fn is_full(&self) -> bool {
        self.resident_bytes() >= self.capacity
    }

    /// The background thread unloads values above this size, which leaves space for new ones meanwhile.
    fn high_water_mark(&self) -> u64 {
        self.capacity - (self.capacity / 16).min(MAX_EXCESS_BYTES)
    }

    pub(super) fn next_number(&self) -> u64 {
        self.next_number.fetch_add(2, Relaxed)
    }

    /// Forgets the damage of `group`, and returns the cell that records it from now on.
    pub(super) fn reset_damage(&self, group: u32) -> Damage {
        let damage = Damage::default();
        lock(&self.damage).insert(group, damage.clone());
        damage
    }

    // The blobs in memory

    fn update<T>(&self, change: impl FnOnce(&mut Queues) -> T) -> T {
        let mut queues = lock(&self.queues);
        let result = change(&mut queues);
        self.counters.resident_bytes.store(queues.bytes(), Relaxed);
        self.counters.unloaded_blobs.store(queues.unloaded(), Relaxed);
        result
    }

    pub(super) fn contains(&self, id: BlobId, ticket: &Ticket) -> bool {
        lock(&self.queues).contains(id, ticket)
    }

    pub(super) fn peek(&self, id: BlobId, ticket: &Ticket) -> Option<Buffer> {
        lock(&self.queues).peek(id, ticket)
    }

    pub(super) fn get(&self, id: BlobId, ticket: &Ticket) -> Option<Buffer> {
        let bytes = lock(&self.queues).get(id, ticket)?;
        self.counters.hits.fetch_add(1, Relaxed);
        Some(bytes)
    }

    pub(super) fn insert(&self, id: BlobId, ticket: &Ticket, bytes: Buffer) {
        self.update(|queues| queues.insert(id, ticket, bytes));
        self.wake_if_needed();
    }

    pub(super) fn admit(&self, id: BlobId, ticket: &Ticket, bytes: Buffer) {
        self.counters.misses.fetch_add(1, Relaxed);
        // Reads may not fill the cache completely, because writes must wait whenever it is full.
        let limit = self.capacity.midpoint(self.high_water_mark());
        self.update(|queues| queues.admit(id, ticket, bytes, limit));
        self.wake_if_needed();
    }

    /// Removes an unreferenced blob from memory. Returns whether it is on disk or being written.
    pub(super) fn remove(&self, id: BlobId, ticket: &Ticket) -> bool {
        self.update(|queues| queues.remove(id, ticket))
    }

    /// Counts a blob that was on disk at startup.
    pub(super) fn adopt(&self, ticket: &Ticket, len: u32) {
        self.update(|queues| queues.count_unloaded(ticket.siblings.as_ref()));
        self.count_on_disk(len.into());
    }

    // Unloading

    fn lock_writing(&self) -> MutexGuard<'_, ()> {
        let _next = lock(&self.next_writer);
        lock(&self.writing)
    }

    fn wake(&self) {
        self.thread.get().inspect(|thread| thread.unpark());
    }

    fn wake_if_needed(&self) {
        if self.resident_bytes() > self.high_water_mark() {
            self.wake();
        }
    }

    /// Deletes some dead blobs and unloads some values. Returns whether there may be more to do.
    fn maintain(&self) -> io::Result<bool> {
        let is_high = self.resident_bytes() > self.high_water_mark();
        // Run both steps even if one fails: on a full disk, deleting frees space for writing.
        let deleted = self.delete_some();
        let evicted = if is_high { self.evict_some().map(drop) } else { Ok(()) };
        Ok(evicted.and(deleted)? || is_high)
    }

    fn run(&self) {
        let mut is_failing = false;
        while !self.is_stopped.load(Relaxed) {
            let result = self.maintain();
            match &result {
                Ok(false) => thread::park_timeout(INTERVAL),
                Ok(true) => {}
                Err(error) => {
                    if !is_failing {
                        tracing::warn!(%error, "cannot write values to disk; retrying");
                    }
                    thread::sleep(INTERVAL);
                }
            }
            is_failing = result.is_err();
        }
    }

    /// Unloads values until the cache is within its capacity. Stops after the present excess, because
    /// another group may keep the cache full for as long as it restores a snapshot.
    pub(crate) fn trim(&self) -> io::Result<()> {
        let excess = self.resident_bytes().saturating_sub(self.capacity);
        let mut unloaded = 0;
        while unloaded <= excess && self.is_full() && self.resident_bytes() > 0 {
            unloaded += self.evict_some()?;
        }
        Ok(())
    }

    /// Does the unloading that the background thread is about to do.
    #[cfg(test)]
    pub(crate) fn catch_up(&self) -> io::Result<()> {
        while self.resident_bytes() > self.high_water_mark() {
            self.evict_some()?;
        }
        Ok(())
    }

    /// Waits for the disk if the cache is far above its capacity.
    pub(super) fn make_space(&self) -> io::Result<()> {
        if self.resident_bytes() <= self.capacity.saturating_add(MAX_EXCESS_BYTES) || !interrupt::may_wait() {
            return Ok(());
        }
        self.evict_some().map(drop).map_err(|error| {
            let advice = "free disk space and restart";
            io::Error::new(
                error.kind(),
                format!("the value cache is full and cannot be written: {error}; {advice}"),
            )
        })
    }

    /// Returns about how many bytes it has unloaded.
    fn evict_some(&self) -> io::Result<u64> {
        let _writing = self.lock_writing();
        let low_water_mark = self.high_water_mark() - (self.capacity / 32).min(WRITE_BYTES);
        let (writes, clean_bytes) = self.update(|queues| {
            let before = queues.bytes();
            let writes = queues.evict(low_water_mark.max(before.saturating_sub(WRITE_BYTES)));
            (writes, before - queues.bytes())
        });
        self.write_back(&writes)?;
        self.update(|queues| writes.iter().for_each(|write| queues.unload_written(write)));
        Ok(clean_bytes + writes.iter().map(|write| write.bytes.len() as u64).sum::<u64>())
    }

    /// Writes every blob of `group` that is only in memory and has a number below `end`.
    pub(super) fn flush(&self, group: u32, end: u64) -> io::Result<()> {
        let mut cursor = 0;
        loop {
            let _writing = self.lock_writing();
            let filter = |id: BlobId| id.group == group && id.number < end;
            let Some(writes) = lock(&self.queues).flush(&mut cursor, WRITE_BYTES, filter) else {
                return Ok(());
            };
            self.write_back(&writes)?;
        }
    }

    fn write_back(&self, writes: &[Write]) -> io::Result<()> {
        if writes.is_empty() {
            return Ok(());
        }
        let result = self.put(writes.iter().map(|write| (write.id, &write.bytes[..])));
        let mut queues = lock(&self.queues);
        for write in writes {
            // A blob that was dropped during the write is scheduled for deletion even if the write failed.
            // The deletion subtracts its size, so count it here too.
            if !queues.end_write(write, result.is_ok()) {
                self.count_on_disk(write.bytes.len() as u64);
            }
        }
        result
    }

    // Deleting

    fn count_on_disk(&self, bytes: u64) {
        self.counters.disk_bytes.fetch_add(bytes, Relaxed);
        self.counters.disk_blobs.fetch_add(1, Relaxed);
    }

    fn count_deleted(&self, extents: &[Extent]) {
        self.counters.disk_bytes.fetch_sub(total_bytes(extents), Relaxed);
        self.counters.disk_blobs.fetch_sub(extents.len() as u64, Relaxed);
    }

    /// Schedules the deletion of a blob that nothing refers to.
    pub(super) fn discard(&self, extent: Extent) {
        lock(&self.dead).push(extent);
    }

    /// Counts a dead blob that a checkpoint still refers to.
    pub(super) fn count_retained(&self, extent: Extent) {
        self.counters.reclaimable_bytes.fetch_add(extent.len.into(), Relaxed);
    }

    /// Schedules the deletion of retained blobs.
    pub(super) fn reclaim(&self, extents: Vec<Extent>) {
        self.counters.reclaimable_bytes.fetch_sub(total_bytes(&extents), Relaxed);
        lock(&self.dead).extend(extents);
    }

    /// Stops counting retained blobs, because their group is closed. They stay on disk.
    pub(super) fn abandon(&self, extents: &[Extent]) {
        self.counters.reclaimable_bytes.fetch_sub(total_bytes(extents), Relaxed);
        self.count_deleted(extents);
    }

    /// Deletes the blobs that are scheduled for deletion now.
    pub(crate) fn delete_dead(&self) -> io::Result<()> {
        let batches = lock(&self.dead).len().div_ceil(DELETE_BLOBS);
        // Run at least one batch, even an empty one: it waits for any deletion that the background thread has
        // in progress.
        (0..=batches).try_for_each(|_| self.delete_some().map(drop))
    }

    /// Returns whether more blobs remain to be deleted.
    fn delete_some(&self) -> io::Result<bool> {
        let _writing = self.lock_writing();
        let (extents, has_more) = {
            let mut dead = lock(&self.dead);
            match dead.len().saturating_sub(DELETE_BLOBS) {
                0 => (mem::take(&mut *dead), false),
                rest => (dead.split_off(rest), true),
            }
        };
        if let Err(error) = self.delete(extents.iter().map(|extent| extent.id)) {
            lock(&self.dead).extend(extents);
            return Err(error);
        }
        self.count_deleted(&extents);
        Ok(has_more)
    }

    // The blob store

    /// The numbers of the blobs of `group`, ascending. Also advances the counter, so that new blobs get
    /// higher numbers.
    pub(super) fn list(&self, group: u32) -> io::Result<Vec<u64>> {
        let ids = kvstore_blobs::ids(&*self.blobs, group);
        let numbers = guarded(|| ids.map(|id| id.map(|id| id.number)).collect::<io::Result<Vec<_>>>())?;
        let starts = numbers.last().map_or(0, |last| last / NUMBERS_PER_START + 1);
        self.next_number.fetch_max(starts.saturating_mul(NUMBERS_PER_START), Relaxed);
        Ok(numbers)
    }

    /// Reads a blob and verifies its checksum, and its length if that is known.
    pub(super) fn read(&self, id: BlobId, len: Option<usize>) -> io::Result<Vec<u8>> {
        let damaged = |what| io::Error::new(io::ErrorKind::InvalidData, format!("{id} {what}"));
        let read = || {
            let stored = guarded(|| paxos::internal::directory::with_descriptors(|| self.blobs.get(id)));
            let stored =
                stored.map_err(|error| io::Error::new(error.kind(), format!("cannot read {id}: {error}")))?;
            match stored.ok_or_else(|| damaged("is missing"))?.split_last_chunk() {
                Some((bytes, sum))
                    if *sum == checksum(id, bytes) && len.is_none_or(|len| len == bytes.len()) =>
                {
                    Ok(bytes.to_vec())
                }
                _ => Err(damaged("has a wrong checksum")),
            }
        };
        read().inspect_err(|_| _ = self.counters.read_errors.fetch_add(1, Relaxed))
    }

    pub(super) fn put<'a>(&self, blobs: impl Iterator<Item = (BlobId, &'a [u8])>) -> io::Result<()> {
        let stored: Vec<_> = blobs.map(|(id, bytes)| (id, [bytes, &checksum(id, bytes)].concat())).collect();
        let stored: Vec<_> = stored.iter().map(|(id, bytes)| (*id, &bytes[..])).collect();
        self.count_write(guarded(|| self.blobs.put(&stored)))?;
        self.counters
            .written_bytes
            .fetch_add(stored.iter().map(|(_, bytes)| bytes.len() as u64).sum(), Relaxed);
        Ok(())
    }

    pub(super) fn delete(&self, ids: impl Iterator<Item = BlobId>) -> io::Result<()> {
        let ids: Vec<_> = ids.collect();
        ids.chunks(DELETE_BLOBS).try_for_each(|ids| self.count_write(guarded(|| self.blobs.delete(ids))))
    }

    pub(crate) fn file_check(&self) -> Box<dyn paxos::FileCheck> {
        let blobs = Arc::downgrade(&self.blobs);
        Box::new(move || blobs.upgrade().map_or(Ok(()), |blobs| guarded(|| blobs.check_files())))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.count_write(guarded(|| self.blobs.sync()))
    }

    fn count_write(&self, result: io::Result<()>) -> io::Result<()> {
        result.inspect_err(|_| _ = self.counters.write_errors.fetch_add(1, Relaxed))
    }
}

/// Turns a panic of the storage engine, which corrupt files can cause, into an error. Otherwise a read would
/// record no damage, and a write would leave its blobs marked as being written.
fn guarded<T>(call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(call))
        .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::InvalidData, "the storage engine panicked")))
}

/// The checksum covers the id, so it also detects a read that returns the wrong blob.
fn checksum(id: BlobId, bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let id = [id.group.into(), id.number].map(u64::to_le_bytes);
    crc32c::crc32c_append(crc32c::crc32c(id.as_flattened()), bytes).to_le_bytes()
}

fn total_bytes(extents: &[Extent]) -> u64 {
    extents.iter().map(|extent| u64::from(extent.len)).sum()
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

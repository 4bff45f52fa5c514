//! The store as a [`StateMachine`].

use std::{
    cell::{Cell, OnceCell, RefCell},
    io,
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use kvstore_resp::write;
use paxos::{
    Chosen, FileCheck, MachineError, ParallelReader, Persistent, Provenance, QueryError, Slot,
    SnapshotSource, StateMachine, placement::Map,
};
use tokio::sync::watch;

use super::{
    database::Database,
    feed::Feed,
    interleaved::InterleavedReads,
    memory::GroupMemory,
    reader::{Reader, answer_observed},
    reply_budget::{DROPPED, ReplyBudget},
    residency::{self, Prefetch},
    scrub::{ScrubPosition, ScrubStep},
    snapshot,
    tier::{Access, Tier},
};
use crate::dispatch::{EVAL, EVALSHA, EXEC, EXEC_READ, FCALL, apply_entry, registry};
use crate::exec::{Event, EventBuffer, Operation};
use crate::spec::{Header, codec};
use crate::store::{
    CHUNK_BYTES, Damage, PREFETCH_BATCH, Share, Store, UsageTracker, key_hash,
    tier::{ValueCache, catch_disk_errors, without_waiting},
};

/// The limits of each group's session table. They must be the same on all nodes and can never change. One
/// session serves all clients of a process, so it must hold a short reply for every command in flight.
pub fn session_limits() -> paxos::sessions::Limits {
    let max_window = 1 << 18;
    paxos::sessions::Limits {
        max_window,
        max_session_reply_bytes: max_window as usize * 128,
        ..Default::default()
    }
}

/// Replies share allocations of this size.
const REPLY_CHUNK_BYTES: usize = 16 << 10;

/// A reply buffer with less free space than this is replaced, so that a 4 KiB value fits without growing it.
const MIN_FREE_REPLY_BYTES: usize = CHUNK_BYTES + 64;

/// Replies start at this offset in their buffer. A cached 4 KiB value is page-aligned, and on AMD processors,
/// copying it to a few bytes past a page boundary takes three times as long.
const REPLY_OFFSET: usize = 64;

/// The key-value store as a state machine. Commands and queries are [encoded operations](crate::codec), and
/// replies are RESP3.
#[derive(Debug, Default)]
pub struct Machine {
    store: Store,
    applied: Slot,
    /// Replies are written here and then split off.
    replies: RefCell<BytesMut>,
    reply_budget: ReplyBudget,
    /// The events of the current batch.
    events: EventBuffer,
    feed: Feed,
    has_caught_up: Cell<bool>,
    interleaved: InterleavedReads,
    reported: OnceCell<Reported>,
    placement: OnceCell<watch::Sender<Arc<Map>>>,
    memory: GroupMemory,
    /// Whether the last call of `may_be_slow` returned false, so that `apply` may be in the event loop.
    is_declared_fast: Cell<bool>,
    /// `None` if all values are in memory.
    tier: Option<Tier>,
    /// What the scrub, a snapshot or a listing has found in `store`.
    damage: Damage,
}

/// What a tracker currently counts for a machine. It is subtracted when the machine is dropped.
#[derive(Debug)]
struct Reported(UsageTracker, Cell<Share>);

impl Drop for Reported {
    fn drop(&mut self) {
        self.0.update(self.1.get(), Share::default());
    }
}

impl Machine {
    /// An empty machine that sends its events to `feed`.
    pub fn with_feed(feed: Feed) -> Self {
        Self { feed, ..Self::default() }
    }

    /// A machine whose state after the slot `applied` is `store`.
    pub fn with_store(store: Store, applied: Slot) -> Self {
        Self { store, applied, ..Self::default() }
    }

    /// A [`Persistent`] machine that keeps large values in `cache`, and sends its events to `feed`. It starts
    /// at the last checkpoint of `group`, and deletes the blobs that this does not refer to. The time that
    /// this takes depends on the number of keys and blobs, not on their size.
    ///
    /// An error of kind [`InvalidData`](io::ErrorKind::InvalidData) means that the checkpoint is damaged.
    /// After [`ValueCache::erase`], the machine opens empty and can be restored from a peer.
    pub fn open(cache: &ValueCache, group: u32, feed: Feed) -> io::Result<Self> {
        let (tier, store, applied) = Tier::open(cache, group, Access::ReadWrite)?;
        Ok(Self { store, applied, feed, tier: Some(tier), ..Self::default() })
    }

    /// Like [`open`](Self::open), but never changes the blob store. New values stay in memory.
    pub fn open_read_only(cache: &ValueCache, group: u32) -> io::Result<Self> {
        let (tier, store, applied) = Tier::open(cache, group, Access::ReadOnly)?;
        Ok(Self { store, applied, tier: Some(tier), ..Self::default() })
    }

    /// Makes the machine replace large replies with an error once a run of commands has used up `budget`.
    #[must_use]
    pub const fn with_reply_budget(mut self, budget: ReplyBudget) -> Self {
        self.reply_budget = budget;
        self
    }

    /// Runs `read`, unless it needs a value that is only on disk. In that case it returns a copy of the
    /// machine's state, on which another thread can repeat the read with [`read_values`](Self::read_values).
    pub fn read_cached<T>(&self, read: impl FnOnce(&Self) -> T) -> Result<T, Box<Self>> {
        if !self.store.has_unloaded_values() {
            return Ok(read(self));
        }
        without_waiting(|| read(self))
            .ok_or_else(|| Box::new(Self::with_store(self.store.clone(), self.applied)))
    }

    /// Runs `read`, which may wait for values on disk. Fails if one of them cannot be read.
    pub fn read_values<T>(&self, read: impl FnOnce(&Self) -> T) -> io::Result<T> {
        catch_disk_errors(|| read(self))
    }

    /// The work that loads the values for these encoded writes, unless all are known to be in memory. Run it
    /// before proposing them: a write that reads the disk while it is applied delays all commands after it.
    pub fn prefetch(&self, entries: &[Bytes]) -> Option<Prefetch> {
        self.store.has_unloaded_values().then(|| Prefetch::new(&self.store, entries))?
    }

    /// The work that verifies the next few values against their digests. If it finds damage, the machine's
    /// [`health`](StateMachine::health) reports that, and the replica takes a peer's state.
    pub fn scrub(&self, from: ScrubPosition) -> ScrubStep {
        ScrubStep::new(&self.store, from, self.damage.clone())
    }

    /// A function that fails for a value of this machine's [`store`](Self::store) that no longer matches its digest, and
    /// reports that like a [scrub](Self::scrub).
    pub fn verifier(&self) -> impl Fn(&crate::Record) -> io::Result<()> + Send + use<> {
        let damage = self.damage.clone();
        move |record| {
            let reading = record.read_parts(|_| io::Result::Ok(()))?;
            if reading.is_intact { Ok(()) } else { Err(damage.report_record(record)) }
        }
    }

    /// The replicated data.
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Runs `read` on the state as a query with this timestamp sees it.
    pub fn read_at<T>(&self, timestamp: Option<u64>, read: impl FnOnce(&Self) -> T) -> T {
        match timestamp.and_then(|time| self.store.without_overdue_keys(self.store.before_step(time))) {
            Some(store) => read(&Self::with_store(store, self.applied)),
            None => read(self),
        }
    }

    /// Read access to a database. `now` is the current time in Unix milliseconds, for reporting TTLs.
    pub const fn database(&self, number: u8, now: Option<u64>) -> Database<'_> {
        Database { store: &self.store, header: Header { time: now, database: number, client: None } }
    }

    /// Where a server registers reads that must run between two of its writes.
    pub const fn interleaved_reads(&self) -> &InterleavedReads {
        &self.interleaved
    }

    /// From now on, reports this machine's memory and the accesses to its keys to `tracker`. Only the first
    /// call has an effect.
    pub fn report_to(&self, tracker: UsageTracker) {
        let _ = self.store.tracker.set(tracker);
        self.report_usage();
    }

    /// The machine's memory and limit. They are kept up to date once it [reports](Self::report_to).
    pub const fn memory(&self) -> &GroupMemory {
        &self.memory
    }

    fn report_usage(&self) {
        if let Some(tracker) = self.store.tracker.get() {
            let share = self.store.share();
            let reported = self.reported.get_or_init(|| Reported(tracker.clone(), Cell::default()));
            tracker.update(reported.1.replace(share), share);
            self.memory.update(&self.store);
        }
    }

    /// Watches the placement map, which only the first group stores. A change is visible once it is applied.
    pub fn watch_placement(&self) -> watch::Receiver<Arc<Map>> {
        let map = self.placement.get_or_init(|| watch::Sender::new(Map::disabled().into())).subscribe();
        self.publish_placement();
        map
    }

    fn publish_placement(&self) {
        if let Some((map, published)) = self.store.placement.as_ref().zip(self.placement.get())
            && !Arc::ptr_eq(map, &published.borrow())
        {
            published.send_replace(Arc::clone(map));
        }
    }

    /// Marks all later events as [new](crate::events::Notification::is_new). Call this at a linearizable
    /// read.
    pub fn mark_caught_up(&self) {
        self.has_caught_up.set(true);
    }

    fn is_cache_full(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.disk().cache().is_full())
    }

    /// Fails once a command or a snapshot could not read a value.
    fn disk_health(&self) -> Result<(), MachineError> {
        let damage = self.tier.as_ref().and_then(|tier| tier.disk().damage());
        damage.map_or(Ok(()), |damage| {
            Err(MachineError::new(format!("the values on disk are damaged: {damage}")))
        })
    }

    fn tier(&mut self) -> Result<(&mut Tier, &Store), MachineError> {
        let tier =
            self.tier.as_mut().ok_or_else(|| MachineError::new("this machine keeps no state on disk"))?;
        Ok((tier, &self.store))
    }

    fn apply_run(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        self.events.classes = self.feed.classes();
        let buffer = self.replies.get_mut();
        prepare(buffer);
        // Reads are registered before their writes are proposed.
        let has_reads = !self.interleaved.is_empty();
        let mut budget = self.reply_budget;
        let has_caught_up = self.has_caught_up.get();
        let revision = self.store.revision();
        let publisher = self.feed.publisher();
        for commands in chosen.commands.chunks(PREFETCH_BATCH) {
            if commands.len() > 1 {
                let keys = || commands.iter().filter_map(|command| likely_key(&command.payload));
                self.store.database(0).prefetch(keys());
                if let Some(tracker) = self.store.accesses() {
                    tracker.prefetch(keys().map(|key| (0, key_hash(key))));
                }
            }
            for command in commands {
                self.events.drops_messages = publisher.is_some_and(|node| node != command.id.node);
                command.track(|| apply_entry(&mut self.store, &mut self.events, &command.payload, buffer))?;
                replies.push(if buffer[..] == *write::OK {
                    // `OK`, the most common reply, needs no allocation.
                    buffer.clear();
                    Bytes::from_static(write::OK)
                } else if budget.admit(has_caught_up.then_some(command.id.node), buffer.len()) {
                    buffer.split().freeze()
                } else {
                    buffer.clear();
                    Bytes::from_static(DROPPED)
                });
                if has_reads && let Some(tag) = codec::header(&command.payload).client {
                    self.interleaved.run_after(tag, &self.store, self.feed.lookups());
                }
            }
        }
        self.applied = chosen.upto;
        self.publish_placement();
        self.report_usage();
        if let Some(stream) = self.store.changes.stream.as_ref().filter(|it| it.record.revision() > revision)
        {
            self.events.push_change_stream(stream.record.key());
        }
        if self.events.has_overflowed() {
            self.feed.record_loss();
        }
        if self.events.len() > 0 {
            self.feed.send(self.events.take(), has_caught_up);
        }
        Ok(())
    }
}

/// Whether a command or a query can take long even if its values are in memory.
fn is_slow(command: &[u8]) -> bool {
    let is_slow = |code| registry::by_opcode(code).is_some_and(Operation::is_slow);
    let Ok((code, mut operands)) = codec::decode(command) else { return false };
    if code == EXEC.code || code == EXEC_READ.code {
        // A watched key may be mistaken for a slow command, which is harmless apart from the time lost.
        return operands.any(|queued| codec::decode(queued).is_ok_and(|(code, _)| is_slow(code)));
    }
    is_slow(code)
}

/// A key that a command will probably use. A wrong guess only costs time.
fn likely_key(command: &[u8]) -> Option<&[u8]> {
    let (mut code, mut operands) = codec::decode(command).ok()?;
    if code == EXEC.code {
        (code, operands) = codec::decode(operands.last()?).ok()?;
    }
    operands.nth(if [EVAL.code, EVALSHA.code, FCALL.code].contains(&code) { 2 } else { 0 })
}

/// Discards anything that a failure left in the buffer, and ensures capacity for a few replies. A very large
/// buffer is replaced, because reusing its spare capacity would keep the whole allocation alive.
fn prepare(buffer: &mut BytesMut) {
    buffer.clear();
    if !(MIN_FREE_REPLY_BYTES..=1 << 20).contains(&buffer.capacity()) {
        *buffer = BytesMut::with_capacity(REPLY_CHUNK_BYTES);
        *buffer = buffer.split_off(REPLY_OFFSET);
    }
}

impl StateMachine for Machine {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.tier.is_some().then_some(self)
    }

    fn health(&self) -> Result<(), MachineError> {
        self.disk_health()?;
        self.damage.get().map_or(Ok(()), |why| Err(MachineError::damaged(why)))
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        let takes_step =
            || codec::header(command).time.is_some_and(|time| self.store.step_at(time).is_some());
        let may_be_slow = is_slow(command)
            || self.store.lag().is_some() && takes_step()
            || self.is_cache_full()
            || self.store.has_unloaded_values() && residency::entry_may_miss(&self.store, command);
        self.is_declared_fast.set(!may_be_slow);
        may_be_slow
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        is_slow(query) || self.store.has_unloaded_values() && residency::query_may_miss(&self.store, query)
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        self.disk_health()?;
        // Another group may have filled the cache since the run was declared fast. The next run then waits
        // for the disk instead.
        let may_wait = !self.is_declared_fast.get() && !chosen.commands.is_empty();
        let was_full = may_wait && self.is_cache_full();
        let has_threads = || self.tier.as_ref().is_some_and(|tier| tier.disk().cache().has_threads());
        if may_wait && !was_full && self.store.has_unloaded_values() && has_threads() {
            residency::load_in_parallel(&self.store, chosen.commands);
        }
        match catch_disk_errors(|| self.apply_run(chosen, replies)) {
            Ok(result) => result?,
            Err(error) => return self.disk_health().and(Err(MachineError::new(error.to_string()))),
        }
        if was_full && let Some(tier) = &self.tier {
            // After an error the values stay in memory, and the cache's thread retries.
            let _ = tier.disk().cache().trim();
        }
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        self.try_query(query).unwrap_or_else(|error| format!("-ERR {error}\r\n").into())
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        let reply = &mut *self.replies.borrow_mut();
        prepare(reply);
        catch_disk_errors(|| answer_observed(&self.store, &self.feed, &query, reply))
            .map_err(|error| QueryError::new(error.to_string()))?;
        Ok(reply.split().freeze())
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        Some(Arc::new(Reader(self.store.clone(), self.feed.clone())))
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        // It would fail at the same value, or halt the group there.
        if let Some(why) = self.damage.get() {
            return Err(MachineError::new(why));
        }
        Ok(Box::new(snapshot::Frozen(self.store.clone(), self.damage.clone())))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let tracker = self.store.tracker.clone();
        let disk = self.store.database(0).disk().cloned();
        self.tier.iter_mut().for_each(Tier::begin_restore);
        // Free the old state first, so that a node never needs memory for both. A machine whose restore
        // fails is not used again.
        self.store = Store::default();
        self.damage = Damage::default();
        self.store = catch_disk_errors(|| snapshot::read(from, disk, None))
            .flatten()
            .map_err(|error| error.downcast().unwrap_or_else(|error| MachineError::new(error.to_string())))?;
        self.store.tracker = tracker;
        self.report_usage();
        self.publish_placement();
        self.applied = upto;
        self.feed.record_loss();
        self.feed.send([Event::Reset], false);
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        Some(self.store.digest())
    }

    fn freeze_contents(&self) -> Option<Box<dyn paxos::comparison::Contents>> {
        Some(Box::new(crate::store::contents::Listed(self.store.clone(), self.damage.clone())))
    }

    /// The digest is replicated behavior: only a new cluster version may change how it is computed.
    fn digest_is_stable(&self) -> bool {
        true
    }
}

/// Only for a machine from [`Machine::open`].
impl Persistent for Machine {
    fn provenance(&mut self) -> Option<Provenance> {
        self.tier.as_ref()?.provenance()
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        let applied = self.applied;
        let damage = self.damage.clone();
        self.tier().and_then(|(tier, store)| tier.set_provenance(provenance, store, applied, damage))
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let applied = self.applied;
        let damage = self.damage.clone();
        self.tier().and_then(|(tier, store)| tier.checkpoint(store, applied, damage))
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        self.tier.as_ref().map_or(0, Tier::index_bytes)
    }

    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        Some(self.tier.as_ref()?.disk().cache().file_check())
    }
}

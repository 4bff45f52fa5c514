//! The store as a [`StateMachine`].

use std::{
    cell::{Cell, RefCell},
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use kvstore_resp::write;
use paxos::{Chosen, MachineError, ParallelReader, Slot, SnapshotSource, StateMachine};

use super::{
    database::Database,
    feed::Feed,
    interleaved::InterleavedReads,
    reader::{Reader, answer_observed},
    snapshot,
};
use crate::dispatch::{EVAL, EVALSHA, EXEC, EXEC_READ, FCALL, apply_entry, registry};
use crate::exec::{Event, EventBuffer, Operation};
use crate::spec::{Header, codec};
use crate::store::{PREFETCH_BATCH, Share, Store, UsageTracker, key_hash};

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

/// The key-value store as a state machine. Commands and queries are [encoded operations](crate::codec), and
/// replies are RESP3.
#[derive(Debug, Default)]
pub struct Machine {
    store: Store,
    applied: Slot,
    /// Replies are written here and then split off.
    replies: RefCell<BytesMut>,
    /// The events of the current batch.
    events: EventBuffer,
    feed: Feed,
    has_caught_up: Cell<bool>,
    interleaved: InterleavedReads,
    /// What the store's tracker currently counts for this machine.
    reported: Cell<Share>,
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

    /// The replicated data.
    pub const fn store(&self) -> &Store {
        &self.store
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

    fn report_usage(&self) {
        if let Some(tracker) = self.store.tracker.get() {
            let share = Share::of(&self.store);
            tracker.update(self.reported.replace(share), share);
        }
    }

    /// Marks all later events as [new](crate::events::Notification::is_new). Call this at a linearizable
    /// read.
    pub fn mark_caught_up(&self) {
        self.has_caught_up.set(true);
    }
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
    if !(256..=1 << 20).contains(&buffer.capacity()) {
        *buffer = BytesMut::with_capacity(REPLY_CHUNK_BYTES);
    }
}

impl StateMachine for Machine {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        let is_slow = |code| registry::by_opcode(code).is_some_and(Operation::is_slow);
        let Ok((code, mut operands)) = codec::decode(command) else { return false };
        if code == EXEC.code || code == EXEC_READ.code {
            // A watched key may be mistaken for a slow command, which is harmless apart from the time lost.
            return operands.any(|queued| codec::decode(queued).is_ok_and(|(code, _)| is_slow(code)));
        }
        is_slow(code)
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        self.may_be_slow(query)
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        self.events.classes = self.feed.classes();
        let buffer = self.replies.get_mut();
        prepare(buffer);
        // Reads are registered before their writes are proposed.
        let has_reads = !self.interleaved.is_empty();
        for commands in chosen.commands.chunks(PREFETCH_BATCH) {
            if commands.len() > 1 {
                let keys = || commands.iter().filter_map(|command| likely_key(&command.payload));
                self.store.database(0).prefetch(keys());
                if let Some(tracker) = self.store.accesses() {
                    tracker.prefetch(keys().map(|key| (0, key_hash(key))));
                }
            }
            for command in commands {
                apply_entry(&mut self.store, &mut self.events, &command.payload, buffer)
                    .map_err(MachineError::new)?;
                replies.push(if buffer[..] == *write::OK {
                    // `OK`, the most common reply, needs no allocation.
                    buffer.clear();
                    Bytes::from_static(write::OK)
                } else {
                    buffer.split().freeze()
                });
                if has_reads && let Some(tag) = codec::header(&command.payload).client {
                    self.interleaved.run_after(tag, &self.store, self.feed.lookups());
                }
            }
        }
        self.applied = chosen.upto;
        self.report_usage();
        if self.events.len() > 0 {
            self.feed.send(self.events.take(), self.has_caught_up.get());
        }
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        let reply = &mut *self.replies.borrow_mut();
        prepare(reply);
        answer_observed(&self.store, &self.feed, &query, reply);
        reply.split().freeze()
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        Some(Arc::new(Reader(self.store.clone(), self.feed.clone())))
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(snapshot::Frozen(self.store.clone())))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError> {
        let tracker = self.store.tracker.clone();
        // Free the old state first, so that a node never needs memory for both. A machine whose restore
        // fails is not used again.
        self.store = Store::default();
        self.store = snapshot::read(from).map_err(|error| MachineError::new(error.to_string()))?;
        self.store.tracker = tracker;
        self.report_usage();
        self.applied = upto;
        self.feed.send([Event::Reset], false);
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        Some(self.store.digest())
    }

    /// The digest is replicated behavior: only a new cluster version may change how it is computed.
    fn digest_is_stable(&self) -> bool {
        true
    }
}

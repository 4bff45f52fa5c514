//! Snapshots: when one is taken, what of the log is dropped behind it, and how a replica that needs entries which nobody
//! holds any more is given one.
//!
//! The core decides and the driver carries bytes. A snapshot is fetched by *pull*: the replica that needs it asks for
//! one chunk after the other, so it is never sent more than it can store, and a lost chunk is asked for again. What has
//! arrived is never installed before the driver has verified the whole and made it durable.

mod taking;

use alloc::collections::BTreeMap;

use bytes::Bytes;

use self::taking::AppliedBytes;
use super::{Base, io::Output, message::Message};
use crate::types::{NodeId, Slot, Time};

/// How many peers may catch up from this node at once; further ones ask elsewhere, or later.
const MAX_READERS: usize = 64;

/// This node's own snapshots, and who still needs the log behind them.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Snapshots {
    /// As of which slot the newest durable one of this node is.
    newest: Slot,
    /// The one that the driver is saving.
    saving: Option<Slot>,
    /// As of which slot the last one was begun, successfully or not, and how many bytes had been applied then.
    begun: Slot,
    begun_bytes: u64,
    /// So many bytes are applied before the next one, at least.
    pub(super) gap: u64,
    /// A user asked for one.
    is_wanted: bool,
    applied: AppliedBytes,
    is_trim_paused: bool,
    /// Something has happened after which there may be more to trim.
    is_trim_due: bool,
    readers: BTreeMap<NodeId, Reader>,
}

/// A peer that catches up from this node.
#[derive(Clone, Debug, Default, Hash)]
struct Reader {
    /// It has everything up to here, or will have when it has installed what it fetches.
    has: Slot,
    heard_at: Time,
    fetches: bool,
    /// A chunk for it is being read.
    loading: bool,
}

/// What a leader knows of a peer that may still need the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Laggard {
    pub(super) node: NodeId,
    /// What it knows chosen; `None` while it has not been heard by this leader.
    pub(super) has: Option<Slot>,
    pub(super) is_alive: bool,
}

impl Snapshots {
    pub(super) fn new(newest: Slot, is_trim_due: bool) -> Self {
        Self { newest, begun: newest, is_trim_due, ..Self::default() }
    }

    /// This node goes on from a snapshot.
    pub(super) fn begin_after(&mut self, newest: Slot) {
        self.newest = newest;
        self.count_from(newest);
    }

    /// Entries and bytes count towards the next snapshot from this slot on.
    fn count_from(&mut self, slot: Slot) {
        self.begun = slot;
        self.begun_bytes = self.applied.total;
        self.is_wanted = false;
    }

    pub(super) const fn newest(&self) -> Slot {
        self.newest
    }

    /// A snapshot of this node is durable.
    fn note_newest(&mut self, upto: Slot) {
        self.newest = self.newest.max(upto);
        self.is_trim_due = true;
    }

    /// There may be more to trim.
    pub(super) const fn trim_soon(&mut self) {
        self.is_trim_due = true;
    }

    pub(super) const fn pause_trimming(&mut self, is_paused: bool) {
        self.is_trim_paused = is_paused;
        self.is_trim_due = true;
    }

    /// Whether to look what can be trimmed: once after each reason to.
    pub(super) fn take_trim_due(&mut self) -> bool {
        core::mem::take(&mut self.is_trim_due) && !self.is_trim_paused
    }
}

/// Trimming.
impl Base {
    /// Whether the log is trimmed and no snapshot of this node reaches it: the state below it is lost here.
    pub(super) fn lacks_snapshot(&self) -> bool {
        self.snapshots.newest() < self.log.trimmed()
    }

    /// Drops what no longer needs to be held of the log. `peers` are those of a leader.
    pub(super) fn trim(&mut self, peers: &[Laggard]) {
        // What is lost of the log and covered by a snapshot is of no use.
        let newest = self.snapshots.newest;
        let lost = self.log.damage.lost_from(Slot::ZERO).take_while(|slot| *slot <= newest).last();
        let upto = self.trim_limit(peers).max(lost.unwrap_or_default());
        if upto > self.log.trimmed() {
            self.log.trim(upto);
        }
    }

    /// Up to where the log may be dropped: never above the newest snapshot, less the tail, less what live peers lack that
    /// are not too far behind.
    fn trim_limit(&self, peers: &[Laggard]) -> Slot {
        let newest = self.snapshots.newest;
        let by_entries = Slot(newest.0.saturating_sub(self.config.keep_entries));
        let by_bytes = self.snapshots.applied.behind(newest, self.config.keep_bytes);
        let limit = by_entries.max(by_bytes).min(newest);
        let mut needed = limit;
        let mut wait_for = |has: Slot| {
            if has >= self.log.trimmed() && limit.since(has) <= self.config.max_laggard_entries {
                needed = needed.min(has);
            }
        };
        for peer in peers.iter().filter(|peer| peer.is_alive) {
            let Some(has) = peer.has else {
                // A new leader does not know yet what it has.
                return self.log.trimmed();
            };
            wait_for(has);
        }
        for (node, reader) in self.snapshots.readers.iter().filter(|(_, reader)| self.is_recent(reader)) {
            let known = peers.iter().find(|peer| peer.node == *node).and_then(|peer| peer.has);
            wait_for(reader.has.max(known.unwrap_or_default()));
        }
        needed
    }
}

/// Helping peers.
impl Base {
    fn is_recent(&self, reader: &Reader) -> bool {
        self.now.since(reader.heard_at) < self.config.election_timeout * 4
    }

    /// A peer that has everything up to `has` catches up from here.
    pub(super) fn note_reader(&mut self, peer: NodeId, has: Slot, fetches: bool) {
        let now = self.now;
        let forgotten_after = self.config.election_timeout * 4;
        let readers = &mut self.snapshots.readers;
        if readers.len() >= MAX_READERS && !readers.contains_key(&peer) {
            readers.retain(|_, reader| reader.loading || now.since(reader.heard_at) < forgotten_after);
            if readers.len() >= MAX_READERS {
                return;
            }
        }
        let reader = readers.entry(peer).or_default();
        *reader = Reader { has, heard_at: now, fetches, ..*reader };
    }

    pub(super) fn on_fetch_snapshot(&mut self, from: NodeId, upto: Slot, offset: u64) {
        let newest = self.snapshots.newest;
        if newest < upto && upto <= self.applying.applied() && self.snapshots.saving.is_none() {
            // The peer has lost all that would do. It asks again, and then there is one.
            return self.on_take_snapshot();
        }
        if newest == Slot::ZERO {
            return;
        }
        let upto = if upto == Slot::ZERO { newest } else { upto };
        self.note_reader(from, upto, true);
        let max_bytes = self.config.snapshot_chunk_bytes;
        if let Some(reader) = self.snapshots.readers.get_mut(&from)
            && !reader.loading
        {
            reader.loading = true;
            self.outputs.push_back(Output::LoadChunk { to: from, upto, offset, max_bytes });
        }
    }

    pub(super) fn on_chunk_loaded(&mut self, to: NodeId, upto: Slot, total: u64, offset: u64, data: Bytes) {
        if let Some(reader) = self.snapshots.readers.get_mut(&to) {
            reader.loading = false;
        }
        self.send(to, Message::SnapshotChunk { upto, total, offset, data });
    }
}

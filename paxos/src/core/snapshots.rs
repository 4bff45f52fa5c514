//! Decides when to take a snapshot, how far to trim the log, and which snapshot a peer gets.
//!
//! The core makes the decisions and the driver moves the bytes. A snapshot is installed only after the driver
//! has verified all of it and made it durable.

use alloc::{boxed::Box, collections::VecDeque};

use super::{
    Base,
    catch_up::{NoChunk, Restraint},
    checkpoints::Checkpoints,
    io::Output,
};
use crate::snapshot::{Origins, SnapshotHeader};
use crate::types::{ChosenMembership, NodeId, Slot, Time};
use crate::{
    planted::{self, Bug},
    support::SmallMap,
};

/// Maximum number of peers tracked as catching up from this node. The log is not retained for further ones.
const MAX_READERS: usize = 64;
/// Shorter intervals suit only a small state, whose snapshots nobody notices.
const MIN_STAGGERED_ENTRIES: u64 = 10_000;
const MIN_STAGGERED_BYTES: u64 = 16 << 20;

/// The local snapshots, and the peers that still need the entries they cover.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Snapshots {
    /// The slot of the newest durable snapshot or checkpoint: the log may be trimmed up to here.
    newest: Slot,
    /// The slot of the snapshot that the driver is saving.
    saving: Option<Slot>,
    /// The slot of the last snapshot attempt, successful or not. `begun_bytes` is `applied.total` at that
    /// slot.
    begun: Slot,
    begun_bytes: u64,
    /// Other members may count from `begun` too: it is the start of the log, or a fetched or requested snapshot.
    is_first_interval: bool,
    /// Minimum bytes of entries applied between automatic snapshots.
    gap: u64,
    /// A snapshot was explicitly requested.
    is_wanted: bool,
    /// The newest snapshot cannot be read, so a request is not satisfied by it.
    is_newest_lost: bool,
    applied: AppliedBytes,
    is_trim_paused: bool,
    /// An event may have made more of the log trimmable.
    is_trim_due: bool,
    readers: SmallMap<NodeId, Reader>,
    /// Set if the state machine is on disk.
    pub(super) checkpoints: Option<Box<Checkpoints>>,
}

/// A peer that is catching up from this node.
#[derive(Clone, Debug, Default, Hash)]
struct Reader {
    /// The slot up to which the peer has the log, or will have it after installing the snapshot it is
    /// fetching.
    has: Slot,
    heard_at: Time,
    fetches: bool,
}

/// A leader's view of a peer that may still need old entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Laggard {
    pub(super) node: NodeId,
    /// The peer's commit index. `None` until it has replied to this leader.
    pub(super) has: Option<Slot>,
    pub(super) is_alive: bool,
}

impl Snapshots {
    pub(super) fn new(newest: Slot, is_trim_due: bool) -> Self {
        Self {
            newest,
            begun: newest,
            is_first_interval: newest == Slot::ZERO,
            is_trim_due,
            ..Self::default()
        }
    }

    /// Records an installed snapshot.
    pub(super) fn begin_after(&mut self, newest: Slot) {
        self.newest = newest;
        self.is_newest_lost = false;
        self.count_from(newest);
        self.is_first_interval = true;
        self.note_full(newest);
    }

    fn note_full(&mut self, upto: Slot) {
        if let Some(checkpoints) = &mut self.checkpoints {
            checkpoints.note_full(upto);
        }
    }

    pub(super) const fn saving(&self) -> Option<Slot> {
        self.saving
    }

    pub(super) const fn applied_bytes(&self) -> u64 {
        self.applied.total
    }

    /// Restarts the entry and byte counts for the next snapshot at `slot`.
    fn count_from(&mut self, slot: Slot) {
        self.begun = slot;
        self.begun_bytes = self.applied.total;
        self.is_first_interval = core::mem::take(&mut self.is_wanted);
    }

    pub(super) const fn newest(&self) -> Slot {
        self.newest
    }

    /// Records a durable local snapshot.
    fn note_newest(&mut self, upto: Slot) {
        self.is_newest_lost &= upto < self.newest;
        self.newest = self.newest.max(upto);
        self.is_trim_due = true;
    }

    /// Records that `peer` has the log up to `has`, if it has been catching up from this node.
    pub(super) fn advance_reader(&mut self, peer: NodeId, has: Slot) {
        if let Some(reader) = self.readers.get_mut(&peer).filter(|reader| reader.has < has) {
            reader.has = has;
            self.is_trim_due = true;
        }
    }

    pub(super) const fn set_gap(&mut self, bytes: u64) {
        self.gap = bytes;
    }

    pub(super) const fn trim_soon(&mut self) {
        self.is_trim_due = true;
    }

    pub(super) const fn pause_trimming(&mut self, is_paused: bool) {
        self.is_trim_paused = is_paused;
        self.is_trim_due = true;
    }

    /// Whether to check what can be trimmed: true once after each event that may allow more.
    pub(super) fn take_trim_due(&mut self) -> bool {
        core::mem::take(&mut self.is_trim_due) && !self.is_trim_paused
    }
}

impl Base {
    /// Whether the state is lost on this node: no local snapshot covers the trimmed part of the log, or the
    /// state machine's database cannot be trusted.
    pub(super) fn has_lost_state(&self) -> bool {
        self.snapshots.newest() < self.log.trimmed() || self.distrusts_state()
    }

    /// Whether this node has no state that it may serve or give to a peer.
    pub(super) fn lacks_snapshot(&self) -> bool {
        self.has_lost_state() || self.catch_up.restraint == Restraint::Withheld
    }

    /// The snapshot to offer a peer that needs trimmed entries. If it is only a checkpoint, the peer's fetch
    /// triggers a full snapshot.
    pub(super) fn offered_snapshot(&self) -> Slot {
        let checkpoints = self.snapshots.checkpoints.as_ref();
        let full = checkpoints.and_then(|checkpoints| checkpoints.usable_full(self.log.trimmed()));
        full.unwrap_or(self.snapshots.newest)
    }

    /// Trims the entries that are no longer needed. `peers` is empty unless this node leads.
    pub(super) fn trim(&mut self, peers: &[Laggard]) {
        // Always trim past damaged entries that a snapshot covers.
        let newest = self.snapshots.newest;
        let lost = self.log.damage.lost_from(Slot::ZERO).take_while(|slot| *slot <= newest).last();
        let upto = self.trim_limit(peers).max(lost.unwrap_or_default());
        if upto > self.log.trimmed() {
            self.log.trim(upto);
        }
    }

    /// The highest slot that may be trimmed: the newest snapshot minus the retained tail, lowered further for
    /// live peers that lag by at most `max_laggard_entries`.
    fn trim_limit(&self, peers: &[Laggard]) -> Slot {
        let newest = self.snapshots.newest;
        let by_entries = Slot(newest.0.saturating_sub(self.config.keep_entries));
        let by_bytes = self.snapshots.applied.behind(newest, self.config.keep_bytes);
        // A witness retains entries by delaying its snapshots instead.
        let limit = if self.is_witness() { newest } else { by_entries.max(by_bytes).min(newest) };
        let checkpoints = self.snapshots.checkpoints.as_ref();
        let pinned = checkpoints.and_then(|checkpoints| checkpoints.pinned(self.log.trimmed()));
        let mut needed = pinned.map_or(limit, |pinned| pinned.min(limit));
        let mut wait_for = |has: Slot| {
            if has >= self.log.trimmed() && limit.since(has) <= self.config.max_laggard_entries {
                needed = needed.min(has);
            }
        };
        for peer in peers.iter().filter(|peer| peer.is_alive) {
            let Some(has) = peer.has else {
                // A new leader does not know this peer's position yet.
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

    fn is_recent(&self, reader: &Reader) -> bool {
        self.now.since(reader.heard_at) < self.config.election_timeout * 4
    }

    /// Records that `peer`, which has the log up to `has`, is catching up from this node.
    pub(super) fn note_reader(&mut self, peer: NodeId, has: Slot, fetches: bool) {
        let now = self.now;
        let forgotten_after = self.config.election_timeout * 4;
        let readers = &mut self.snapshots.readers;
        if readers.len() >= MAX_READERS && !readers.contains_key(&peer) {
            readers.retain(|_, reader| now.since(reader.heard_at) < forgotten_after);
            if readers.len() >= MAX_READERS {
                return;
            }
        }
        readers.insert(peer, Reader { has, heard_at: now, fetches });
    }

    /// Selects the snapshot to read for a peer that requested slot `upto`, where zero means the newest.
    pub(super) fn snapshot_for(&mut self, peer: NodeId, upto: Slot) -> Option<Slot> {
        let is_on_disk = self.snapshots.checkpoints.is_some();
        if (is_on_disk || self.distrusts_state() || self.is_witness()) && self.is_beyond_log(upto) {
            self.send(peer, NoChunk::BeyondLog.message(upto));
            return None;
        }
        if !self.may_send_snapshots() {
            self.send(peer, NoChunk::Gone.message(upto));
            return None;
        }
        if is_on_disk {
            return self.snapshot_on_demand(peer, upto);
        }
        let newest = self.snapshots.newest;
        if newest < upto && upto <= self.applying.applied() && self.snapshots.saving.is_none() {
            // The peer needs a newer snapshot than any here. Take a new snapshot, which the peer will get
            // when it retries.
            self.on_take_snapshot();
            return None;
        }
        (newest > Slot::ZERO).then_some(if upto == Slot::ZERO { newest } else { upto })
    }

    /// A witness's snapshots hold no state, and those of a disputed or withheld state may be wrong.
    pub(super) fn may_send_snapshots(&self) -> bool {
        self.catch_up.restraint < Restraint::NoSnapshots
            && (!self.is_witness() || planted::is(Bug::WitnessSendsSnapshots))
    }

    fn is_beyond_log(&self, slot: Slot) -> bool {
        slot > self.log.last().max(self.log.known()) && self.log.damage.first_from(slot).is_none()
    }
}

#[cfg(feature = "runtime")]
impl super::Replica {
    /// Lets the next snapshot replace the one at `upto`, even at the same slot. Returns whether that is the newest.
    pub(crate) fn note_lost_snapshot(&mut self, upto: Slot) -> bool {
        let snapshots = &mut self.base.snapshots;
        snapshots.is_newest_lost |= snapshots.newest == upto;
        snapshots.newest == upto
    }
}

/// The number of sample points per `keep_bytes` of log, which sets the precision of the retained tail.
const TAIL_POINTS: usize = 32;

/// Samples of the cumulative bytes of applied entries, by slot.
#[derive(Clone, Debug, Default, Hash)]
struct AppliedBytes {
    total: u64,
    points: VecDeque<(Slot, u64)>,
}

impl AppliedBytes {
    fn add(&mut self, slot: Slot, bytes: usize, tail_bytes: u64) {
        self.total += bytes as u64;
        let last = self.points.back().map_or(0, |(_, total)| *total);
        if self.total - last > tail_bytes / TAIL_POINTS as u64 {
            self.points.push_back((slot, self.total));
        }
        if self.points.len() > 4 * TAIL_POINTS {
            self.points.pop_front();
        }
    }

    /// The highest sampled slot that is at least `bytes` before `upto`, or [`Slot::ZERO`] if there is none.
    fn behind(&self, upto: Slot, bytes: u64) -> Slot {
        let Some((_, total)) = self.points.iter().rfind(|(slot, _)| *slot <= upto) else {
            return Slot::ZERO;
        };
        self.points.iter().rfind(|(_, before)| before + bytes <= *total).map_or(Slot::ZERO, |(slot, _)| *slot)
    }
}

impl Base {
    pub(super) fn count_applied(&mut self, slot: Slot, bytes: usize) {
        self.snapshots.applied.add(slot, bytes, self.config.keep_bytes);
        self.take_snapshot_if_due();
    }

    pub(super) fn on_take_snapshot(&mut self) {
        self.snapshots.is_wanted = true;
        self.take_snapshot_if_due();
    }

    pub(super) fn take_snapshot_if_due(&mut self) {
        let applied = self.applying.applied();
        let own = &mut self.snapshots;
        if !self.config.snapshots || own.saving.is_some() {
            return;
        }
        let is_urgent =
            own.checkpoints.as_ref().is_some_and(|checkpoints| checkpoints.is_due(applied, self.now));
        let is_rewrite = own.is_newest_lost && applied == own.newest;
        if applied <= own.newest && !is_urgent && !is_rewrite {
            own.is_wanted = false;
            return;
        }
        let entries = applied.since(own.begun);
        let bytes = own.applied.total - own.begun_bytes;
        // Each member shortens its first interval by another fraction, so that they take turns from then on.
        let members = &self.log.members().members;
        let rank =
            || members.iter().position(|member| member.node == self.identity.node).unwrap_or_default() as u64;
        let reached = |count: u64, limit: u64, least: u64| {
            let is_staggered = own.is_first_interval && limit >= least;
            let early = if is_staggered { limit / members.len().max(1) as u64 * rank() } else { 0 };
            limit > 0 && count >= limit - early
        };
        let due = (own.gap == 0 || reached(bytes, own.gap, MIN_STAGGERED_BYTES))
            && (reached(entries, self.config.snapshot_entries, MIN_STAGGERED_ENTRIES)
                || reached(bytes, self.config.snapshot_bytes, MIN_STAGGERED_BYTES));
        if !own.is_wanted && !is_urgent && (!due || self.is_newest_being_fetched()) {
            return;
        }
        let Some(header) = self.applied_header() else { return };
        self.snapshots.count_from(applied);
        if let Some(witness) = &mut self.witness {
            return if due { witness.end_interval(header) } else { witness.want_trim(header) };
        }
        self.snapshots.saving = Some(applied);
        if let Some(checkpoints) = &mut self.snapshots.checkpoints {
            checkpoints.begin_save();
        }
        self.outputs.push_back(Output::TakeSnapshot(header));
        if planted::is(Bug::TrimBeforeSnapshot) {
            self.snapshots.note_newest(applied);
        }
    }

    /// The header of a snapshot at the applied slot. `None` if the membership there is unknown: on a joining
    /// node, and after a restart until replay reaches the slot of the latest membership.
    pub(super) fn applied_header(&self) -> Option<SnapshotHeader> {
        let upto = self.applying.applied();
        let known = |chosen: &&ChosenMembership| chosen.membership.version > 0;
        let forgets = planted::is(Bug::OriginsNotInSnapshot);
        Some(SnapshotHeader {
            group: self.log.group(),
            upto,
            membership: self.log.memberships.as_of(upto).filter(known)?.clone(),
            origins: if forgets { Origins::default() } else { self.applying.origins().clone() },
            hash: self.applying.history.latest().hash,
            ..SnapshotHeader::default()
        })
    }

    /// Whether a local snapshot that covers `slot` is requested or being saved.
    pub(super) fn is_about_to_cover(&self, slot: Slot) -> bool {
        let is_wanted = self.snapshots.is_wanted && slot <= self.applying.applied();
        self.config.snapshots && (is_wanted || self.snapshots.saving.is_some_and(|saving| slot <= saving))
    }

    /// Whether a peer is fetching the newest snapshot. The next snapshot is then postponed by up to
    /// `max_laggard_entries`. Otherwise the peer could repeatedly finish a fetch only to find the following
    /// entries trimmed.
    fn is_newest_being_fetched(&self) -> bool {
        if self.snapshots.checkpoints.is_some() {
            // A checkpoint does not replace the snapshot that is being fetched, so it need not wait.
            return false;
        }
        let newest = self.snapshots.newest;
        let bounded = self.applying.applied().since(newest) <= self.config.max_laggard_entries;
        let mut readers = self.snapshots.readers.values();
        bounded && readers.any(|reader| reader.fetches && reader.has == newest && self.is_recent(reader))
    }

    /// Records that a full snapshot taken by this node is durable.
    pub(super) fn on_snapshot_taken(&mut self, upto: Slot) {
        self.snapshots.note_full(upto);
        self.on_saved(upto);
    }

    /// Handles a fetched snapshot that is durable but is not installed, because the local log already covers
    /// it.
    pub(super) fn on_spare_snapshot(&mut self, upto: Slot) {
        match &mut self.snapshots.checkpoints {
            Some(checkpoints) => checkpoints.note_full(upto),
            None => self.on_saved(upto),
        }
    }

    /// Records that a snapshot or a checkpoint is durable.
    pub(super) fn on_saved(&mut self, upto: Slot) {
        if upto <= self.applying.applied() {
            self.snapshots.note_newest(upto);
        }
        self.end_saving(upto);
    }

    pub(super) fn on_save_failed(&mut self, upto: Slot) {
        if self.snapshots.saving == Some(upto)
            && let Some(checkpoints) = &mut self.snapshots.checkpoints
        {
            checkpoints.delay_retry(self.now, self.config.election_timeout);
        }
        self.end_saving(upto);
    }

    /// Records that saving a snapshot has succeeded or failed, and starts the next one if it is due.
    fn end_saving(&mut self, upto: Slot) {
        if self.snapshots.saving.take_if(|saving| *saving == upto).is_some()
            && let Some(checkpoints) = &mut self.snapshots.checkpoints
        {
            checkpoints.end_save();
        }
        self.take_snapshot_if_due();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_retained_tail_is_close_to_the_configured_bytes() {
        let mut applied = AppliedBytes::default();
        for slot in 1..=1_000 {
            applied.add(Slot(slot), 10, 3_200);
        }
        let kept = |upto, bytes| Slot(upto).since(applied.behind(Slot(upto), bytes)) * 10;
        assert!((3_200..=3_500).contains(&kept(1_000, 3_200)), "{}", kept(1_000, 3_200));
        assert!((3_200..=3_500).contains(&kept(800, 3_200)), "{}", kept(800, 3_200));
        assert_eq!(
            applied.behind(Slot(1_000), 1_000_000),
            Slot::ZERO,
            "without a sample, the whole log is kept"
        );
        assert!(applied.points.len() <= 4 * TAIL_POINTS);
    }
}

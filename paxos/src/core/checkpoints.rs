//! Checkpoints, for state machines that keep their state on disk.
//!
//! A checkpoint is a snapshot header without the state. It allows trimming, but cannot be sent to a peer. A
//! full snapshot exists only for a transfer:
//!
//! 1. A peer asks for a snapshot. While it is being written, this node replies with [`NoChunk::Preparing`].
//! 2. The log after the snapshot is *pinned*: it is not trimmed until the peer has fetched both.
//! 3. A checkpoint follows every full snapshot, whether taken or installed. When that checkpoint is durable
//!    and no peer is fetching, the snapshot is obsolete.
//!
//! The header holds the membership, the filter that detects duplicate commands, and the running hash.
//!
//! The sender stops answering while writing has made no progress for 20 election timeouts. It unpins the log if the
//! peer stops responding, or if the pinned entries exceed 1 GiB or four times the snapshot's size, whichever is
//! more.

use alloc::boxed::Box;
use core::{mem, time::Duration};

use super::{Base, Replica, catch_up::NoChunk};
use crate::{
    support::SmallMap,
    types::{NodeId, Slot, Time},
};

/// Maximum number of transfers that pin the log. Further peers are served without pinning it.
const MAX_TRANSFERS: usize = 64;

/// A transfer may pin this many bytes of log, or [`PINNED_PER_SNAPSHOT_BYTE`] times the snapshot's size if
/// that is more. A peer that falls further behind is too slow ever to catch up.
const MIN_PINNED_BYTES: u64 = 1 << 30;
const PINNED_PER_SNAPSHOT_BYTE: u64 = 4;

/// How many election timeouts to wait before retrying a failed save. Periodic saves are not delayed.
const RETRY_TIMEOUTS: u32 = 8;

/// The wait after a failed full snapshot doubles at most this many times. An attempt may fill the disk before
/// it fails, so it must not be repeated at a high rate.
const MAX_RETRY_DOUBLINGS: u32 = 6;

/// The state of a replica that takes checkpoints.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Checkpoints {
    /// The slot of the last durable checkpoint.
    last: Slot,
    /// The newest full snapshot in the store.
    full: Option<Full>,
    /// A peer is waiting for a full snapshot that has not been started.
    wants_full: bool,
    /// The save in progress is a full snapshot.
    saves_full: bool,
    /// When to retry a failed checkpoint.
    retry_at: Time,
    /// No full snapshot is started before this time.
    retry_full_at: Time,
    /// The consecutive failures of full snapshots, up to [`MAX_RETRY_DOUBLINGS`].
    full_failures: u32,
    transfers: SmallMap<NodeId, Transfer>,
    /// The slot of an obsolete snapshot that has not yet been returned by
    /// [`Replica::take_obsolete_snapshots`].
    obsolete: Option<Slot>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Full {
    upto: Slot,
    /// Unknown until the first chunk is read.
    bytes: Option<u64>,
}

/// The progress of a peer that is fetching a snapshot from this node, and then the log after it.
#[derive(Clone, Debug, Hash)]
struct Transfer {
    /// The peer needs the log above this slot.
    has: Slot,
    is_installed: bool,
    began_at: Time,
    heard_at: Time,
    /// The applied slot, and the count of applied bytes, when the transfer began.
    began_with: (Slot, u64),
}

impl Transfer {
    /// When the transfer times out. The peer is silent while it syncs and verifies the snapshot before
    /// installing it. That time grows with the snapshot's size, so the timeout is extended by the duration of
    /// the transfer so far.
    fn expires_at(&self, election_timeout: Duration) -> Time {
        let verification =
            if self.is_installed { Duration::ZERO } else { self.heard_at.since(self.began_at) };
        self.heard_at.plus(election_timeout * 4 + verification)
    }

    /// Estimates the size of the log above `has`, from the average size of the entries applied since the
    /// transfer began.
    fn pinned_bytes(&self, applied: Slot, applied_bytes: u64) -> u64 {
        let (slot, bytes) = self.began_with;
        let per_entry = (applied_bytes - bytes) / applied.since(slot).max(1);
        per_entry.saturating_mul(applied.since(self.has))
    }
}

impl Checkpoints {
    /// The slot above which transfers need the log. Ignores transfers that need already trimmed entries.
    pub(super) fn pinned(&self, trimmed: Slot) -> Option<Slot> {
        self.transfers.values().map(|transfer| transfer.has).filter(|has| *has >= trimmed).min()
    }

    /// The slot of the full snapshot, if no entry after it has been trimmed.
    pub(super) fn usable_full(&self, trimmed: Slot) -> Option<Slot> {
        self.full.map(|full| full.upto).filter(|upto| *upto >= trimmed)
    }

    /// Whether a save is due regardless of how much was applied since the last one.
    pub(super) fn is_due(&self, applied: Slot, now: Time) -> bool {
        self.wants_full || (now >= self.retry_at && self.uncovered_full().is_some_and(|upto| upto <= applied))
    }

    /// The slot of the full snapshot, if no checkpoint has followed it yet.
    fn uncovered_full(&self) -> Option<Slot> {
        self.full.map(|full| full.upto).filter(|upto| *upto > self.last)
    }

    pub(super) fn begin_save(&mut self) {
        self.saves_full = mem::take(&mut self.wants_full);
    }

    pub(super) fn end_save(&mut self) {
        self.saves_full = false;
    }

    pub(super) fn delay_retry(&mut self, now: Time, election_timeout: Duration) {
        let delay = election_timeout * RETRY_TIMEOUTS;
        if self.saves_full {
            self.retry_full_at = now.plus(delay.saturating_mul(1 << self.full_failures));
            self.full_failures = (self.full_failures + 1).min(MAX_RETRY_DOUBLINGS);
        } else {
            self.retry_at = now.plus(delay);
        }
    }

    fn may_save_full(&self, now: Time) -> bool {
        now >= self.retry_at.max(self.retry_full_at)
    }

    /// Records that a full snapshot is durable in the store.
    pub(super) fn note_full(&mut self, upto: Slot) {
        self.full_failures = 0;
        if self.full.is_none_or(|full| full.upto <= upto) {
            self.full = Some(Full { upto, bytes: None });
        }
    }

    /// Records the snapshot's size, `total`, after a chunk was read. Zero means that the snapshot is
    /// unreadable, so the next request creates a new snapshot.
    pub(super) fn note_chunk(&mut self, upto: Slot, total: u64) {
        match &mut self.full {
            Some(full) if full.upto == upto && total > 0 => full.bytes = Some(total),
            Some(full) if full.upto == upto => self.full = None,
            _ => {}
        }
    }

    /// Records that `peer` has requested the entries after `has`. This shows that it has installed the
    /// snapshot, unless `has` is below the snapshot's slot.
    pub(super) fn note_learner(&mut self, peer: NodeId, has: Slot, now: Time) {
        if let Some(transfer) = self.transfers.get_mut(&peer).filter(|transfer| has >= transfer.has) {
            *transfer = Transfer { has, is_installed: true, heard_at: now, ..*transfer };
        }
    }

    fn drop_slow_transfers(&mut self, applied: Slot, applied_bytes: u64) {
        let max_bytes = self.max_pinned_bytes();
        self.transfers.retain(|_, transfer| transfer.pinned_bytes(applied, applied_bytes) <= max_bytes);
    }

    fn max_pinned_bytes(&self) -> u64 {
        let bytes = self.full.and_then(|full| full.bytes).filter(|_| !self.saves_full);
        match bytes {
            Some(bytes) => bytes.saturating_mul(PINNED_PER_SNAPSHOT_BYTE).max(MIN_PINNED_BYTES),
            // The snapshot's size is not known yet. The pinned log grows only for as long as it takes to
            // write the snapshot.
            None if self.transfers.values().any(|transfer| !transfer.is_installed) => u64::MAX,
            None => MIN_PINNED_BYTES,
        }
    }
}

impl Base {
    /// Selects the snapshot to send to a peer that requested slot `upto`, where zero means any snapshot. If
    /// none is available yet, replies to the peer and returns `None`.
    pub(super) fn snapshot_on_demand(&mut self, peer: NodeId, upto: Slot) -> Option<Slot> {
        let applied = self.applying.applied();
        let trimmed = self.log.trimmed();
        // The peer must not wait for a repair, which may need its vote.
        let awaits_repair = self.log.damage.reaches(self.log.chosen()) && self.applied_header().is_none();
        let lacks_state = self.lacks_snapshot() || awaits_repair;
        let checkpoints = self.snapshots.checkpoints.as_mut()?;
        let served = match checkpoints.full {
            // An older snapshot may still be in the store. If not, reading the chunk reports that.
            Some(full) if upto > Slot::ZERO => Some(upto).filter(|upto| *upto <= full.upto),
            _ => checkpoints.usable_full(trimmed),
        };
        if served.is_none() {
            let can_save = self.config.snapshots && !lacks_state && checkpoints.may_save_full(self.now);
            if !can_save || applied < upto.max(Slot(1)) {
                self.send(peer, NoChunk::Gone.message(upto));
                return None;
            }
            checkpoints.wants_full |= !checkpoints.saves_full;
            self.send(peer, NoChunk::Preparing.message(upto));
        }
        self.note_transfer(peer, served);
        served
    }

    /// Records that `peer` is fetching the snapshot at `upto`, or is waiting for a snapshot if that is
    /// `None`.
    fn note_transfer(&mut self, peer: NodeId, upto: Option<Slot>) {
        let now = self.now;
        let applied = self.applying.applied();
        let began_with = (applied, self.snapshots.applied_bytes());
        let has = upto.unwrap_or_else(|| self.snapshots.saving().unwrap_or(applied));
        let Some(Checkpoints { transfers, .. }) = self.snapshots.checkpoints.as_deref_mut() else { return };
        let new = Transfer { has, is_installed: false, began_at: now, heard_at: now, began_with };
        if let Some(transfer) = transfers.get_mut(&peer) {
            *transfer = Transfer { began_at: transfer.began_at, began_with: transfer.began_with, ..new };
        } else if transfers.len() < MAX_TRANSFERS {
            transfers.insert(peer, new);
        }
    }

    /// Ends expired and slow transfers, marks the full snapshot as obsolete if it is no longer needed, and
    /// starts a save if one is due.
    pub(super) fn poll_checkpoints(&mut self) {
        if self.snapshots.checkpoints.is_none() {
            return;
        }
        let now = self.now;
        let timeout = self.config.election_timeout;
        let applied = self.applying.applied();
        let applied_bytes = self.snapshots.applied_bytes();
        let Some(checkpoints) = &mut self.snapshots.checkpoints else { return };
        let count = checkpoints.transfers.len();
        checkpoints.transfers.retain(|_, transfer| now < transfer.expires_at(timeout));
        checkpoints.drop_slow_transfers(applied, applied_bytes);
        let is_fetched = checkpoints.transfers.values().any(|transfer| !transfer.is_installed);
        if !is_fetched && !checkpoints.saves_full && checkpoints.uncovered_full().is_none() {
            checkpoints.obsolete = checkpoints.obsolete.max(checkpoints.full.take().map(|full| full.upto));
        }
        if checkpoints.transfers.len() < count {
            self.snapshots.trim_soon();
        }
        self.take_snapshot_if_due();
    }

    pub(super) fn checkpoints_deadline(&self) -> Option<Time> {
        let checkpoints = self.snapshots.checkpoints.as_ref()?;
        let transfers = checkpoints.transfers.values();
        let retry_at = checkpoints.uncovered_full().map(|_| checkpoints.retry_at).filter(|at| *at > self.now);
        transfers.map(|transfer| transfer.expires_at(self.config.election_timeout)).chain(retry_at).min()
    }
}

/// Methods for a driver whose state machine is [`Persistent`](crate::Persistent).
impl Replica {
    /// Defers applying until the store holds durable state for this group. Otherwise a crash could leave a
    /// database next to an empty log, which looks like a database from another log. Call this before the
    /// first [`step`](Self::step).
    pub const fn apply_after_first_write(&mut self) {
        self.base.applying.needs_log = true;
    }

    /// Declares that the database has applied this log up to `slot`, which the stored commit index may not have
    /// reached. Call this before the first [`step`](Self::step).
    #[cfg(feature = "runtime")]
    pub(crate) const fn note_applied_earlier(&mut self, slot: Slot) {
        self.base.applying.applied_earlier = slot;
    }

    /// Makes this replica trim its log up to checkpoints, and take full snapshots only for peers. Call this
    /// before the first [`step`](Self::step); `starts_from_checkpoint` says whether
    /// [`Start::snapshot`](super::Start::snapshot) was the header of a checkpoint.
    pub fn use_checkpoints(&mut self, starts_from_checkpoint: bool) {
        let newest = self.base.snapshots.newest();
        let checkpoints = self.base.snapshots.checkpoints.insert(Box::default());
        if starts_from_checkpoint {
            checkpoints.last = newest;
        } else if newest > Slot::ZERO {
            checkpoints.note_full(newest);
        }
    }

    /// Whether the outstanding [`Output::TakeSnapshot`](super::Output::TakeSnapshot) asks for a checkpoint.
    /// If so, it is answered by [`checkpoint_taken`](Self::checkpoint_taken) or
    /// [`Input::SnapshotFailed`](super::Input::SnapshotFailed).
    pub fn wants_checkpoint(&self) -> bool {
        self.base.snapshots.checkpoints.as_ref().is_some_and(|checkpoints| !checkpoints.saves_full)
    }

    /// Reports that the checkpoint at `upto` is durable. Counts as a [`step`](Self::step).
    pub fn checkpoint_taken(&mut self, now: Time, upto: Slot) {
        let base = &mut self.base;
        if base.log.quarantine().is_some() {
            return;
        }
        base.now = base.now.max(now);
        base.needs_flush = true;
        if let Some(checkpoints) = &mut base.snapshots.checkpoints {
            checkpoints.last = checkpoints.last.max(upto);
        }
        base.on_saved(upto);
    }

    /// Returns the slot up to which full snapshots are no longer needed, so that the driver can delete them.
    /// Call this after polling; each slot is returned once.
    pub fn take_obsolete_snapshots(&mut self) -> Option<Slot> {
        self.base.snapshots.checkpoints.as_mut()?.obsolete.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SNAPSHOT: Slot = Slot(100);

    /// Whether a transfer still pins the log after this many entries of 1 MiB.
    fn pins(snapshot_mib: Option<u64>, entries: u64) -> bool {
        let mut checkpoints = Checkpoints::default();
        checkpoints.note_full(SNAPSHOT);
        if let Some(mib) = snapshot_mib {
            checkpoints.note_chunk(SNAPSHOT, mib * MIB);
        }
        let (began_at, heard_at) = Default::default();
        let transfer =
            Transfer { has: SNAPSHOT, is_installed: false, began_at, heard_at, began_with: (SNAPSHOT, 0) };
        checkpoints.transfers.insert(NodeId(2), transfer);
        checkpoints.drop_slow_transfers(Slot(SNAPSHOT.0 + entries), entries * MIB);
        checkpoints.pinned(Slot::ZERO) == Some(SNAPSHOT)
    }

    #[test]
    fn a_transfer_pins_one_gibibyte_of_log_or_four_times_its_snapshot() {
        assert!(pins(Some(1), 1_024) && !pins(Some(1), 1_025));
        assert!(pins(Some(1_000), 4_000) && !pins(Some(1_000), 4_001));
        assert!(pins(None, 100_000), "the size of the snapshot is not known yet");
    }

    #[test]
    fn failed_full_snapshots_back_off_up_to_a_bound_and_do_not_delay_checkpoints() {
        let mut checkpoints = Checkpoints::default();
        let now = Time::default();
        let fail = |checkpoints: &mut Checkpoints| {
            checkpoints.wants_full = true;
            checkpoints.begin_save();
            checkpoints.delay_retry(now, Duration::from_secs(1));
            checkpoints.end_save();
            (0..1_000)
                .find(|seconds| checkpoints.may_save_full(now.plus(Duration::from_secs(*seconds))))
                .unwrap()
        };
        assert_eq!([(); 8].map(|()| fail(&mut checkpoints)), [8, 16, 32, 64, 128, 256, 512, 512]);
        checkpoints.note_full(SNAPSHOT);
        assert_eq!(fail(&mut checkpoints), 8);
        assert!(checkpoints.is_due(SNAPSHOT, now));
    }
}

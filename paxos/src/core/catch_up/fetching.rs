//! Fetches a snapshot from a peer and installs it.

use alloc::{sync::Arc, vec::Vec};
use core::cmp::Reverse;

use bytes::Bytes;

use super::NoChunk;
use crate::planted::{self, Bug};
use crate::snapshot::SnapshotHeader;
use crate::types::{NodeId, Slot, StorageId, Time};
use crate::{
    core::{
        Base,
        alarm::Alarm,
        io::Output,
        message::Message,
        serving::{Limits, MAX_IN_FLIGHT},
        status::FetchStatus,
        timeout::Timeout,
    },
    support::SmallMap,
};

/// Number of unanswered retries after which the fetch moves to another peer.
const MAX_UNANSWERED: u8 = 4;

/// The backoff after a failed fetch starts at one election timeout and doubles at most this many times.
const MAX_DOUBLINGS: u32 = 7;

/// The limit instead of [`MAX_DOUBLINGS`] if the peer had nothing to send. Asking the next one costs little.
const MAX_DOUBLINGS_WITHOUT_DATA: u32 = 2;

/// Maximum number of peers whose failures are remembered.
const MAX_FAILED: usize = 64;

/// The state of snapshot fetching.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Fetching {
    pub(super) open: Option<Fetch>,
    /// The peer that was last asked for a snapshot to replace this node's lost snapshots.
    sought: Option<NodeId>,
    /// The peers whose fetches have failed or timed out since the last success, most recent last.
    failed: Vec<NodeId>,
    partial: Partial,
    /// When the last chunk arrived, or the first one was requested. Like `timeout`, this outlasts a fetch that
    /// timed out, so that a late chunk shows how slow the link is.
    waits_since: Option<Time>,
    timeout: Timeout,
    /// The end of the backoff after a failed fetch.
    not_before: Time,
    /// The number of consecutive failed fetches.
    failures: u32,
    /// The slot of the last snapshot offered by a peer while this replica had no snapshot store.
    stranded: Slot,
    /// The peer whose snapshot was installed last, and the time until which no new fetch starts. That peer
    /// retains the entries after its snapshot. Other peers may have trimmed them, and would each have to
    /// write a full snapshot if asked.
    donor: Option<(NodeId, Time)>,
}

/// The partial snapshot that the driver may hold, and the peer from which it was last requested. A new fetch
/// resumes from here, and a chunk that arrives after its fetch timed out is still accepted.
#[derive(Clone, Debug, Default, Hash)]
struct Partial {
    peer: NodeId,
    upto: Slot,
    bytes: u64,
}

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Fetch {
    peer: NodeId,
    /// [`Slot::ZERO`] requests the peer's newest snapshot.
    upto: Slot,
    /// Zero until the first chunk arrives.
    total: u64,
    /// The offset of the next chunk to accept.
    next: u64,
    /// The number of chunks that the driver is storing. The peer is not retried meanwhile.
    unstored: usize,
    /// The stored bytes. Only they are acknowledged, so the window bounds the unstored ones.
    done: u64,
    unanswered: u8,
    again_at: Time,
    /// A snapshot that the peer reported as unavailable during this fetch.
    gone: Slot,
}

impl Fetch {
    fn new(peer: NodeId, upto: Slot, from: u64) -> Self {
        Self { peer, upto, next: from, done: from, ..Self::default() }
    }

    /// When to retry the peer.
    fn deadline(&self) -> Option<Time> {
        (self.unstored == 0).then_some(self.again_at)
    }
}

impl Fetching {
    /// Ends the open fetch, and makes its peer the last choice for the next one.
    fn abandon(&mut self) {
        let Some(Fetch { peer, .. }) = self.open.take() else { return };
        if planted::is(Bug::HungDonorIsAskedAgain) {
            return;
        }
        self.failed.retain(|failed| *failed != peer);
        self.failed.push(peer);
        if self.failed.len() > MAX_FAILED {
            self.failed.remove(0);
        }
    }

    #[cfg(feature = "runtime")]
    pub(super) fn restart_at(&mut self, not_before: Time) {
        *self = Self { not_before, sought: self.sought, ..Self::default() };
    }

    fn forget_measurements(&mut self) {
        self.waits_since = None;
        self.timeout = Timeout::default();
    }
}

impl Base {
    /// Handles a peer's reply that it has trimmed the requested entries.
    pub(crate) fn on_trimmed(&mut self, from: NodeId, snapshot: Slot) {
        let is_ahead = snapshot > self.log.chosen();
        self.catch_up.fetching.donor.take_if(|(donor, _)| is_ahead && *donor == from);
        if self.config.snapshots {
            self.on_damaged_trimmed(from, snapshot);
            if is_ahead {
                self.catch_up.missing.offers.insert(from, snapshot);
                self.catch_up.missing.skip(from);
            }
        } else if is_ahead {
            if self.stranded().is_none() {
                self.alarm(Alarm::Stranded { peer: from, snapshot });
            }
            self.catch_up.fetching.stranded = snapshot;
        }
    }

    /// Records that `peer` has supplied missing entries. If it is the donor, new fetches are postponed again.
    pub(super) fn note_learned_from(&mut self, peer: NodeId) {
        if self.catch_up.fetching.donor.is_some_and(|(donor, _)| donor == peer) {
            self.rely_on(peer);
        }
    }

    fn rely_on(&mut self, donor: NodeId) {
        self.catch_up.fetching.donor = Some((donor, self.now.plus(self.config.election_timeout * 4)));
    }

    /// The slot of a peer's snapshot that this replica needs but cannot store.
    pub(crate) fn stranded(&self) -> Option<Slot> {
        Some(self.catch_up.fetching.stranded).filter(|snapshot| *snapshot > self.log.chosen())
    }

    pub(crate) fn on_snapshots_off(&mut self) {
        Arc::make_mut(&mut self.config).snapshots = false;
        self.catch_up.fetching.open = None;
        self.catch_up.missing.close();
    }

    /// Starts fetching a snapshot, after every peer asked for entries has either trimmed them or not replied.
    /// `for_damage` holds additional snapshot offers, from peers that were asked for damaged entries. Returns
    /// false if no useful snapshot was offered or the backoff has not ended.
    pub(super) fn begin_fetch(&mut self, for_damage: SmallMap<NodeId, Slot>) -> bool {
        let Fetching { not_before, donor, .. } = self.catch_up.fetching;
        if self.now < not_before || donor.is_some_and(|(_, until)| self.now < until) {
            return false;
        }
        let mut offers = core::mem::take(&mut self.catch_up.missing.offers);
        offers.extend(for_damage);
        offers.retain(|peer, upto| self.needs_snapshot_at(*upto) && self.may_fetch_from(*peer));
        let leader = self.leader().map(|ballot| ballot.node);
        let Fetching { failed, partial, .. } = &self.catch_up.fetching;
        // Avoid the peers that failed. Then prefer resuming, then the newest snapshot, then a peer other
        // than the leader, which is the busiest.
        let best = offers.into_iter().max_by_key(|(peer, upto)| {
            let failure = failed.iter().position(|failed| failed == peer);
            (Reverse(failure), *upto == partial.upto, *upto, Some(*peer) != leader)
        });
        let Some((peer, upto)) = best else {
            return false;
        };
        // Resume at the same offset, so that a late reply to an earlier request is still usable.
        let bytes = if partial.upto == upto { partial.bytes } else { 0 };
        self.catch_up.fetching.partial = Partial { peer, upto, bytes };
        self.open_fetch(Fetch::new(peer, upto, bytes));
        true
    }

    /// If no local snapshot covers the trimmed part of the log, asks each peer in turn for one that does.
    pub(crate) fn seek_lost_snapshot(&mut self) {
        let fetching = &self.catch_up.fetching;
        if !self.has_lost_state()
            || self.protects_state()
            || fetching.open.is_some()
            || self.is_skipping_ahead()
            || self.now < fetching.not_before
        {
            return;
        }
        let mut catch_up_sources = self.catch_up_sources();
        catch_up_sources.retain(|peer| self.may_fetch_from(*peer));
        let later = catch_up_sources.iter().find(|peer| Some(**peer) > fetching.sought);
        let Some(peer) = later.or(catch_up_sources.first()).copied() else {
            return;
        };
        self.catch_up.fetching.sought = Some(peer);
        // A peer with a newer snapshot replies that it lacks this one, and is then asked for its newest.
        self.open_fetch(Fetch::new(peer, self.lowest_replacement(), 0));
    }

    /// The lowest slot of a snapshot that can replace lost state.
    fn lowest_replacement(&self) -> Slot {
        let distrusted = self.catch_up.distrust.as_ref().map(|distrust| distrust.slot);
        self.log.trimmed().max(distrusted.unwrap_or_default())
    }

    fn open_fetch(&mut self, fetch: Fetch) {
        self.catch_up.missing.offers.clear();
        if self.is_witness() {
            return self.skip_ahead(fetch.peer);
        }
        self.catch_up.fetching.open = Some(fetch);
        self.ask_for_chunk();
    }

    /// Whether this replica needs a peer's snapshot at slot `upto`.
    pub(crate) fn needs_snapshot_at(&self, upto: Slot) -> bool {
        let in_place_of_lost = self.has_lost_state() && upto >= self.lowest_replacement();
        if self.distrusts_state() {
            return in_place_of_lost && !self.protects_state();
        }
        upto > self.log.chosen() || in_place_of_lost || self.is_repaired_by(upto)
    }

    fn ask_for_chunk(&mut self) {
        let Fetching { open: Some(fetch), waits_since, timeout, .. } = &mut self.catch_up.fetching else {
            return;
        };
        waits_since.get_or_insert(self.now);
        fetch.again_at = self.now.plus(timeout.duration(self.config.election_timeout, 0));
        let peer = fetch.peer;
        let upto = fetch.upto;
        let offset = fetch.done;
        self.request_transfer(peer, Message::FetchSnapshot { upto, offset });
    }

    /// Retries an overdue chunk request. Abandons the fetch if the peer stays silent or the snapshot is no
    /// longer needed.
    pub(crate) fn go_on_fetching(&mut self) {
        let Some(fetch) = &self.catch_up.fetching.open else {
            return;
        };
        let is_wanted = fetch.upto == Slot::ZERO || self.needs_snapshot_at(fetch.upto);
        let is_overdue = fetch.deadline().is_some_and(|at| self.now >= at);
        let fetching = &mut self.catch_up.fetching;
        if !is_wanted {
            fetching.open = None;
        } else if is_overdue && let Some(fetch) = &mut fetching.open {
            fetch.unanswered += 1;
            if fetch.unanswered > MAX_UNANSWERED {
                fetching.abandon();
                self.catch_up.missing.reset();
            } else {
                self.ask_for_chunk();
            }
        }
    }

    pub(crate) fn on_snapshot_chunk(
        &mut self,
        sender @ (from, _): (NodeId, StorageId),
        upto: Slot,
        total: u64,
        offset: u64,
        data: Bytes,
    ) {
        if self.is_witness() {
            return;
        }
        match NoChunk::from_total(total) {
            Some(NoChunk::Preparing) => return self.on_preparing(from),
            Some(NoChunk::BeyondLog) => return self.on_beyond_log(sender, upto),
            Some(NoChunk::Gone) | None => {}
        }
        let is_wanted = self.needs_snapshot_at(upto);
        let Partial { peer, upto: begun, bytes } = self.catch_up.fetching.partial;
        if self.catch_up.fetching.open.is_none() && (from, upto, offset) == (peer, begun, bytes) && is_wanted
        {
            // A late reply to a fetch that timed out: resume that fetch.
            self.catch_up.missing.offers.clear();
            self.catch_up.fetching.open = Some(Fetch::new(peer, upto, offset));
        }
        let fetching = &mut self.catch_up.fetching;
        let Some(fetch) = fetching.open.as_mut().filter(|fetch| fetch.peer == from) else {
            return;
        };
        if total == 0 && (upto == fetch.upto || fetch.upto == Slot::ZERO) {
            if upto == fetch.gone {
                // The peer has no newer snapshot, so this one must be unreadable there.
                if fetching.partial.bytes == 0 {
                    fetching.failures = fetching.failures.min(MAX_DOUBLINGS_WITHOUT_DATA);
                }
                return self.fail_fetch();
            }
            *fetch = Fetch { gone: upto, ..Fetch::new(from, Slot::ZERO, 0) };
            return self.ask_for_chunk();
        }
        if data.is_empty() && upto == fetch.upto && offset == fetch.next && offset > 0 {
            // The peer's snapshot is shorter than the partial one, so it is a different file. Start over.
            *fetch = Fetch::new(from, upto, 0);
            return self.ask_for_chunk();
        }
        if fetch.upto == Slot::ZERO && is_wanted {
            fetch.upto = upto;
        }
        let end = offset.saturating_add(data.len() as u64);
        let max_unstored_bytes = Limits::of_snapshots(&self.config).max_window as u64;
        let fits = fetch.unstored < MAX_IN_FLIGHT && offset.saturating_sub(fetch.done) < max_unstored_bytes;
        let is_expected = fits && fetch.upto == upto && fetch.next == offset;
        if !is_expected || data.is_empty() || end > total || (fetch.total != 0 && fetch.total != total) {
            return;
        }
        if let Some(since) = fetching.waits_since.replace(self.now) {
            fetching.timeout.on_progress(data.len(), self.now.since(since));
        }
        fetch.unanswered = 0;
        fetch.total = total;
        fetch.next = end;
        fetch.unstored += 1;
        if fetching.partial.upto != upto {
            fetching.partial = Partial { peer: from, upto, bytes: 0 };
        }
        self.outputs.push_back(Output::StoreChunk { upto, total, offset, data });
    }

    /// Handles a peer's reply that it is still writing its snapshot. That may take minutes, so the fetch
    /// keeps retrying instead of timing out. A peer whose snapshot makes no progress stops sending this reply.
    fn on_preparing(&mut self, from: NodeId) {
        self.catch_up.fetching.waits_since = None;
        self.keep_fetching_from(from);
    }

    pub(super) fn keep_fetching_from(&mut self, peer: NodeId) {
        if let Some(fetch) = self.catch_up.fetching.open.as_mut().filter(|fetch| fetch.peer == peer) {
            fetch.unanswered = 0;
        }
    }

    /// Retries soon after the connection to the sender broke, however slow that connection was.
    pub(super) fn on_fetch_disconnected(&mut self, peer: NodeId) {
        let fetching = &mut self.catch_up.fetching;
        if let Some(fetch) = fetching.open.as_mut().filter(|fetch| fetch.peer == peer) {
            fetch.again_at = fetch.again_at.min(self.now.plus(self.config.election_timeout));
            fetching.forget_measurements();
        }
    }

    /// Handles a peer's reply that its log ends below the requested slot. The fetch moves to the next peer.
    fn on_beyond_log(&mut self, sender @ (from, _): (NodeId, StorageId), upto: Slot) {
        let fetching = &mut self.catch_up.fetching;
        if fetching.open.take_if(|fetch| (fetch.peer, fetch.upto) == (from, upto)).is_some() {
            fetching.not_before = self.now.plus(self.config.heartbeat_interval);
            self.catch_up.missing.reset();
            self.note_peer_behind(sender, upto);
        }
    }

    /// Handles the failure to save a local snapshot or to store a fetched one.
    pub(crate) fn on_snapshot_failed(&mut self, upto: Slot) {
        if self.catch_up.fetching.open.as_ref().is_some_and(|fetch| fetch.upto == upto) {
            self.fail_fetch();
        }
        self.on_header_save_failed(upto);
        self.on_save_failed(upto);
    }

    /// Abandons the fetch. Another peer is tried after a backoff.
    pub(super) fn fail_fetch(&mut self) {
        let fetching = &mut self.catch_up.fetching;
        fetching.abandon();
        fetching.partial = Partial::default();
        fetching.forget_measurements();
        // Back off exponentially: a full disk tends to stay full, and each attempt may transfer a whole
        // snapshot.
        let pause = self.config.election_timeout * (1 << fetching.failures.min(MAX_DOUBLINGS));
        fetching.not_before = self.now.plus(pause);
        fetching.failures += 1;
        self.catch_up.missing.reset();
    }

    pub(crate) fn on_chunk_stored(&mut self, upto: Slot, next_offset: u64) {
        let fetching = &mut self.catch_up.fetching;
        let Some(fetch) = fetching.open.as_mut().filter(|fetch| fetch.upto == upto) else {
            return;
        };
        fetch.unstored = fetch.unstored.saturating_sub(1);
        let has_advanced = next_offset > core::mem::replace(&mut fetch.done, next_offset);
        fetching.partial = Partial { peer: fetch.peer, upto, bytes: next_offset };
        // The driver may hold more (from an earlier attempt) or less than expected. Continue from its offset.
        fetch.next = if fetch.unstored == 0 { next_offset } else { fetch.next.max(next_offset) };
        if has_advanced || fetch.unstored == 0 {
            self.ask_for_chunk();
        }
    }

    pub(crate) fn fetch_deadline(&self) -> Option<Time> {
        let fetching = &self.catch_up.fetching;
        if let Some(fetch) = &fetching.open {
            return fetch.deadline();
        }
        let is_wanted = || !self.catch_up.missing.offers.is_empty() || self.has_lost_state();
        Some(fetching.not_before).filter(|at| *at > self.now && is_wanted())
    }

    pub(crate) fn fetch_status(&self) -> Option<FetchStatus> {
        self.catch_up.fetching.open.as_ref().map(|fetch| FetchStatus {
            peer: fetch.peer,
            upto: fetch.upto,
            done_bytes: fetch.done,
            total_bytes: fetch.total,
        })
    }

    /// Handles a fetched snapshot that is now durable. It is installed only if it is needed, so the state
    /// machine never moves backwards, and is not restored when the log suffices.
    pub(crate) fn on_snapshot_received(&mut self, header: SnapshotHeader) {
        let upto = header.upto;
        let fetching = &mut self.catch_up.fetching;
        if let Some(fetch) = fetching.open.take_if(|fetch| fetch.upto == upto) {
            fetching.partial = Partial::default();
            fetching.forget_measurements();
            fetching.failed.clear();
            fetching.failures = 0;
            self.catch_up.missing.reset();
            if self.snapshots.checkpoints.is_some() {
                self.rely_on(fetch.peer);
            }
        }
        if header.group != self.log.group() {
            return;
        }
        if self.needs_snapshot_at(upto) {
            self.install(header);
        } else {
            self.on_spare_snapshot(upto);
        }
    }

    fn install(&mut self, header: SnapshotHeader) {
        let SnapshotHeader { upto, membership, origins, hash, .. } = header;
        if self.log.install(upto, membership) {
            self.on_new_membership();
        }
        self.applying.install(upto, origins, hash);
        self.loading.forget();
        self.catch_up.distrust = None;
        self.snapshots.begin_after(upto);
        self.outputs.push_back(Output::InstallSnapshot { upto });
        self.end_covered_proposals(upto);
        self.acknowledge();
    }

    /// Ends local proposals that the snapshot covers. They were applied, but their replies are not available
    /// here.
    fn end_covered_proposals(&mut self, slot: Slot) {
        let next = self.applying.origins().next(self.identity.node, self.incarnation);
        if next == 0 || next > self.requests.proposals.end() {
            return self.stop_applying(Alarm::LifeReused { slot });
        }
        self.outputs.extend(self.requests.proposals.covered(next).map(|token| Output::Unknown { token }));
    }
}

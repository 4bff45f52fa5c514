//! Fetching a peer's snapshot, and installing it.

use alloc::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::NoChunk;
use crate::core::{Base, alarm::Alarm, io::Output, message::Message, status::FetchStatus};
use crate::planted;
use crate::snapshot::SnapshotHeader;
use crate::types::{NodeId, Slot, Time};

/// How many chunks may be on their way to the disk while the next one is on its way here.
const MAX_UNSTORED_CHUNKS: u8 = 2;

/// After so many questions without an answer the rest of a snapshot is sought elsewhere.
const MAX_UNANSWERED: u8 = 4;

/// The pause after a failed fetch starts at an election timeout, and doubles at most this many times.
const MAX_DOUBLINGS: u32 = 7;

/// The snapshots of peers that this replica needs.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Fetching {
    pub(super) open: Option<Fetch>,
    /// Who was asked last for a snapshot in the place of the own ones that are lost.
    sought: Option<NodeId>,
    /// Whose snapshot failed last.
    failed: Option<NodeId>,
    partial: Partial,
    /// After a failure, no fetch begins before this time.
    not_before: Time,
    /// How many fetches in a row have failed.
    failures: u32,
    /// The slot of the last snapshot that a peer offered while this replica has no snapshot store.
    stranded: Slot,
    /// The peer whose snapshot was installed last, and until when no other is fetched. That peer has pinned the
    /// log behind its snapshot, while the others have trimmed it and would each copy their whole state if asked.
    donor: Option<(NodeId, Time)>,
}

/// How much of which snapshot the driver may hold, and who was last asked for more. A new fetch resumes there, and a chunk
/// that arrives after its fetch was given up is still taken.
#[derive(Clone, Debug, Default, Hash)]
struct Partial {
    peer: NodeId,
    upto: Slot,
    bytes: u64,
}

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Fetch {
    peer: NodeId,
    /// [`Slot::ZERO`]: whichever is the peer's newest.
    upto: Slot,
    /// Unknown, zero, before the first chunk.
    total: u64,
    /// Where the chunk begins that is asked for next, or has been asked for.
    next: u64,
    asked: bool,
    unstored: u8,
    done: u64,
    unanswered: u8,
    again_at: Time,
    /// A snapshot that the peer no longer has, as it said during this fetch.
    gone: Slot,
}

impl Fetch {
    fn new(peer: NodeId, upto: Slot, from: u64) -> Self {
        Self { peer, upto, next: from, done: from, ..Self::default() }
    }

    const fn may_ask(&self) -> bool {
        let more = self.total == 0 && self.unstored == 0 || self.next < self.total;
        more && !self.asked && self.unstored < MAX_UNSTORED_CHUNKS
    }
}

impl Base {
    /// A peer has trimmed what this node asked it for.
    pub(crate) fn on_trimmed(&mut self, from: NodeId, snapshot: Slot) {
        let is_ahead = snapshot > self.log.chosen();
        self.catch_up.fetching.donor.take_if(|(donor, _)| is_ahead && *donor == from);
        if self.config.snapshots {
            self.on_damaged_trimmed(from, snapshot);
            if is_ahead {
                self.catch_up.missing.offers.insert(from, snapshot);
                self.catch_up.missing.pass_over(from);
            }
        } else if is_ahead {
            if self.stranded().is_none() {
                self.alarm(Alarm::Stranded { peer: from, snapshot });
            }
            self.catch_up.fetching.stranded = snapshot;
        }
    }

    /// A peer has supplied missing entries.
    pub(super) fn note_taught_by(&mut self, peer: NodeId) {
        if self.catch_up.fetching.donor.is_some_and(|(donor, _)| donor == peer) {
            self.rely_on(peer);
        }
    }

    fn rely_on(&mut self, donor: NodeId) {
        self.catch_up.fetching.donor = Some((donor, self.now.plus(self.config.election_timeout * 4)));
    }

    /// The slot of a peer's snapshot that this replica needs but has no store for.
    pub(crate) fn stranded(&self) -> Option<Slot> {
        Some(self.catch_up.fetching.stranded).filter(|snapshot| *snapshot > self.log.chosen())
    }

    pub(crate) fn on_snapshots_off(&mut self) {
        Arc::make_mut(&mut self.config).snapshots = false;
        self.catch_up.fetching.open = None;
        self.catch_up.missing.close();
    }

    /// All peers that were asked for entries have trimmed them or are silent: fetches one's snapshot. False if none was
    /// offered that is of use, or it is too early. `for_damage` are further offers, of peers that were asked for repairs.
    pub(super) fn begin_fetch(&mut self, for_damage: BTreeMap<NodeId, Slot>) -> bool {
        let Fetching { not_before, donor, .. } = self.catch_up.fetching;
        if self.now < not_before || donor.is_some_and(|(_, until)| self.now < until) {
            return false;
        }
        let mut offers = core::mem::take(&mut self.catch_up.missing.offers);
        offers.extend(for_damage);
        offers.retain(|_, upto| self.is_wanted(*upto));
        let leader = self.leader().map(|ballot| ballot.node);
        let Fetching { failed, partial, .. } = &self.catch_up.fetching;
        // To go on with what was begun is best, the newest is next best; the leader has enough to do.
        let best = offers.into_iter().max_by_key(|(peer, upto)| {
            (*failed != Some(*peer), *upto == partial.upto, *upto, Some(*peer) != leader)
        });
        let Some((peer, upto)) = best else {
            return false;
        };
        // Not from the start: what the peer was asked for before may still come, and fits.
        let bytes = if partial.upto == upto { partial.bytes } else { 0 };
        self.catch_up.fetching.partial = Partial { peer, upto, bytes };
        self.open_fetch(Fetch::new(peer, upto, bytes));
        true
    }

    /// Asks the peers, one after the other, for a snapshot that reaches the log, if none of the own ones does any more.
    pub(crate) fn seek_lost_snapshot(&mut self) {
        let fetching = &self.catch_up.fetching;
        if !self.lacks_snapshot()
            || self.protects_state()
            || fetching.open.is_some()
            || self.now < fetching.not_before
        {
            return;
        }
        let teachers = self.teachers(None);
        let later = teachers.iter().find(|peer| Some(**peer) > fetching.sought);
        let Some(peer) = later.or(teachers.first()).copied() else {
            return;
        };
        self.catch_up.fetching.sought = Some(peer);
        // A peer with a newer one answers that it does not have this one, and is then asked for its newest.
        self.open_fetch(Fetch::new(peer, self.lowest_replacement(), 0));
    }

    /// The lowest slot of a snapshot that can replace lost state.
    fn lowest_replacement(&self) -> Slot {
        let distrusted = self.catch_up.distrust.as_ref().map(|distrust| distrust.slot);
        self.log.trimmed().max(distrusted.unwrap_or_default())
    }

    fn open_fetch(&mut self, fetch: Fetch) {
        self.catch_up.missing.offers.clear();
        self.catch_up.fetching.open = Some(fetch);
        self.ask_for_chunk();
    }

    /// Whether a peer's snapshot as of this slot would be of use here.
    fn is_wanted(&self, upto: Slot) -> bool {
        let in_place_of_lost = self.lacks_snapshot() && upto >= self.lowest_replacement();
        if self.distrusts_state() {
            return in_place_of_lost && !self.protects_state();
        }
        upto > self.log.chosen() || in_place_of_lost || self.is_repaired_by(upto)
    }

    fn ask_for_chunk(&mut self) {
        let again_at = self.now.plus(self.config.election_timeout);
        let Some(fetch) = self.catch_up.fetching.open.as_mut().filter(|fetch| fetch.may_ask()) else {
            return;
        };
        fetch.asked = true;
        fetch.again_at = again_at;
        let (peer, upto, offset) = (fetch.peer, fetch.upto, fetch.next);
        self.send(peer, Message::FetchSnapshot { upto, offset });
    }

    /// Asks again for a chunk that does not come; seeks another snapshot when its owner is silent for long, and forgets it
    /// when it is of no use any more.
    pub(crate) fn go_on_fetching(&mut self) {
        let Some(fetch) = &self.catch_up.fetching.open else {
            return;
        };
        let is_wanted = fetch.upto == Slot::ZERO || self.is_wanted(fetch.upto);
        let is_overdue = fetch.asked && self.now >= fetch.again_at;
        let fetching = &mut self.catch_up.fetching;
        if !is_wanted {
            fetching.open = None;
        } else if is_overdue && let Some(fetch) = &mut fetching.open {
            fetch.asked = false;
            fetch.unanswered += 1;
            if fetch.unanswered > MAX_UNANSWERED {
                fetching.open = None;
                self.catch_up.missing.begin_anew();
            } else {
                self.ask_for_chunk();
            }
        }
    }

    pub(crate) fn on_snapshot_chunk(
        &mut self,
        from: NodeId,
        upto: Slot,
        total: u64,
        offset: u64,
        data: Bytes,
    ) {
        match NoChunk::from_total(total) {
            Some(NoChunk::Preparing) => return self.on_preparing(from),
            Some(NoChunk::BeyondLog) => return self.on_beyond_log(from, upto),
            Some(NoChunk::Gone) | None => {}
        }
        let is_wanted = self.is_wanted(upto);
        let Partial { peer, upto: begun, bytes } = self.catch_up.fetching.partial;
        if self.catch_up.fetching.open.is_none() && (from, upto, offset) == (peer, begun, bytes) && is_wanted
        {
            // It was asked for, and given up too early.
            self.open_fetch(Fetch { asked: true, ..Fetch::new(peer, upto, offset) });
        }
        let fetching = &mut self.catch_up.fetching;
        let Some(fetch) = fetching.open.as_mut().filter(|fetch| fetch.peer == from) else {
            return;
        };
        if total == 0 && (upto == fetch.upto || fetch.upto == Slot::ZERO) {
            if upto == fetch.gone {
                // Nothing newer has taken its place: it cannot be read there.
                return self.fail_fetch();
            }
            *fetch = Fetch { gone: upto, ..Fetch::new(from, Slot::ZERO, 0) };
            return self.ask_for_chunk();
        }
        if data.is_empty() && upto == fetch.upto && offset == fetch.next && offset > 0 {
            // It is shorter than the one that was begun, so it is another one.
            *fetch = Fetch::new(from, upto, 0);
            return self.ask_for_chunk();
        }
        if fetch.upto == Slot::ZERO && is_wanted {
            fetch.upto = upto;
        }
        let end = offset.saturating_add(data.len() as u64);
        let is_expected = fetch.asked && fetch.upto == upto && fetch.next == offset;
        if !is_expected || data.is_empty() || end > total || (fetch.total != 0 && fetch.total != total) {
            return;
        }
        fetch.asked = false;
        fetch.unanswered = 0;
        fetch.total = total;
        fetch.next = end;
        fetch.unstored += 1;
        if fetching.partial.upto != upto {
            fetching.partial = Partial { peer: from, upto, bytes: 0 };
        }
        self.outputs.push_back(Output::StoreChunk { upto, total, offset, data });
        self.ask_for_chunk();
    }

    /// The peer is alive and writes its snapshot, which may take minutes: the fetch keeps asking.
    fn on_preparing(&mut self, from: NodeId) {
        if let Some(fetch) = self.catch_up.fetching.open.as_mut().filter(|fetch| fetch.peer == from) {
            fetch.unanswered = 0;
        }
    }

    /// The peer's log ends below the snapshot that it was asked for: the next peer is asked.
    fn on_beyond_log(&mut self, from: NodeId, upto: Slot) {
        let fetching = &mut self.catch_up.fetching;
        if fetching.open.take_if(|fetch| (fetch.peer, fetch.upto) == (from, upto)).is_some() {
            fetching.not_before = self.now.plus(self.config.heartbeat_interval);
            self.catch_up.missing.begin_anew();
            self.note_peer_behind(from, upto);
        }
    }

    /// There will be no such snapshot here, of this node's own or of a peer's.
    pub(crate) fn on_snapshot_failed(&mut self, upto: Slot) {
        if self.catch_up.fetching.open.as_ref().is_some_and(|fetch| fetch.upto == upto) {
            self.fail_fetch();
        }
        self.on_save_failed(upto);
    }

    /// Nothing comes of the fetch: another peer's snapshot is tried next, after a pause.
    pub(super) fn fail_fetch(&mut self) {
        let fetching = &mut self.catch_up.fetching;
        fetching.failed = fetching.open.take().map(|fetch| fetch.peer);
        fetching.partial = Partial::default();
        // A full disk stays full for long, and each try may move a whole snapshot.
        let pause = self.config.election_timeout * (1 << fetching.failures.min(MAX_DOUBLINGS));
        fetching.not_before = self.now.plus(pause);
        fetching.failures += 1;
        self.catch_up.missing.begin_anew();
    }

    pub(crate) fn on_chunk_stored(&mut self, upto: Slot, next_offset: u64) {
        let fetching = &mut self.catch_up.fetching;
        let Some(fetch) = fetching.open.as_mut().filter(|fetch| fetch.upto == upto) else {
            return;
        };
        fetch.unstored = fetch.unstored.saturating_sub(1);
        fetch.done = next_offset;
        fetching.partial = Partial { peer: fetch.peer, upto, bytes: next_offset };
        if fetch.unstored == 0 && fetch.next != next_offset {
            // The driver holds more of it, from an earlier attempt, or less.
            fetch.next = next_offset;
            fetch.asked = false;
        }
        self.ask_for_chunk();
    }

    pub(crate) fn fetch_deadline(&self) -> Option<Time> {
        let fetching = &self.catch_up.fetching;
        if let Some(fetch) = &fetching.open {
            return fetch.asked.then_some(fetch.again_at);
        }
        let is_wanted = || !self.catch_up.missing.offers.is_empty() || self.lacks_snapshot();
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

    /// A snapshot of a peer is durable here. It is installed if it is ahead of what this node knows chosen: never
    /// backwards, and never when the log has it all anyway.
    pub(crate) fn on_snapshot_received(&mut self, header: SnapshotHeader) {
        let upto = header.upto;
        let fetching = &mut self.catch_up.fetching;
        if let Some(fetch) = fetching.open.take_if(|fetch| fetch.upto == upto) {
            fetching.partial = Partial::default();
            fetching.failed = None;
            fetching.failures = 0;
            self.catch_up.missing.begin_anew();
            if self.snapshots.checkpoints.is_some() {
                self.rely_on(fetch.peer);
            }
        }
        if header.group != self.log.group() {
            return;
        }
        if self.is_wanted(upto) || planted::is("install_moves_back") {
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

    /// Own commands that the snapshot holds the effects of: they have happened, but their replies are not known here.
    fn end_covered_proposals(&mut self, slot: Slot) {
        let next = self.applying.origins().next(self.identity.node, self.incarnation);
        if next == 0 || next > self.requests.proposals.end() {
            return self.stop_applying(Alarm::LifeReused { slot });
        }
        self.outputs.extend(self.requests.proposals.covered(next).map(|token| Output::Unknown { token }));
    }
}

//! Catch-up: requests missing or damaged chosen entries from peers.
//!
//! When a peer reports a higher commit index, this replica immediately asks that peer for the missing
//! entries. If the peer does not reply or has trimmed them, the next peer is asked. When no peer is left, a
//! snapshot is fetched from a peer that has trimmed the entries: see [`fetching`]. Each request
//! acknowledges what has arrived, and the peer paces the transfer: see [`serving`](super::serving).
//!
//! # Damaged records
//!
//! Recovery follows Alagappan et al., *Protocol-Aware Recovery for Consensus-Based Storage* (FAST 2018). A
//! slot with a damaged record is treated as neither accepted nor empty, because this node's vote in it is
//! unknown.
//!
//! - **Above the commit index**, this node's vote may have helped to choose a value. Its promises list the
//!   slot as damaged and do not count towards phase 1 for that slot. A new leader proposes there only after a
//!   quorum of voters with intact records has promised, so it finds any value that may have been chosen.
//!   Until then it waits and retries. If the slot is free, an idle leader fills it with a no-op.
//! - **At or below the commit index**, the chosen value is requested from peers like a missing entry, or
//!   arrives in a snapshot if they have trimmed it. Until then this node answers `Learn` for the slot with no
//!   entries, and its state machine waits. Without a leader, it also runs [phase 1](super::election) for the slot.
//! - **At or below the newest local snapshot**, the slot is not needed, and the log is trimmed past it.
//! - **If no snapshot covers the trimmed part of the log**, because all snapshots are damaged or missing, one
//!   is fetched from a peer. Until then this node still votes on the slots in its log, but cannot serve the
//!   trimmed slots to peers, and its state machine waits.

mod distrust;
mod fetching;
mod no_chunk;
mod request;

use alloc::vec::Vec;

pub(super) use self::no_chunk::NoChunk;
use self::{distrust::Distrust, fetching::Fetching, request::PeerRequest};
use super::{Base, log::NewlyChosen, message::Message};
use crate::{
    support::SmallMap,
    types::{Accepted, ChosenMembership, EntryKind, Membership, NodeId, Slot, Time},
};

/// Outstanding catch-up requests.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct CatchUp {
    /// The request for entries above the commit index.
    missing: PeerRequest,
    /// The request for damaged entries at or below the commit index.
    damaged: PeerRequest,
    /// The last slot for which `Alarm::Undecidable` was raised.
    undecidable: Option<Slot>,
    fetching: Fetching,
    distrust: Option<Distrust>,
    pub(super) restraint: Restraint,
    /// Whether a withheld state nevertheless suffices for getting a vote.
    pub(super) is_vouched_for: bool,
}

/// What the driver's doubts about the state rule out. Each includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
pub(crate) enum Restraint {
    #[default]
    None,
    /// The leader does not promote the replica, or admit its new disk.
    NoPromotion,
    NoSnapshots,
    /// It does not lead either.
    Withheld,
}

impl CatchUp {
    /// Records `slot` as undecidable. Returns false if it was already recorded.
    pub(super) fn mark_undecidable(&mut self, slot: Slot) -> bool {
        self.undecidable.replace(slot) != Some(slot)
    }
}

/// Missing entries above the commit index.
impl Base {
    /// Requests missing entries from peers or from storage.
    pub(super) fn catch_up(&mut self) {
        self.log.evict(self.config.max_cache_bytes);
        self.ask_for_missing();
        self.seek_lost_snapshot();
        self.ask_for_repairs();
        self.load_from_store();
    }

    /// Handles a run of chosen entries from a peer. Returns the newly chosen slots, and whether any entry
    /// differed from the local one, which implies a leader with a higher ballot.
    pub(super) fn on_learned(
        &mut self,
        from: NodeId,
        first: Slot,
        entries: Vec<Accepted>,
        chosen: Slot,
    ) -> (Vec<NewlyChosen>, bool) {
        let mut newly = Vec::new();
        let mut is_other = false;
        let mut is_repaired = false;
        let answers_nothing = entries.is_empty();
        let bytes = entries.iter().map(|accepted| accepted.entry.size()).sum();
        for (accepted, slot) in entries.into_iter().zip((first.0..=chosen.0).map(Slot)) {
            if slot <= self.log.chosen() {
                is_repaired |= self.repair(slot, accepted);
                continue;
            }
            if slot > self.log.chosen().next() || self.log.lacks_membership() {
                break;
            }
            if !self.log.get(slot).is_some_and(|held| is_known(held, &accepted)) {
                is_other = true;
                self.log.put(slot, accepted);
            }
            newly.push(self.advance_chosen());
        }
        self.log.note_commit_index(from, chosen);

        // The commit index must be in the same write as the entries. Otherwise, after a crash, a learned
        // entry would look like one that this acceptor voted for.
        if is_other || is_repaired {
            self.log.write_hard_state();
        }
        if is_repaired {
            self.catch_up.damaged.on_progress(from, bytes, true, self.now);
        } else if answers_nothing {
            self.skip_repair_source(from);
        }
        if !newly.is_empty() {
            self.catch_up.missing.on_progress(from, bytes, chosen > self.log.chosen(), self.now);
            self.log.note_source(from);
            self.note_learned_from(from);
            self.acknowledge();
        }
        (newly, is_other)
    }

    /// Requests missing chosen entries, first from the peer that announced them, and from the next peer after
    /// each timeout.
    pub(super) fn ask_for_missing(&mut self) {
        self.go_on_fetching();
        if !self.log.lags() {
            return self.catch_up.missing.close();
        }
        if self.catch_up.missing.waits(self.now) || self.is_busy() {
            return;
        }
        self.catch_up.missing.expire(|peer| self.nodes.is_alive(peer));
        let mut peer = self.next_to_ask();
        if peer.is_none() {
            self.catch_up.missing.reset();
            if self.begin_fetch(SmallMap::new()) {
                return;
            }
            peer = self.next_to_ask();
        }
        if let Some(peer) = peer {
            if !self.catch_up.missing.ask(peer, self.now, self.retry_interval()) {
                self.send_evidence(peer);
            }
            let request = Message::Learn { from: self.log.chosen().next(), upto: self.log.known() };
            self.request_transfer(peer, request);
        }
    }

    /// The next untried peer: the one that is supplying entries, the one that announced them, the leader, and
    /// then the other members.
    fn next_to_ask(&self) -> Option<NodeId> {
        let source = self.log.source();
        let missing = &self.catch_up.missing;
        let members = self.catch_up_sources();
        let leader = self.leader().map(|ballot| ballot.node);
        let first = [missing.supplier, source, leader].into_iter().flatten();
        let untried = |peer: &NodeId| {
            members.contains(peer) && !missing.tried.contains(peer) && !missing.offers.contains_key(peer)
        };
        first.chain(members.iter().copied()).find(untried)
    }

    /// Handles a peer's notice that its answer is in flight.
    pub(super) fn on_wait(&mut self, peer: NodeId) {
        self.catch_up.missing.on_wait(peer);
        self.catch_up.damaged.on_wait(peer);
        self.keep_fetching_from(peer);
    }

    pub(super) fn on_source_disconnected(&mut self, peer: NodeId) {
        self.catch_up.missing.on_disconnected(peer);
        self.catch_up.damaged.on_disconnected(peer);
        self.on_fetch_disconnected(peer);
    }

    /// Whether catch-up must wait for the disk or for a snapshot fetch.
    fn is_busy(&self) -> bool {
        self.disk_lags() || self.catch_up.fetching.open.is_some() || self.is_skipping_ahead()
    }

    pub(super) fn catch_up_deadline(&self) -> Option<Time> {
        let requests = [&self.catch_up.missing, &self.catch_up.damaged].into_iter();
        let asked = requests.filter_map(|request| request.open).map(|(_, again_at)| again_at).min();
        asked.filter(|_| !self.is_busy()).or_else(|| self.fetch_deadline())
    }
}

/// Whether `held` is the chosen entry `learned`. For a membership the ballot also matters, because it records
/// the ballot at which the membership is known to be chosen.
fn is_known(held: &Accepted, learned: &Accepted) -> bool {
    let is_older = held.entry.kind == EntryKind::Membership && held.ballot < learned.ballot;
    held.entry == learned.entry && !is_older
}

/// Repair of damaged entries.
impl Base {
    /// Records slots that storage cannot read.
    pub(super) fn on_damaged(&mut self, slots: Vec<Slot>) {
        for slot in slots {
            self.log.note_damage(slot);
        }
        self.snapshots.trim_soon();
    }

    /// Asks each peer in turn for the first run of damaged chosen entries.
    fn ask_for_repairs(&mut self) {
        let Some((from, upto)) = self.log.damage.first_run(self.log.chosen()) else {
            self.catch_up.damaged.close();
            return;
        };
        if self.catch_up.damaged.waits(self.now) || self.is_busy() {
            return;
        }
        self.catch_up.damaged.expire(|peer| self.nodes.is_alive(peer));
        let catch_up_sources = self.catch_up_sources();
        let damaged = &self.catch_up.damaged;
        let mut in_order = damaged.supplier.into_iter().chain(catch_up_sources.iter().copied());
        let untried = in_order.find(|peer| !damaged.tried.contains(peer));
        let Some(peer) = untried.or(catch_up_sources.first().copied()) else {
            return;
        };
        if untried.is_none() {
            self.cover_if_applied(from);
            self.catch_up.damaged.reset();
            let offers = core::mem::take(&mut self.catch_up.damaged.offers);
            if !offers.is_empty() && self.begin_fetch(offers) {
                self.catch_up.damaged.open = Some((peer, self.retry_at()));
                return;
            }
        }
        self.catch_up.damaged.ask(peer, self.now, self.retry_interval());
        self.request_transfer(peer, Message::Learn { from, upto });
    }

    /// Repairs a slot at or below the commit index with a peer's copy. Returns whether the slot needed it.
    fn repair(&mut self, slot: Slot, accepted: Accepted) -> bool {
        let names_members = self.log.lacks_membership() && self.log.membership().at == slot;
        let membership = if names_members { Membership::from_entry(&accepted.entry) } else { None };
        let ballot = accepted.ballot;
        let is_wanted = self.log.repair(slot, accepted);
        if is_wanted
            && let Some(membership) = membership
            && self.log.begin_with(ChosenMembership { at: slot, ballot, membership })
        {
            self.on_new_membership();
        }
        is_wanted
    }

    /// Skips a peer that cannot repair the damage, so that the next one, if any, is asked immediately.
    fn skip_repair_source(&mut self, peer: NodeId) {
        let catch_up_sources = self.catch_up_sources();
        let all_tried = catch_up_sources.iter().all(|peer| self.catch_up.damaged.tried.contains(peer));
        if !all_tried || !self.catch_up.damaged.offers.is_empty() {
            self.catch_up.damaged.skip(peer);
        }
    }

    /// Handles a peer's reply that it has trimmed a damaged entry.
    fn on_damaged_trimmed(&mut self, from: NodeId, snapshot: Slot) {
        let Some((lost, _)) = self.log.damage.first_run(self.log.chosen()) else {
            return;
        };
        if self.is_repaired_by(snapshot) {
            self.catch_up.damaged.offers.insert(from, snapshot);
        } else {
            self.cover_if_applied(lost);
        }
        self.skip_repair_source(from);
    }

    /// Only peers need an entry that is already applied, and a local snapshot serves them equally well.
    fn cover_if_applied(&mut self, lost: Slot) {
        if lost <= self.applying.applied() {
            self.on_take_snapshot();
        }
    }

    /// Whether a peer's snapshot would move the state machine past a damaged entry. The snapshot need not be
    /// ahead of the commit index.
    pub(super) fn is_repaired_by(&self, snapshot: Slot) -> bool {
        let lost = self.log.damage.lost_from(self.applying.applied().next()).next();
        lost.is_some_and(|lost| lost <= snapshot && lost <= self.log.chosen())
    }
}

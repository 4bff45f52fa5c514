//! Catching up: what is chosen and missing here, or damaged, is asked of the peers.
//!
//! A peer says how much it knows chosen. Whatever this replica lacks of that it asks for at once, of whoever said so; on
//! silence, or if that peer has trimmed it, the next one is asked. When nobody is left, a snapshot is fetched of one that has
//! trimmed it: see [`fetching`].
//!
//! # Damaged records
//!
//! After protocol-aware recovery (Alagappan et al., *Protocol-Aware Recovery for Consensus-Based Storage*, FAST 2018). A slot
//! whose record is damaged is neither accepted nor empty: nobody knows what this node has said about it.
//!
//! - **Above the watermark** the node may have helped to get a value chosen there. Its promises name the slot as damaged,
//!   and do not count for phase 1 of that slot: a new leader proposes nothing there before a quorum of voters whose slot
//!   is whole has promised, so that every value that may have been chosen is still found. Until then it waits and asks; it
//!   never guesses.
//! - **At or below the watermark** the chosen value is known elsewhere: it is asked of the peers like everything that is
//!   missing, and comes as a snapshot if they have trimmed it. Until then the node tells learners that it has nothing
//!   there, and its state machine waits.
//! - **Below the newest own snapshot** nobody needs the slot: the log is trimmed there.
//! - **Where the log is trimmed and no snapshot reaches it** any more, because all of them are damaged or gone, the state is
//!   fetched from a peer as a snapshot that does. Until then the node votes for what its log holds, tells nobody anything
//!   of what it has lost, and its state machine waits.

mod distrust;
mod fetching;
mod no_chunk;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

pub(super) use self::no_chunk::NoChunk;
use self::{distrust::Distrust, fetching::Fetching};
use super::{Base, log::NewlyChosen, message::Message, next::Next};
use crate::types::{Accepted, ChosenMembership, EntryKind, Membership, NodeId, Slot, Time};

/// What is asked of the peers.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct CatchUp {
    /// For entries above the watermark.
    missing: Inquiry,
    /// For those up to the watermark whose records are damaged.
    damaged: Inquiry,
    /// The last slot of which it was said that nobody can tell what is chosen there.
    undecidable: Option<Slot>,
    fetching: Fetching,
    distrust: Option<Distrust>,
}

/// A question for entries that goes from one peer to the next until somebody has them.
#[derive(Clone, Debug, Default, Hash)]
struct Inquiry {
    /// Whom it was asked last, and when somebody is asked again.
    open: Option<(NodeId, Time)>,
    /// Who has been asked since something came of it last.
    tried: BTreeSet<NodeId>,
    /// Peers that have trimmed the entries, and as of which slot they have a snapshot instead.
    offers: BTreeMap<NodeId, Slot>,
}

impl Inquiry {
    fn waits(&self, now: Time) -> bool {
        self.open.is_some_and(|(_, again_at)| now < again_at)
    }

    fn ask(&mut self, peer: NodeId, again_at: Time) {
        self.tried.insert(peer);
        self.open = Some((peer, again_at));
    }

    /// This peer cannot help: the next one is asked without waiting.
    fn pass_over(&mut self, peer: NodeId) {
        self.open.take_if(|(asked, _)| *asked == peer);
    }

    /// All peers are asked again.
    fn begin_anew(&mut self) {
        self.open = None;
        self.tried.clear();
    }

    /// The entries have come, or are not needed any more. Called in every pass, so it does as little as it can.
    fn close(&mut self) {
        if self.open.is_some() || !self.tried.is_empty() || !self.offers.is_empty() {
            *self = Self::default();
        }
    }
}

impl CatchUp {
    /// Notes that nobody can tell what is chosen at this slot. Returns whether that is news.
    pub(super) fn give_up_deciding(&mut self, slot: Slot) -> bool {
        self.undecidable.replace(slot) != Some(slot)
    }
}

/// Entries above the watermark that are chosen and missing here.
impl Base {
    /// Asks peers, or the store, for what is missing.
    pub(super) fn catch_up(&mut self) -> Next {
        self.log.evict(self.config.max_cache_bytes);
        self.ask_for_missing();
        self.seek_lost_snapshot();
        let next = self.ask_for_repairs();
        self.load_from_store();
        next
    }

    /// A peer teaches a run of chosen entries. Returns the slots that are chosen now, and whether an entry differed from
    /// what was held here: then somebody leads at a higher ballot.
    pub(super) fn on_learned(
        &mut self,
        from: NodeId,
        first: Slot,
        entries: Vec<Accepted>,
        chosen: Slot,
    ) -> (Vec<NewlyChosen>, bool) {
        let (mut newly, mut is_other, mut is_repaired) = (Vec::new(), false, false);
        let answers_nothing = entries.is_empty();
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
        self.log.note_watermark(from, chosen);
        self.note_informed(from, chosen);
        // In the same write as the entries: what was learned must never look like an accept of this node's own.
        if is_other || is_repaired {
            self.log.write_hard_state();
        }
        if is_repaired {
            self.catch_up.damaged.close();
        } else if answers_nothing {
            self.ask_repairs_of_another_than(from);
        }
        if !newly.is_empty() {
            self.catch_up.missing.close();
            self.log.note_source(from);
            self.note_taught_by(from);
            self.acknowledge();
        }
        (newly, is_other)
    }

    /// Asks for chosen entries that are missing here: first whoever announced them, on silence the next member.
    pub(super) fn ask_for_missing(&mut self) {
        self.go_on_fetching();
        if !self.log.lags() {
            return self.catch_up.missing.close();
        }
        if self.catch_up.missing.waits(self.now) || self.is_busy() {
            return;
        }
        let mut peer = self.next_to_ask();
        if peer.is_none() {
            self.catch_up.missing.begin_anew();
            if self.begin_fetch(BTreeMap::new()) {
                return;
            }
            peer = self.next_to_ask();
        }
        if let Some(peer) = peer {
            self.catch_up.missing.ask(peer, self.ask_again_at());
            let message = Message::Learn { from: self.log.chosen().next(), upto: self.log.known() };
            self.send(peer, message);
        }
    }

    /// The next peer that may hold what is missing: whoever announced it, the leader, then all others in turn.
    fn next_to_ask(&self) -> Option<NodeId> {
        let (source, missing) = (self.log.source(), &self.catch_up.missing);
        let members = self.teachers(source);
        let leader = self.leader().map(|ballot| ballot.node);
        let first = [source, leader].into_iter().flatten();
        let untried = |peer: &NodeId| {
            members.contains(peer) && !missing.tried.contains(peer) && !missing.offers.contains_key(peer)
        };
        first.chain(members.iter().copied()).find(untried)
    }

    /// Whether nothing more is to be taken in for now.
    fn is_busy(&self) -> bool {
        self.disk_lags() || self.catch_up.fetching.open.is_some()
    }

    pub(super) fn catch_up_deadline(&self) -> Option<Time> {
        let inquiries = [&self.catch_up.missing, &self.catch_up.damaged].into_iter();
        let asked = inquiries.filter_map(|inquiry| inquiry.open).map(|(_, again_at)| again_at).min();
        asked.filter(|_| !self.is_busy()).or_else(|| self.fetch_deadline())
    }
}

/// Whether the held entry is the chosen one. For a membership the ballot counts too: it tells from which ballot on the
/// membership is known to be chosen.
fn is_known(held: &Accepted, taught: &Accepted) -> bool {
    let is_older = held.entry.kind == EntryKind::Membership && held.ballot < taught.ballot;
    held.entry == taught.entry && !is_older
}

/// Entries whose records are damaged here.
impl Base {
    /// The store cannot give these slots back.
    pub(super) fn on_damaged(&mut self, slots: Vec<Slot>) {
        for slot in slots {
            self.log.note_damage(slot);
        }
        self.snapshots.trim_soon();
    }

    /// Asks the peers, one after the other, for chosen entries that are damaged here.
    fn ask_for_repairs(&mut self) -> Next {
        let Some((from, upto)) = self.log.damage.first_run(self.log.chosen()) else {
            self.catch_up.damaged.close();
            return Next::Stay;
        };
        if self.catch_up.damaged.waits(self.now) || self.is_busy() {
            return Next::Stay;
        }
        let teachers = self.teachers(None);
        let untried = teachers.iter().find(|peer| !self.catch_up.damaged.tried.contains(*peer));
        let Some(peer) = untried.or(teachers.first()).copied() else {
            self.catch_up.damaged.open = None;
            return Next::Stay;
        };
        if untried.is_none() {
            let Inquiry { offers, .. } = core::mem::take(&mut self.catch_up.damaged);
            if !offers.is_empty() && self.begin_fetch(offers) {
                self.catch_up.damaged.open = Some((peer, self.ask_again_at()));
                return Next::Stay;
            }
        }
        self.catch_up.damaged.ask(peer, self.ask_again_at());
        self.send(peer, Message::Learn { from, upto });
        // No peer could help. They may hold the entry as accepted, and learn from the next leader that it is chosen.
        let must_yield = untried.is_none() && self.leads() && !self.is_about_to_cover(from);
        if must_yield { Next::StepDown } else { Next::Stay }
    }

    /// Takes a peer's copy of a chosen entry at or below the watermark. Returns whether it was needed.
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

    /// This peer cannot repair the damage: if there is another one, that is asked without waiting.
    fn ask_repairs_of_another_than(&mut self, peer: NodeId) {
        let teachers = self.teachers(None);
        let all_tried = teachers.iter().all(|peer| self.catch_up.damaged.tried.contains(peer));
        if !all_tried || !self.catch_up.damaged.offers.is_empty() {
            self.catch_up.damaged.pass_over(peer);
        }
    }

    /// A peer has trimmed a damaged entry that it was asked for.
    fn on_damaged_trimmed(&mut self, from: NodeId, snapshot: Slot) {
        let Some((lost, _)) = self.log.damage.first_run(self.log.chosen()) else {
            return;
        };
        if self.is_repaired_by(snapshot) {
            self.catch_up.damaged.offers.insert(from, snapshot);
        } else if lost <= self.applying.applied() {
            // Only peers have use for the entry: a snapshot of the own state serves them as well.
            self.on_take_snapshot();
        }
        self.ask_repairs_of_another_than(from);
    }

    /// Whether a peer's snapshot, which may be no newer than what is known chosen here, brings the state machine over a
    /// damaged entry.
    pub(super) fn is_repaired_by(&self, snapshot: Slot) -> bool {
        let lost = self.log.damage.lost_from(self.applying.applied().next()).next();
        lost.is_some_and(|lost| lost <= snapshot && lost <= self.log.chosen())
    }
}

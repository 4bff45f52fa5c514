//! The log of one replica: what it has promised and accepted, what of that is chosen, who votes, and the writes that make
//! all of it durable.
//!
//! Only [`Log`] changes any of this. Roles and time-outs decide *whether* to promise or accept, the log does it; of other
//! nodes it remembers only whose entries it holds and who has more of them.

mod damage;
mod followed;
mod gate;
mod memberships;
mod window;

use core::time::Duration;

use self::{damage::Damage, gate::Gate, memberships::Memberships, window::Window};
pub(super) use self::{followed::Followed, gate::After};
use super::{
    io::{PersistId, Start},
    report::Holding,
};
use crate::planted;
use crate::snapshot::SnapshotHeader;
use crate::types::{
    Accepted, Ballot, ChosenMembership, EntryKind, GroupId, HardState, Membership, NodeId, Quarantine, Slot,
    Time, WriteOp,
};

/// What always holds:
///
/// - The promise, the watermark and the trimmed mark never go back, and `trimmed <= chosen`.
/// - Every slot up to `chosen` is chosen, and its entry never changes. Above, an entry may be replaced by one of a higher
///   ballot.
/// - What is told to others about this log waits in the gate until it is durable.
#[derive(Clone, Debug, Hash)]
pub(super) struct Log {
    group: GroupId,
    /// The highest ballot promised; its write may still be under way.
    promised: Ballot,
    /// The highest ballot seen anywhere: this node's next one is above it.
    highest: Ballot,
    /// Every slot up to this one is chosen, and known to be.
    chosen: Slot,
    /// The highest watermark heard of, and from whom.
    known: (Slot, Option<NodeId>),
    /// The watermark as last handed to the store, and when.
    chosen_written: Slot,
    chosen_written_at: Time,
    /// Every slot up to this one is dropped: a snapshot covers it.
    trimmed: Slot,
    pub(super) memberships: Memberships,
    window: Window,
    followed: Followed,
    pub(super) damage: Damage,
    pub(super) gate: Gate,
    quarantine: Option<Quarantine>,
    /// What the store held when this life began.
    began: Holding,
}

/// An entry that has just turned out to be chosen.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewlyChosen {
    pub(super) slot: Slot,
    pub(super) bytes: usize,
    /// Whether another membership is in force from the next slot on.
    pub(super) changes_members: bool,
}

/// These methods only read.
impl Log {
    pub(super) const fn group(&self) -> GroupId {
        self.group
    }

    pub(super) const fn promised(&self) -> Ballot {
        self.promised
    }

    pub(super) const fn highest_ballot(&self) -> Ballot {
        self.highest
    }

    pub(super) const fn chosen(&self) -> Slot {
        self.chosen
    }

    pub(super) const fn known(&self) -> Slot {
        self.known.0
    }

    /// Who is likely to hold what is missing here.
    pub(super) const fn source(&self) -> Option<NodeId> {
        self.known.1
    }

    /// Whether more is known to be chosen than this log has.
    pub(super) fn lags(&self) -> bool {
        self.known.0 > self.chosen
    }

    pub(super) const fn trimmed(&self) -> Slot {
        self.trimmed
    }

    /// The members now: those of the last membership that is chosen.
    pub(super) fn members(&self) -> &Membership {
        &self.memberships.latest().membership
    }

    /// The last membership that is chosen, with its place in the log.
    pub(super) fn membership(&self) -> &ChosenMembership {
        self.memberships.latest()
    }

    /// Who votes for the slot after the watermark.
    pub(super) fn electorate(&self) -> &Membership {
        if planted::is("old_quorum_after_change") { self.memberships.previous() } else { self.members() }
    }

    /// Whether the membership in force is not known, because its entry is damaged. Until it is repaired nothing more is
    /// taken for chosen here: which later membership takes effect depends on it.
    pub(super) fn lacks_membership(&self) -> bool {
        let ChosenMembership { at, membership, .. } = self.memberships.latest();
        *at > Slot::ZERO && membership.version == 0
    }

    /// The last membership that is accepted here and not known to be chosen.
    pub(super) fn accepted_membership(&self) -> Option<Membership> {
        self.from(self.chosen.next())
            .filter_map(|(_, accepted)| Membership::from_entry(&accepted.entry))
            .last()
    }

    /// Whether a membership in the next entry would count. One that was made from another membership than the present
    /// one, and came up again after that was replaced, is a no-op: changes are compare-and-set, in the log too.
    pub(super) fn takes_effect(&self, membership: &Membership) -> bool {
        let present = self.members().version;
        present == 0 || membership.version == present + 1
    }

    pub(super) fn get(&self, slot: Slot) -> Option<&Accepted> {
        self.window.get(slot)
    }

    /// All entries in memory from `slot` on.
    pub(super) fn from(&self, slot: Slot) -> impl Iterator<Item = (Slot, &Accepted)> {
        self.window.from(slot)
    }

    /// The entries from `first` on and below `end` that one message has room for: at least one, however large.
    pub(super) fn run(&self, first: Slot, end: Slot, max_bytes: usize) -> impl Iterator<Item = &Accepted> {
        let mut bytes = 0;
        self.from(first).map_while(move |(slot, accepted)| {
            let is_first = bytes == 0;
            bytes += accepted.entry.size();
            (slot < end && (is_first || bytes <= max_bytes)).then_some(accepted)
        })
    }

    /// The first slot whose entry can be in memory: those below have to be read from the store.
    pub(super) const fn first_in_memory(&self) -> Slot {
        self.window.first()
    }

    pub(super) fn last(&self) -> Slot {
        self.window.last()
    }

    pub(super) const fn quarantine(&self) -> Option<Quarantine> {
        self.quarantine
    }

    pub(super) const fn began(&self) -> Holding {
        self.began
    }

    /// What the disk holds now.
    pub(super) fn holds(&self) -> Holding {
        self.began.join(self.gate.holds)
    }

    /// Bytes of entries that are not durable yet.
    pub(super) const fn pending_bytes(&self) -> usize {
        self.gate.pending_bytes
    }

    /// Whether everything that is known is durable, and no entry is held above the watermark.
    pub(super) fn is_at_rest(&self) -> bool {
        self.window.last() <= self.chosen
            && self.chosen_written == self.chosen
            && self.gate.is_idle()
            && self.gate.ops.is_empty()
            && !self.damage.reaches(self.chosen)
    }
}

/// The log promises, accepts, and moves its watermark.
impl Log {
    /// A log as its store remembers it; it goes on from the newest snapshot, if that is ahead.
    pub(super) fn recovered(start: Start, snapshot: &SnapshotHeader, now: Time) -> Self {
        let Start { group, membership, hard_state, trimmed, tail, damaged, .. } = start;
        assert!(trimmed <= hard_state.chosen, "only chosen slots are trimmed");
        let upto = snapshot.upto;
        let chosen = hard_state.chosen.max(upto);
        let mut memberships = Memberships::new(membership);
        if upto > Slot::ZERO {
            memberships.begin_with(snapshot.membership.clone());
        }
        let latest = memberships.latest();
        assert!(
            hard_state.membership <= latest.at && latest.at <= chosen,
            "the membership is that of the watermark"
        );
        let mut window = Window::new(chosen.next());
        for (slot, accepted) in tail {
            window.set(slot, accepted, PersistId(0));
        }
        let damage = Damage::new(damaged.into_iter().filter(|slot| *slot > trimmed));
        // A damaged record counts, too: the disk has not forgotten it.
        let last =
            chosen.max(window.last()).max(damage.lost_from(Slot::ZERO).next_back().unwrap_or_default());
        let mut log = Self {
            group,
            promised: hard_state.promised,
            highest: hard_state.promised.max(latest.ballot),
            chosen,
            known: (chosen, None),
            chosen_written: chosen,
            chosen_written_at: now,
            trimmed,
            began: Holding { slot: last, promised: hard_state.promised },
            memberships,
            window,
            followed: Followed { start: Slot::MAX, received: chosen, durable: chosen, ..Followed::default() },
            damage,
            gate: Gate::new(),
            quarantine: hard_state.quarantine,
        };
        if log.quarantine.is_none() && upto > hard_state.chosen {
            log.begin_after(upto);
        }
        log
    }

    pub(super) fn note_ballot(&mut self, ballot: Ballot) {
        self.highest = self.highest.max(ballot);
    }

    /// A peer says that everything up to `chosen` is chosen.
    pub(super) fn note_watermark(&mut self, from: NodeId, chosen: Slot) {
        if chosen > self.known.0 {
            self.known = (chosen, Some(from));
        }
    }

    /// This peer has just taught what was missing: it is asked first for more.
    pub(super) const fn note_source(&mut self, from: NodeId) {
        self.known.1 = Some(from);
    }

    /// Promises `ballot`, durably. The caller has checked that it is not below the present promise.
    pub(super) fn promise(&mut self, ballot: Ballot) {
        assert!(ballot >= self.promised, "a promise never goes down");
        self.promised = ballot;
        self.note_ballot(ballot);
        self.write_hard_state();
    }

    /// Promises this node its own new ballot.
    pub(super) fn promise_own(&mut self, ballot: Ballot) {
        if planted::is("own_ballot_not_durable") {
            self.promised = ballot;
            self.note_ballot(ballot);
        } else {
            self.promise(ballot);
        }
    }

    /// Holds an entry at this slot, which is above the watermark, durably. The caller has checked that its ballot may be
    /// accepted there, or that it is chosen.
    pub(super) fn put(&mut self, slot: Slot, accepted: Accepted) {
        debug_assert!(slot > self.chosen, "a chosen entry never changes");
        let persist = self.write_entry(slot, accepted.clone());
        self.window.set(slot, accepted, persist);
        if slot == self.followed.received.next() {
            self.count_received();
        }
    }

    fn write_entry(&mut self, slot: Slot, Accepted { ballot, entry }: Accepted) -> PersistId {
        let persist = self.gate.write(WriteOp::Accept { group: self.group, slot, ballot, entry });
        self.damage.overwrites(slot, persist);
        persist
    }

    /// The entry that is held at the next slot is chosen.
    pub(super) fn advance(&mut self) -> NewlyChosen {
        let slot = self.chosen.next();
        let accepted = self.window.get(slot).expect("a slot is marked chosen only where its entry is held");
        let bytes = accepted.entry.size();
        let changes_members = accepted.entry.kind == EntryKind::Membership;
        self.window.mark_chosen(slot);
        self.know_chosen(slot);
        NewlyChosen { slot, bytes, changes_members }
    }

    /// Everything up to this slot is chosen.
    fn know_chosen(&mut self, upto: Slot) {
        self.chosen = self.chosen.max(upto);
        self.known.0 = self.known.0.max(upto);
        if upto > self.followed.received {
            self.count_received();
        }
    }

    /// The next membership is chosen: it is in force from the following slot on.
    pub(super) fn enact(&mut self, chosen: ChosenMembership) {
        self.note_ballot(chosen.ballot);
        self.memberships.add(chosen);
        // A restart must know who its peers are.
        self.write_hard_state();
    }

    /// Takes a membership that is in force from before the remaining log. Returns whether it is news.
    pub(super) fn begin_with(&mut self, chosen: ChosenMembership) -> bool {
        let ChosenMembership { at, ballot, .. } = chosen;
        let before = self.memberships.latest().at;
        let is_news = at > before || (self.lacks_membership() && at == before);
        self.memberships.begin_with(chosen);
        self.note_ballot(ballot);
        is_news
    }

    /// The state machine has passed everything up to `slot`: later snapshots need no earlier membership.
    pub(super) fn forget_memberships_below(&mut self, slot: Slot) {
        if !planted::is("old_quorum_after_change") {
            self.memberships.forget_below(slot);
        }
    }

    /// From now on this replica takes part in nothing, and nothing happens any more that waits for a write.
    pub(super) fn enter_quarantine(&mut self, why: Quarantine) {
        self.quarantine = Some(why);
        self.gate.held.clear();
        self.write_hard_state();
    }
}

/// The log drops what snapshots cover.
impl Log {
    /// Goes on from a snapshot. Returns whether its membership is news.
    pub(super) fn install(&mut self, upto: Slot, membership: ChosenMembership) -> bool {
        // Where damage held the state machine up, more may be known chosen than the snapshot has.
        let is_ahead = upto > self.chosen;
        if is_ahead && !planted::is("install_keeps_window") {
            self.window.skip_to(upto);
        }
        self.know_chosen(upto);
        let is_news = self.begin_with(membership);
        self.begin_after(upto);
        is_news
    }

    /// A snapshot takes the place of everything up to `upto`.
    fn begin_after(&mut self, upto: Slot) {
        self.trimmed = upto;
        self.damage.trimmed(upto);
        self.write_hard_state();
        self.gate.write(WriteOp::Trim { group: self.group, upto });
    }

    /// Drops everything up to `upto`, which a snapshot covers. That rides along with the next write.
    pub(super) fn trim(&mut self, upto: Slot) {
        self.trimmed = upto;
        self.damage.trimmed(upto);
        if self.chosen_written < upto {
            // A restart must find trimmed slots chosen.
            let op = self.hard_state_op();
            self.gate.write_lazily(op);
        }
        self.gate.write_lazily(WriteOp::Trim { group: self.group, upto });
    }

    /// Drops chosen entries from memory while they have more than `max_bytes` there. The store keeps them.
    pub(super) fn evict(&mut self, max_bytes: usize) {
        self.window.evict(self.gate.durable, max_bytes);
    }
}

/// The log writes its hard state and follows its writes to the disk.
impl Log {
    /// The change that stores the hard state, which the caller has to write: the watermark counts as written from now on.
    fn hard_state_op(&mut self) -> WriteOp {
        self.chosen_written = self.chosen;
        let Self { group, promised, chosen, quarantine, .. } = *self;
        let state = HardState { promised, chosen, membership: self.membership().at, quarantine };
        WriteOp::HardState { group, state }
    }

    pub(super) fn write_hard_state(&mut self) {
        let op = self.hard_state_op();
        self.gate.write(op);
    }

    /// Writes the watermark now and then, so that a restart finds most of the log chosen: with whatever else is written, or
    /// alone when nothing is.
    pub(super) fn write_watermark(&mut self, now: Time, interval: Duration) {
        let due = now.since(self.chosen_written_at) >= interval;
        if self.chosen > self.chosen_written && due && (!self.gate.ops.is_empty() || self.gate.is_idle()) {
            self.chosen_written_at = now;
            let op = self.hard_state_op();
            self.gate.write_lazily(op);
        }
    }

    pub(super) fn persisted(&mut self, id: PersistId) {
        self.gate.persisted(id);
        self.damage.persisted(id);
    }

    /// The first write that something waits for; any, if `is_urgent` or damaged records are being written anew.
    pub(super) fn awaits(&self, is_urgent: bool, waits: impl Fn(&After) -> bool) -> Option<PersistId> {
        if is_urgent || self.damage.is_being_repaired() {
            return self.gate.pending.front().map(|write| write.id);
        }
        self.gate.held.iter().find(|(_, what)| waits(what)).map(|(id, _)| *id)
    }

    /// Forgets how many writes were made: the oldest one that is not durable gets number 1.
    #[cfg(feature = "testing")]
    pub(super) fn count_writes_anew(&mut self) {
        let durable = self.gate.durable;
        let gate = &mut self.gate;
        let ids = [&mut gate.building, &mut gate.needed, &mut gate.durable].into_iter();
        let held = gate.held.iter_mut().map(|(id, _)| id);
        let pending = gate.pending.iter_mut().map(|write| &mut write.id);
        for id in ids.chain(held).chain(pending).chain(self.window.writes()) {
            *id = PersistId(id.0.saturating_sub(durable.0));
        }
    }
}

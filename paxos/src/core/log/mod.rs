//! A replica's log: the promised ballot, accepted entries, commit index and memberships, and the writes that
//! make them durable.
//!
//! Only [`Log`] modifies this state. Its callers decide *whether* to promise or accept. Of other nodes it
//! knows only the leader whose entries it holds and the peer with the highest commit index.

mod damage;
mod followed;
mod gate;
mod memberships;
mod window;

use core::time::Duration;

use self::{damage::Damage, gate::Gate, memberships::Memberships, window::Window};
pub(super) use self::{followed::Followed, gate::Deferred};
use super::{
    io::{PersistId, Start},
    report::DurableState,
};
use crate::planted::{self, Bug};
use crate::snapshot::SnapshotHeader;
use crate::types::{
    Accepted, Ballot, ChosenMembership, EntryKind, GroupId, HardState, Membership, NodeId, Quarantine, Slot,
    Time, WriteOp,
};

/// Invariants:
///
/// - `promised`, `chosen` and `trimmed` never decrease, and `trimmed <= chosen <= known`.
/// - Every slot up to `chosen` is chosen, and its value never changes. Above `chosen`, an entry may be
///   replaced by one with a higher ballot or by the chosen value.
/// - Promises and acknowledgements wait in `gate` until the state that they assert is durable.
#[derive(Clone, Debug, Hash)]
pub(super) struct Log {
    group: GroupId,
    /// The highest promised ballot. It may not be durable yet.
    promised: Ballot,
    /// The highest ballot seen. This node's next ballot must exceed it.
    highest: Ballot,
    /// The commit index: every slot up to and including this one is known to be chosen.
    chosen: Slot,
    /// The highest commit index reported by any node, and the peer to ask for the missing entries.
    known: (Slot, Option<NodeId>),
    /// The commit index most recently passed to storage.
    chosen_written: Slot,
    chosen_written_at: Time,
    /// Every slot up to and including this one is covered by a snapshot and has been dropped.
    trimmed: Slot,
    pub(super) memberships: Memberships,
    window: Window,
    /// No slot above this one holds a membership.
    last_membership: Slot,
    /// The accepted memberships may have changed.
    is_membership_accepted: bool,
    followed: Followed,
    pub(super) damage: Damage,
    pub(super) gate: Gate,
    quarantine: Option<Quarantine>,
    /// What storage held when this incarnation started.
    began: DurableState,
}

/// An entry over which the commit index has just advanced.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewlyChosen {
    pub(super) slot: Slot,
    pub(super) bytes: usize,
    /// Whether a new membership is in effect from the next slot on.
    pub(super) changes_members: bool,
}

/// Read-only accessors.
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

    /// The peer most likely to hold the missing entries.
    pub(super) const fn source(&self) -> Option<NodeId> {
        self.known.1
    }

    /// Whether a peer has reported a commit index above the local one.
    pub(super) fn lags(&self) -> bool {
        self.known.0 > self.chosen
    }

    pub(super) const fn trimmed(&self) -> Slot {
        self.trimmed
    }

    /// The latest chosen membership.
    pub(super) fn members(&self) -> &Membership {
        &self.memberships.latest().membership
    }

    /// The latest chosen membership, with its slot and ballot.
    pub(super) fn membership(&self) -> &ChosenMembership {
        self.memberships.latest()
    }

    /// The membership that votes on the slot after the commit index.
    pub(super) fn electorate(&self) -> &Membership {
        if planted::is(Bug::OldQuorumAfterChange) { self.memberships.previous() } else { self.members() }
    }

    /// Whether the current membership is unknown because its entry is damaged. The commit index must not
    /// advance until it is repaired, because `takes_effect` depends on it.
    pub(super) fn lacks_membership(&self) -> bool {
        let ChosenMembership { at, membership, .. } = self.memberships.latest();
        *at > Slot::ZERO && membership.version == 0
    }

    /// The memberships that are accepted but not known to be chosen.
    pub(super) fn accepted_memberships(&self) -> impl Iterator<Item = Membership> {
        self.from(self.chosen.next()).filter_map(|(_, accepted)| Membership::from_entry(&accepted.entry))
    }

    /// Whether `membership` would take effect in the next slot. Like a change request, a membership entry is
    /// a compare-and-set on the version. A later leader may re-propose an entry that was derived from a
    /// superseded membership, and such an entry is a no-op.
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

    /// The entries in `first..end` that fit in `max_bytes`. The first entry is included regardless of its
    /// size.
    pub(super) fn run(&self, first: Slot, end: Slot, max_bytes: usize) -> impl Iterator<Item = &Accepted> {
        let mut bytes = 0;
        self.from(first).map_while(move |(slot, accepted)| {
            let is_first = bytes == 0;
            bytes += accepted.entry.size();
            (slot < end && (is_first || bytes <= max_bytes)).then_some(accepted)
        })
    }

    /// The lowest slot that can be in memory. Lower slots must be read from storage.
    pub(super) const fn first_in_memory(&self) -> Slot {
        self.window.first()
    }

    pub(super) fn last(&self) -> Slot {
        self.window.last()
    }

    pub(super) const fn quarantine(&self) -> Option<Quarantine> {
        self.quarantine
    }

    pub(super) const fn began(&self) -> DurableState {
        self.began
    }

    /// The highest slot and promised ballot that are durable.
    pub(super) fn holds(&self) -> DurableState {
        self.began.join(self.gate.holds)
    }

    /// Bytes of entries that are not durable yet.
    pub(super) const fn pending_bytes(&self) -> usize {
        self.gate.pending_bytes
    }

    /// Whether the log permits quiescing: no entry is above the commit index, no write is pending, and no
    /// chosen entry is damaged.
    pub(super) fn is_idle(&self) -> bool {
        self.window.last() <= self.chosen
            && self.chosen_written == self.chosen
            && self.gate.is_idle()
            && self.gate.ops.is_empty()
            && !self.damage.reaches(self.chosen)
    }
}

/// Promising, accepting and advancing the commit index.
impl Log {
    /// Rebuilds the log from recovered state. The log starts after `snapshot` if the snapshot is ahead of the
    /// stored commit index.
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
            "the membership must be the one in effect at the commit index"
        );
        let mut window = Window::new(chosen.next());
        for (slot, accepted) in tail {
            window.set(slot, accepted, PersistId(0));
        }
        let damage = Damage::new(damaged.into_iter().filter(|slot| *slot > trimmed));
        // Damaged slots count as held, so that damage is not mistaken for a rollback.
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
            began: DurableState { slot: last, promised: hard_state.promised },
            memberships,
            last_membership: window.last(),
            is_membership_accepted: true,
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

    /// Records a peer's commit index.
    pub(super) fn note_commit_index(&mut self, from: NodeId, chosen: Slot) {
        if chosen > self.known.0 {
            self.known = (chosen, Some(from));
        }
    }

    /// Forgets the commit index that `peer` has reported, because it may belong to another history.
    pub(super) fn forget_commit_index_of(&mut self, peer: NodeId) {
        if self.source() == Some(peer) {
            self.known = (self.chosen, None);
        }
    }

    /// Records that `from` has just supplied or offered entries, so that it is asked first.
    pub(super) const fn note_source(&mut self, from: NodeId) {
        self.known.1 = Some(from);
    }

    /// Promises `ballot` and writes the promise. Requires `ballot >= promised`.
    pub(super) fn promise(&mut self, ballot: Ballot) {
        assert!(ballot >= self.promised, "the promised ballot never decreases");
        self.promised = ballot;
        self.note_ballot(ballot);
        self.write_hard_state();
    }

    /// Stores and writes an entry above the commit index. The caller must have checked that its ballot may be
    /// accepted or that it is chosen.
    pub(super) fn put(&mut self, slot: Slot, accepted: Accepted) {
        debug_assert!(slot > self.chosen, "a chosen entry never changes");
        if accepted.entry.kind == EntryKind::Membership {
            self.last_membership = self.last_membership.max(slot);
        }
        self.is_membership_accepted |= slot <= self.last_membership;
        let persist = self.write_entry(slot, accepted.clone());
        self.window.set(slot, accepted, persist);
        if slot == self.followed.received.next() {
            self.count_received();
        }
    }

    /// Whether [`accepted_memberships`](Self::accepted_memberships) may have changed since the last call.
    pub(super) fn take_membership_accepted(&mut self) -> bool {
        core::mem::take(&mut self.is_membership_accepted)
    }

    fn write_entry(&mut self, slot: Slot, Accepted { ballot, entry }: Accepted) -> PersistId {
        let persist = self.gate.write(WriteOp::Accept { group: self.group, slot, ballot, entry });
        self.damage.overwrites(slot, persist);
        persist
    }

    /// Advances the commit index by one slot, whose chosen entry must be in memory.
    pub(super) fn advance(&mut self) -> NewlyChosen {
        let slot = self.chosen.next();
        let accepted = self.window.get(slot).expect("a slot is marked chosen only where its entry is held");
        let bytes = accepted.entry.size();
        let changes_members = accepted.entry.kind == EntryKind::Membership;
        self.window.mark_chosen(slot);
        self.know_chosen(slot);
        NewlyChosen { slot, bytes, changes_members }
    }

    /// Raises the commit index to at least `upto`.
    fn know_chosen(&mut self, upto: Slot) {
        self.chosen = self.chosen.max(upto);
        self.known.0 = self.known.0.max(upto);
        if upto > self.followed.received {
            self.count_received();
        }
    }

    /// Records a chosen membership, which is in effect from the following slot on.
    pub(super) fn enact(&mut self, chosen: ChosenMembership) {
        self.note_ballot(chosen.ballot);
        self.memberships.add(chosen);
        // A restarted replica must know its peers.
        self.write_hard_state();
    }

    /// Adopts a membership from a snapshot or a repaired entry. Returns whether the current membership
    /// changed.
    pub(super) fn begin_with(&mut self, chosen: ChosenMembership) -> bool {
        let ChosenMembership { at, ballot, .. } = chosen;
        let before = self.memberships.latest().at;
        let is_newer = at > before || (self.lacks_membership() && at == before);
        self.memberships.begin_with(chosen);
        self.note_ballot(ballot);
        is_newer
    }

    /// Drops the memberships that no future snapshot needs, now that `slot` is applied.
    pub(super) fn forget_memberships_below(&mut self, slot: Slot) {
        if !planted::is(Bug::OldQuorumAfterChange) {
            self.memberships.forget_below(slot);
        }
    }

    /// Writes the quarantine to the hard state and discards all deferred actions.
    pub(super) fn enter_quarantine(&mut self, why: Quarantine) {
        self.quarantine = Some(why);
        self.gate.held.clear();
        self.write_hard_state();
    }
}

/// Snapshots and trimming.
impl Log {
    /// Resets the log to start after a snapshot. Returns whether the current membership changed.
    pub(super) fn install(&mut self, upto: Slot, membership: ChosenMembership) -> bool {
        // A snapshot that repairs damage may be below the commit index.
        let is_ahead = upto > self.chosen;
        if is_ahead {
            self.window.skip_to(upto);
        }
        self.know_chosen(upto);
        let is_newer = self.begin_with(membership);
        self.begin_after(upto);
        is_newer
    }

    /// Trims the log up to `upto`, which a snapshot replaces, with a synced write.
    fn begin_after(&mut self, upto: Slot) {
        self.trimmed = upto;
        self.damage.trimmed(upto);
        self.write_hard_state();
        self.gate.write(WriteOp::Trim { group: self.group, upto });
    }

    /// Trims the log up to `upto`, which a snapshot covers. The write is lazy: it does not force a sync.
    pub(super) fn trim(&mut self, upto: Slot) {
        self.trimmed = upto;
        self.damage.trimmed(upto);
        if self.chosen_written < upto {
            // Recovery requires `trimmed <= chosen` in the stored state.
            let op = self.hard_state_op();
            self.gate.write_lazily(op);
        }
        self.gate.write_lazily(WriteOp::Trim { group: self.group, upto });
    }

    /// Evicts chosen entries from memory until they total at most `max_bytes`. They remain in storage.
    pub(super) fn evict(&mut self, max_bytes: usize) {
        self.window.evict(self.gate.durable, max_bytes);
    }
}

/// Hard state and write tracking.
impl Log {
    /// Builds the operation that stores the hard state. The caller must write it, because this updates
    /// `chosen_written`.
    fn hard_state_op(&mut self) -> WriteOp {
        self.chosen_written = self.chosen;
        let Self { group, promised, chosen, quarantine, .. } = *self;
        let state = HardState { promised, chosen, membership: self.membership().at, quarantine };
        WriteOp::HardState { group, state }
    }

    pub(super) fn write_hard_state(&mut self) -> PersistId {
        let op = self.hard_state_op();
        self.gate.write(op)
    }

    /// Lazily writes the commit index at most once per `interval`, so that little has to be relearned after a
    /// restart. It joins the current write, or is written alone when the disk is idle.
    pub(super) fn write_commit_index(&mut self, now: Time, interval: Duration) {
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

    /// Returns the first write with a deferred action that satisfies `waits`. If `is_urgent` is set or a
    /// repair is in progress, returns the first pending write instead.
    pub(super) fn awaits(&self, is_urgent: bool, waits: impl Fn(&Deferred) -> bool) -> Option<PersistId> {
        if is_urgent || self.damage.is_being_repaired() {
            return self.gate.pending.front().map(|write| write.id);
        }
        self.gate.held.iter().find(|(_, what)| waits(what)).map(|(id, _)| *id)
    }

    /// Renumbers the writes so that the oldest one that is not durable has id 1.
    #[cfg(feature = "testing")]
    pub(super) fn renumber_writes(&mut self) {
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

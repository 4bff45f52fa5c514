//! The acceptor: what a replica promises candidates, accepts from its leader, and says of that.
//!
//! Every replica accepts, a leader too: its own vote takes the same way through the disk as everybody's. The
//! [`log`](super::log) holds what was promised and accepted, and nothing is said of it before it is durable.

use alloc::{collections::BTreeMap, vec, vec::Vec};
use core::{mem, time::Duration};

use super::{
    Base,
    alarm::Alarm,
    log::{After, Followed},
    message::Message,
    next::Next,
    report::{Checkpoint, Life, Pulse, Reported},
};
use crate::planted;
use crate::types::{Accepted, Ballot, Entry, NodeId, Slot};

/// About what a damaged slot takes in a message.
const DAMAGED_SLOT_BYTES: usize = 9;

/// How many chosen slots a promise may report as damaged; a candidate that is further behind learns from others.
const MAX_UNTOLD_SLOTS: u64 = 1 << 16;

/// Phase 1: the acceptor promises, and reports what it has accepted.
impl Base {
    /// The lowest ballot that this node still acts on: everything below it is refused.
    pub(super) fn floor(&self) -> Ballot {
        self.log.promised().max(self.leader().unwrap_or(Ballot::ZERO))
    }

    /// Another node asks whether its candidacy has a chance.
    pub(super) fn on_canvass(&mut self, from: NodeId, ballot: Ballot, chosen: Slot) {
        let is_free = !self.hears_leader() && self.bound_until(None).is_none();
        // Whoever lacks what is trimmed here would lead only after a snapshot: this node can lead at once.
        let granted = is_free && ballot > self.floor() && self.log.trimmed() <= chosen;
        let (highest, chosen) = (self.log.highest_ballot(), self.log.chosen());
        self.send(from, Message::CanvassReply { ballot, granted, highest, chosen });
    }

    pub(super) fn on_prepare(&mut self, ballot: Ballot, first: Slot, released: Option<Ballot>) -> Next {
        if ballot < self.floor() {
            self.send(ballot.node, Message::Refuse { ballot, promised: self.floor() });
            return Next::Stay;
        }
        let is_new = ballot > self.log.promised();
        if is_new {
            // A leader asks new voters for promises at the ballot that holds the lease itself.
            let holder = if self.has_granted(ballot) { Some(ballot) } else { released };
            if self.bound_until(holder).is_some() {
                // The candidate asks again.
                return Next::Stay;
            }
            self.log.promise(ballot);
        }
        self.postpone_election();
        self.report(ballot, first);
        if is_new { Next::Follow(None) } else { Next::Stay }
    }

    /// Reports to a candidate all that was accepted above the watermark, or may have been, in chunks.
    fn report(&mut self, ballot: Ballot, first: Slot) {
        let chosen = self.claimed_watermark(first);
        let known = first.max(chosen.next());
        let mut slots: BTreeMap<Slot, Option<&Accepted>> = BTreeMap::new();
        slots.extend(self.log.from(known).map(|(slot, accepted)| (slot, Some(accepted))));
        if !planted::is("damaged_slot_reported_empty") {
            let untold = (known.0..=self.log.chosen().0).map(Slot);
            let damaged = untold.chain(self.log.damage.lost_from(self.log.chosen().next()));
            slots.extend(damaged.map(|slot| (slot, None)));
        }
        let empty = |first| Reported { first, last: Slot::MAX, entries: vec![], damaged: vec![] };
        let mut chunk = empty(first);
        let mut bytes = 0;
        let mut chunks = vec![];
        for (slot, accepted) in slots {
            let size = accepted.map_or(DAMAGED_SLOT_BYTES, |accepted| accepted.entry.size());
            if bytes > 0 && bytes + size > self.config.max_message_bytes {
                chunk.last = slot.previous();
                chunks.push(mem::replace(&mut chunk, empty(slot)));
                bytes = 0;
            }
            bytes += size;
            match accepted {
                Some(accepted) => chunk.entries.push((slot, accepted.clone())),
                None => chunk.damaged.push(slot),
            }
        }
        chunks.push(chunk);
        for reported in chunks {
            let message = Message::Promise { ballot, chosen, reported };
            if planted::is("promise_before_sync") {
                self.send(ballot.node, message);
            } else {
                self.send_when_durable(ballot.node, message);
            }
        }
    }

    /// The watermark to claim in a promise to a candidate that needs everything from `first` on. If this node knows a slot
    /// to be chosen but cannot supply its entry, it claims less, so that the candidate does not wait for it in vain: the
    /// other voters may hold the entry as accepted without knowing that it is chosen.
    fn claimed_watermark(&self, first: Slot) -> Slot {
        let chosen = self.log.chosen();
        let is_gone = self.lacks_snapshot() && first <= self.log.trimmed();
        let lost = if is_gone { Some(first) } else { self.log.damage.first_from(first) };
        match lost {
            Some(lost) if lost <= chosen && chosen.since(lost) < MAX_UNTOLD_SLOTS => lost.previous(),
            _ => chosen,
        }
    }
}

/// Phase 2: the acceptor accepts entries, and acknowledges them.
impl Base {
    pub(super) fn on_accept(&mut self, ballot: Ballot, first: Slot, entries: Vec<Entry>, chosen: Slot) {
        if ballot > self.log.promised() && !planted::is("accept_keeps_promise") {
            self.log.promise(ballot);
        }
        let limit = self.log.chosen().plus(self.max_ahead());
        for (entry, slot) in entries.into_iter().zip((first.0..=u64::MAX).map(Slot)) {
            if slot > limit || self.disk_lags() {
                break;
            }
            if slot <= self.log.chosen() {
                continue;
            }
            match self.log.get(slot) {
                Some(held) if held.ballot == ballot => {
                    if held.entry != entry {
                        return self.alarm(Alarm::TwoValues { slot, ballot });
                    }
                }
                _ => self.log.put(slot, Accepted { ballot, entry }),
            }
        }
        self.on_leader_watermark(ballot, chosen);
        self.acknowledge();
    }

    /// Says, once it is durable, what has been accepted of the present leader.
    pub(super) fn acknowledge(&mut self) {
        let Followed { ballot, received: upto, .. } = self.log.followed();
        if self.leader() != Some(ballot) {
            return;
        }
        let waits = !planted::is("accepted_before_sync");
        if !waits || self.log.gate.after(After::Accepted { ballot, upto, is_told: false }).is_some() {
            self.unsettled |= self.log.accepted_durably(ballot, upto, false);
        }
    }

    /// A leader announces its watermark: what was accepted at its ballot up to there is chosen.
    pub(super) fn on_leader_watermark(&mut self, ballot: Ballot, chosen: Slot) {
        if planted::is("watermark_of_any_ballot") {
            while self.log.chosen() < chosen && self.log.get(self.log.chosen().next()).is_some() {
                self.advance_chosen();
            }
        }
        let followed = self.log.followed();
        // What is missing below the leader's start must be learned: the mark says nothing of it.
        if followed.ballot == ballot && self.log.chosen().next() >= followed.start {
            let upto = chosen.min(followed.received);
            while self.log.chosen() < upto && !self.log.lacks_membership() {
                self.advance_chosen();
            }
        }
        self.log.note_watermark(ballot.node, chosen);
    }
}

/// The acceptor answers its leader's heartbeats.
impl Base {
    /// The leader that this node follows lives, and says how much is chosen.
    pub(super) fn on_heartbeat(&mut self, ballot: Ballot, chosen: Slot) {
        self.on_leader_watermark(ballot, chosen);
        let Followed { received, durable, .. } = self.log.followed();
        if received > durable {
            // Entries of this ballot that a restart found on the disk, or that were learned, are nowhere else
            // acknowledged.
            self.acknowledge();
        }
    }

    /// Answers a heartbeat with this replica's state, if it follows the sender.
    pub(super) fn answer_heartbeat(
        &mut self,
        ballot: Ballot,
        round: u64,
        lease: Duration,
        checkpoint: Checkpoint,
    ) {
        let from = ballot.node;
        if self.leader() != Some(ballot) {
            if !self.log.members().voters().any(|voter| voter == from) {
                // A leader that is no longer a voter leads until it hears that the voters know so.
                self.tell_membership(from);
            }
            return;
        }
        self.requests.heartbeat_came();
        let checkpoint = self.compare_with_leader(ballot, checkpoint);
        let leased = self.grant(ballot, lease);
        let Followed { received, durable: accepted, .. } = self.log.followed();
        let pulse = Pulse {
            round,
            received,
            accepted,
            chosen: self.log.chosen(),
            ready: self.could_lead(),
            leased,
            checkpoint,
            life: Life { incarnation: self.incarnation, began: self.log.began(), holds: self.log.holds() },
        };
        self.send(from, Message::HeartbeatReply { ballot, pulse });
    }

    /// The leader has nothing to do: if this node has not either, it rests.
    pub(super) fn rest_with_leader(&mut self, ballot: Ballot, chosen: Slot, round: u64) {
        let is_in_step = self.log.chosen() >= chosen && self.has_nothing_to_do();
        if self.leader() == Some(ballot) && is_in_step && self.nodes.is_alive(ballot.node) {
            self.wait_until(None);
            self.send(ballot.node, Message::Rests { ballot, round });
        }
    }

    /// Whether this replica has applied all that it knows of, and nobody waits for anything.
    pub(super) fn has_nothing_to_do(&self) -> bool {
        let is_up_to_date = self.applying.applied() == self.log.chosen() && !self.log.lags();
        is_up_to_date && self.log.is_at_rest() && self.requests.is_idle() && self.loading.is_idle()
    }
}

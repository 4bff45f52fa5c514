//! The acceptor: answers `Prepare` (phase 1), `Accept` (phase 2) and heartbeats.
//!
//! Every replica is an acceptor, including the leader, whose own vote counts only once it is durable.
//! Promises and accepted entries are stored in the [`log`](super::log) and are never reported before they are
//! durable.

use alloc::{collections::BTreeMap, vec, vec::Vec};
use core::{mem, time::Duration};

use super::{
    Base,
    alarm::Alarm,
    catch_up::Restraint,
    log::{Deferred, Followed},
    message::Message,
    report::{HeartbeatState, LogHash, Reported},
    transition::Transition,
};
use crate::planted::{self, Bug};
use crate::types::{Accepted, Ballot, Entry, NodeId, Slot};

/// Approximate encoded size of a damaged slot in a `Promise`.
const DAMAGED_SLOT_BYTES: usize = 9;

/// Maximum number of chosen slots that a promise reports as damaged. A candidate that is further behind must
/// learn them from other peers.
const MAX_REPORTED_DAMAGED_SLOTS: u64 = 1 << 16;

/// Phase 1: promise a ballot and report accepted entries.
impl Base {
    /// The lowest ballot that this acceptor does not refuse.
    pub(super) fn min_ballot(&self) -> Ballot {
        self.log.promised().max(self.leader().unwrap_or(Ballot::ZERO))
    }

    /// Answers a pre-vote request.
    pub(super) fn on_pre_vote(&mut self, from: NodeId, ballot: Ballot, chosen: Slot) {
        let is_free = !self.hears_leader() && self.bound_until(None).is_none() && !self.is_sending_promise();
        // Refuse a candidate that needs entries that this node has trimmed: it would first have to fetch a
        // snapshot, whereas this node could lead immediately. If it has lost the start of the log, its grant may be
        // needed to choose that again: until a membership is chosen, voters grant nothing while a peer is ahead.
        let is_new = chosen == Slot::ZERO || self.log.membership().at == Slot::ZERO;
        let is_better = self.log.trimmed() > chosen && !(self.lacks_snapshot() && is_new);
        let granted =
            is_free && ballot > self.min_ballot() && !is_better && !self.has_forgotten_after(chosen);
        let highest = self.log.highest_ballot();
        let chosen = self.log.chosen();
        self.send_evidence(from);
        self.send(from, Message::CanvassReply { ballot, granted, highest, chosen });
    }

    pub(super) fn on_prepare(&mut self, ballot: Ballot, first: Slot, released: Option<Ballot>) -> Transition {
        if ballot < self.min_ballot() {
            self.send(ballot.node, Message::Refuse { ballot, promised: self.min_ballot() });
            return Transition::Stay;
        }
        self.release_grant(released);
        let is_new = ballot > self.log.promised();
        let is_bound =
            self.bound_until(Some(ballot)).is_some() && (is_new || !planted::is(Bug::RivalEndsGrant));
        if is_bound || self.has_forgotten_after(first.previous()) {
            // The candidate will retry.
            return Transition::Stay;
        }
        if is_new {
            self.log.promise(ballot);
        }
        self.reset_election_timer();
        if !self.is_promise_in_flight(ballot, first) {
            self.report(ballot, first);
        }
        if is_new { Transition::Follow(None) } else { Transition::Stay }
    }

    /// Sends the `Promise`, in chunks: every entry accepted above the commit index, and every damaged slot
    /// that may have held one.
    fn report(&mut self, ballot: Ballot, first: Slot) {
        let chosen = self.claimed_commit_index(first);
        let known = first.max(chosen.next());
        let mut slots: BTreeMap<Slot, Option<&Accepted>> = BTreeMap::new();
        slots.extend(self.log.from(known).map(|(slot, accepted)| (slot, Some(accepted))));
        let unreported = (known.0..=self.log.chosen().0).map(Slot);
        slots.extend(unreported.map(|slot| (slot, None)));
        slots.extend(self.log.damage.lost_from(self.log.chosen().next()).map(|slot| (slot, None)));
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
        chunks.truncate(self.admit_promise(ballot, &chunks));
        for reported in chunks {
            let message = Message::Promise { ballot, chosen, reported };

            self.send_when_durable(ballot.node, message);
        }
    }

    /// The commit index to report to a candidate that needs the slots from `first` on. If this node cannot
    /// supply a chosen entry, it reports a lower index so that the candidate does not wait to learn that
    /// entry. Other voters may hold the entry as accepted without knowing that it is chosen.
    fn claimed_commit_index(&self, first: Slot) -> Slot {
        let chosen = self.log.chosen();
        let is_gone = self.lacks_snapshot() && first <= self.log.trimmed();
        let lost = if is_gone { Some(first) } else { self.log.damage.first_from(first) };
        match lost {
            Some(lost) if lost <= chosen && chosen.since(lost) < MAX_REPORTED_DAMAGED_SLOTS => {
                lost.previous()
            }
            _ => chosen,
        }
    }
}

/// Phase 2: accept entries and acknowledge them.
impl Base {
    pub(super) fn on_accept(&mut self, ballot: Ballot, first: Slot, entries: Vec<Entry>, chosen: Slot) {
        if ballot > self.log.promised() {
            self.log.promise(ballot);
        }
        let limit = self.log.chosen().plus(self.max_ahead());
        for (entry, slot) in entries.into_iter().zip((first.0..=u64::MAX).map(Slot)) {
            if slot > limit || self.disk_lags() || !self.is_accepting {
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
        self.on_leader_commit_index(ballot, chosen);
        self.acknowledge();
    }

    /// Acknowledges the entries accepted from the current leader, once they are durable.
    pub(super) fn acknowledge(&mut self) {
        let Followed { ballot, received: upto, .. } = self.log.followed();
        if self.leader() != Some(ballot) {
            return;
        }
        if self.log.gate.after(Deferred::Accepted { ballot, upto, is_sent: false }).is_some() {
            self.needs_flush |= self.log.accepted_durably(ballot, upto, false);
        }
    }

    /// Handles the leader's commit index: entries up to `chosen` that were accepted at `ballot` are chosen.
    pub(super) fn on_leader_commit_index(&mut self, ballot: Ballot, chosen: Slot) {
        let followed = self.log.followed();
        // `received` covers only slots from the leader's `start` on. A gap below `start` must be learned
        // first.
        if followed.ballot == ballot && self.log.chosen().next() >= followed.start {
            let upto = chosen.min(followed.received);
            while self.log.chosen() < upto && !self.log.lacks_membership() {
                self.advance_chosen();
            }
        }
        self.log.note_commit_index(ballot.node, chosen);
    }
}

/// Heartbeat handling.
impl Base {
    /// Handles a heartbeat from the current leader, whose commit index is `chosen`.
    pub(super) fn on_heartbeat(&mut self, ballot: Ballot, chosen: Slot) {
        self.on_leader_commit_index(ballot, chosen);
        let Followed { received, durable, .. } = self.log.followed();
        if received > durable {
            // Acknowledge entries of this ballot that were recovered from disk or learned from a peer, since
            // no `Accept` will prompt that.
            self.acknowledge();
        }
    }

    /// Sends a `HeartbeatReply` if the sender is the current leader.
    pub(super) fn answer_heartbeat(
        &mut self,
        ballot: Ballot,
        round: u64,
        lease: Duration,
        checkpoint: LogHash,
    ) {
        let from = ballot.node;
        if self.leader() != Some(ballot) {
            if !self.log.members().voters().any(|voter| voter == from) {
                // A leader that is no longer a voter keeps leading until the voters confirm the new
                // membership.
                self.send_membership(from);
            }
            return;
        }
        if self.awaits_identity() {
            return;
        }
        self.requests.heartbeat_came();
        let own_hash = self.compare_with_leader(ballot, checkpoint);
        let leased = self.grant(ballot, lease);
        let Followed { received, durable: accepted, .. } = self.log.followed();
        let is_unfit = match self.catch_up.restraint {
            Restraint::None => false,
            Restraint::NoPromotion | Restraint::NoSnapshots => !self.is_voter(),
            Restraint::Withheld => !self.catch_up.is_vouched_for,
        };
        let lacks_state = self.has_lost_state() || is_unfit;
        let pulse = HeartbeatState {
            round,
            received,
            accepted,
            chosen: self.log.chosen(),
            ready: self.could_lead(),
            leased,
            // A wrong state may come from a wrong log, which peers could still learn unless the leader finds out.
            checkpoint: if lacks_state && !own_hash.differs(checkpoint) {
                LogHash::NO_STATE
            } else {
                own_hash
            },
            life: self.incarnation_state(),
        };
        self.send(from, Message::HeartbeatReply { ballot, pulse });
    }

    /// Handles the leader's request to quiesce. This replica complies if it is caught up and idle.
    pub(super) fn on_quiesce(&mut self, ballot: Ballot, chosen: Slot, round: u64) {
        let is_in_sync = self.log.chosen() >= chosen && self.has_nothing_to_do();
        if self.leader() == Some(ballot) && is_in_sync && self.nodes.is_alive(ballot.node) {
            self.wait_until(None);
            self.send(ballot.node, Message::Rests { ballot, round });
        }
    }

    /// Whether every entry known to be chosen is applied, and no write, request or load is pending.
    pub(super) fn has_nothing_to_do(&self) -> bool {
        let is_up_to_date = self.applying.applied() == self.log.chosen() && !self.log.lags();
        is_up_to_date && self.log.is_idle() && self.requests.is_idle() && self.loading.is_idle()
    }
}

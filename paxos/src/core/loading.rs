//! Delivers chosen entries from memory or storage to the state machine and to peers that are catching up. The
//! state machine has priority.

use alloc::{collections::VecDeque, vec::Vec};

use super::{Base, alarm::Alarm, io::Output, message::Message};
use crate::types::{Accepted, NodeId, Slot, Time};

/// Maximum number of peer requests queued for a storage read, at most one per peer. Further requests are
/// dropped, and the peers retry.
const MAX_SERVED_PEERS: usize = 64;

/// The consumer of a storage read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Purpose {
    Apply,
    SendLearned(NodeId),
    /// The result is discarded because a snapshot was installed in the meantime.
    Nothing,
}

/// The outstanding storage read, of which there is at most one, and the queued peer requests.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Loading {
    /// The first slot and the consumer of the outstanding read.
    open: Option<(Slot, Purpose)>,
    /// When that read began.
    opened_at: Time,
    /// Queued requests: the peer, the first slot, the last slot and the maximum bytes.
    waiting: VecDeque<(NodeId, Slot, Slot, usize)>,
}

impl Loading {
    pub(super) fn is_idle(&self) -> bool {
        self.open.is_none() && self.waiting.is_empty()
    }

    pub(super) fn waiting_since(&self) -> Option<Time> {
        self.open.map(|_| self.opened_at)
    }

    /// Discards the result of the outstanding read, because a snapshot was installed.
    pub(super) const fn forget(&mut self) {
        if let Some((_, purpose)) = &mut self.open {
            *purpose = Purpose::Nothing;
        }
    }
}

impl Base {
    /// Queues a storage read for a peer, unless one is queued or outstanding.
    pub(super) fn load_for_peer(&mut self, peer: NodeId, first: Slot, upto: Slot, max_bytes: usize) {
        let Loading { open, waiting, .. } = &self.loading;
        let is_served = open.is_some_and(|(_, purpose)| purpose == Purpose::SendLearned(peer))
            || waiting.iter().any(|(other, ..)| *other == peer);
        let may_wait = !is_served && waiting.len() < MAX_SERVED_PEERS;
        if self.can_send_learned(peer, first) && may_wait {
            self.loading.waiting.push_back((peer, first, upto, max_bytes));
        }
    }

    /// Whether storage can supply slot `first`. If not, replies with `Trimmed` or an empty `Learned`.
    fn can_send_learned(&mut self, peer: NodeId, first: Slot) -> bool {
        let is_trimmed = first <= self.log.trimmed();
        if is_trimmed && !self.lacks_snapshot() && self.may_send_snapshots() {
            self.send(peer, Message::Trimmed { snapshot: self.offered_snapshot() });
        } else if is_trimmed || self.log.damage.has(first) {
            self.send_learned(peer, first, Vec::new());
        } else {
            return true;
        }
        false
    }

    /// Applies chosen entries for as long as they are in memory.
    pub(super) fn apply_chosen(&mut self) {
        if self.distrusts_state() || self.awaits_first_write() {
            return;
        }
        while self.applying.applied() < self.log.chosen() && self.applying.may_apply() {
            let slot = self.applying.applied().next();
            let Some(accepted) = self.log.get(slot).cloned() else {
                return;
            };
            self.apply_loaded(slot, &accepted);
        }
    }

    /// Whether applying is suspended, stopped or waiting for entries from storage.
    pub(super) const fn is_replaying(&self) -> bool {
        !self.applying.may_apply() || matches!(self.loading.open, Some((_, Purpose::Apply)))
    }

    /// Applies the next chosen entry, and takes a snapshot if one is due.
    fn apply_loaded(&mut self, slot: Slot, accepted: &Accepted) {
        if self.apply(slot, accepted) {
            self.count_applied(slot, accepted.entry.size());
        }
    }

    /// Whether applying is blocked on peers, because the next entry is damaged or the snapshot is lost.
    fn waits_for_repair(&self) -> bool {
        let next = self.applying.applied().next();
        let is_in_store = next <= self.log.chosen() && next < self.log.first_in_memory();
        self.has_lost_state() || (is_in_store && self.log.damage.has(next))
    }

    /// Starts the next storage read, if none is outstanding.
    pub(super) fn load_from_store(&mut self) {
        if self.loading.open.is_some() {
            return;
        }
        let last = self.log.first_in_memory().previous();
        let next = self.applying.applied().next();
        let applies = next <= self.log.chosen() && self.applying.may_apply();
        if applies && next <= last && !self.waits_for_repair() {
            return self.load(
                next,
                self.log.chosen().min(last),
                self.config.max_message_bytes,
                Purpose::Apply,
            );
        }
        while let Some((peer, first, upto, max_bytes)) = self.loading.waiting.pop_front() {
            if self.can_send_learned(peer, first) {
                return self.load(first, upto.min(last), max_bytes, Purpose::SendLearned(peer));
            }
        }
    }

    fn load(&mut self, from: Slot, upto: Slot, max_bytes: usize, purpose: Purpose) {
        self.loading.open = Some((from, purpose));
        self.loading.opened_at = self.now;
        // Stop before the first damaged slot.
        let damaged = self.log.damage.first_from(from);
        let upto = damaged.map_or(upto, |damaged| upto.min(damaged.previous()));
        self.outputs.push_back(Output::Load { from, upto, max_bytes });
    }

    pub(super) fn on_loaded(&mut self, from: Slot, entries: Vec<(Slot, Accepted)>) {
        let Some((first, purpose)) = self.loading.open.take_if(|(first, _)| *first == from) else {
            return;
        };
        let run = (first.0..).zip(entries).take_while(|(expected, (slot, _))| *expected == slot.0);
        let mut run = run.map(|(_, entry)| entry).peekable();
        match purpose {
            Purpose::Nothing => {}
            // The entries were trimmed during the read, so reply with `Trimmed`.
            Purpose::SendLearned(peer) if first <= self.log.trimmed() => {
                _ = self.can_send_learned(peer, first);
            }
            Purpose::SendLearned(peer) => {
                self.on_entries_loaded(peer, first, run.map(|(_, accepted)| accepted).collect());
            }
            Purpose::Apply if run.peek().is_none() && !self.waits_for_repair() => {
                self.stop_applying(Alarm::Missing { slot: first });
            }
            Purpose::Apply => {
                for (slot, accepted) in run {
                    let is_next = slot == self.applying.applied().next() && slot <= self.log.chosen();
                    if is_next && self.applying.may_apply() {
                        self.apply_loaded(slot, &accepted);
                    }
                }
            }
        }
    }
}

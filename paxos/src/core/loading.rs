//! Where chosen entries go, from memory or read back from the store: to the state machine, which comes first, and to peers
//! that catch up.

use alloc::{collections::VecDeque, vec::Vec};

use super::{Base, alarm::Alarm, io::Output, message::Message};
use crate::types::{Accepted, NodeId, Slot};

/// How many peers' requests for old entries wait for the store at once; one per peer, further ones are dropped and
/// asked again.
const MAX_SERVED_PEERS: usize = 64;

/// What a read of the store is for.
#[derive(Clone, Copy, Debug, Hash)]
enum Purpose {
    Apply,
    Teach(NodeId),
    /// A snapshot was installed meanwhile.
    Nothing,
}

/// What is being read, one run of entries at a time, and who waits for the next one.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Loading {
    /// The first slot of the run.
    open: Option<(Slot, Purpose)>,
    /// Peers that asked for old entries, with the first and the last slot.
    waiting: VecDeque<(NodeId, Slot, Slot)>,
}

impl Loading {
    pub(super) fn is_idle(&self) -> bool {
        self.open.is_none() && self.waiting.is_empty()
    }

    /// What is being read is of no use any more: the state machine goes on from a snapshot.
    pub(super) const fn forget(&mut self) {
        if let Some((_, purpose)) = &mut self.open {
            *purpose = Purpose::Nothing;
        }
    }
}

impl Base {
    pub(super) fn on_learn(&mut self, from: NodeId, first: Slot, upto: Slot) {
        if let Some(checkpoints) = &mut self.snapshots.checkpoints {
            checkpoints.note_learner(from, first.previous(), self.now);
        }
        let upto = upto.min(self.log.chosen());
        if first > upto || first == Slot::ZERO {
            return;
        }
        self.note_reader(from, first.previous(), false);
        if first < self.log.first_in_memory() {
            let waiting = &self.loading.waiting;
            let may_wait = waiting.len() < MAX_SERVED_PEERS && waiting.iter().all(|(peer, ..)| *peer != from);
            if self.can_teach(from, first) && may_wait {
                self.loading.waiting.push_back((from, first, upto));
            }
            return;
        }
        let entries = self.log.run(first, upto.next(), self.config.max_message_bytes).cloned().collect();
        self.teach(from, first, entries);
    }

    /// Whether the store holds this slot. If not, the peer is told: that there is a snapshot, or that it has to ask another.
    fn can_teach(&mut self, peer: NodeId, first: Slot) -> bool {
        let is_trimmed = first <= self.log.trimmed();
        if is_trimmed && !self.lacks_snapshot() {
            self.send(peer, Message::Trimmed { snapshot: self.offered_snapshot() });
        } else if is_trimmed || self.log.damage.has(first) {
            self.teach(peer, first, Vec::new());
        } else {
            return true;
        }
        false
    }

    /// Sends a peer chosen entries from `first` on. With none, it hears the watermark and asks another peer.
    pub(super) fn teach(&mut self, peer: NodeId, first: Slot, entries: Vec<Accepted>) {
        self.send(peer, Message::Learned { from: first, entries, chosen: self.log.chosen() });
    }

    /// Gives the state machine what is chosen, as far as it is in memory.
    pub(super) fn apply_chosen(&mut self) {
        if self.distrusts_state() {
            return;
        }
        while self.applying.applied() < self.log.chosen() && self.applying.may_apply() {
            let slot = self.applying.applied().next();
            let Some(accepted) = self.log.get(slot).cloned() else {
                return;
            };
            self.feed(slot, &accepted);
        }
    }

    /// Whether the state machine is away, or old entries are still on their way to it from the store, or will never come.
    pub(super) const fn is_replaying(&self) -> bool {
        !self.applying.may_apply() || matches!(self.loading.open, Some((_, Purpose::Apply)))
    }

    /// Hands out the next chosen entry. A snapshot may be due after it.
    fn feed(&mut self, slot: Slot, accepted: &Accepted) {
        if self.apply(slot, accepted) {
            self.count_applied(slot, accepted.entry.size());
        }
    }

    /// Whether the next entry for the state machine is damaged or gone with a snapshot, so that it waits for the peers'
    /// help.
    fn waits_for_repair(&self) -> bool {
        let next = self.applying.applied().next();
        let is_in_store = next <= self.log.chosen() && next < self.log.first_in_memory();
        self.lacks_snapshot() || (is_in_store && self.log.damage.has(next))
    }

    /// Reads the next run of entries that somebody waits for.
    pub(super) fn load_from_store(&mut self) {
        if self.loading.open.is_some() {
            return;
        }
        let last = self.log.first_in_memory().previous();
        let next = self.applying.applied().next();
        let applies = next <= self.log.chosen() && self.applying.may_apply();
        if applies && next <= last && !self.waits_for_repair() {
            return self.load(next, self.log.chosen().min(last), Purpose::Apply);
        }
        while let Some((peer, first, upto)) = self.loading.waiting.pop_front() {
            if self.can_teach(peer, first) {
                return self.load(first, upto.min(last), Purpose::Teach(peer));
            }
        }
    }

    fn load(&mut self, from: Slot, upto: Slot, purpose: Purpose) {
        self.loading.open = Some((from, purpose));
        // What stands behind a damaged slot is read later.
        let damaged = self.log.damage.first_from(from);
        let upto = damaged.map_or(upto, |damaged| upto.min(damaged.previous()));
        let max_bytes = self.config.max_message_bytes;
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
            // It was trimmed meanwhile: the peer is told so.
            Purpose::Teach(peer) if first <= self.log.trimmed() => _ = self.can_teach(peer, first),
            Purpose::Teach(peer) => self.teach(peer, first, run.map(|(_, accepted)| accepted).collect()),
            Purpose::Apply if run.peek().is_none() && !self.waits_for_repair() => {
                self.stop_applying(Alarm::Missing { slot: first });
            }
            Purpose::Apply => {
                for (slot, accepted) in run {
                    let is_next = slot == self.applying.applied().next() && slot <= self.log.chosen();
                    if is_next && self.applying.may_apply() {
                        self.feed(slot, &accepted);
                    }
                }
            }
        }
    }
}

//! Replicas compare what they have applied: the running [`hash`] at equal slots. Whoever has applied something
//! else than a quorum is *quarantined*: it says nothing any more, for good.
//!
//! A leader's heartbeats name a slot that all living peers should have applied, with the leader's hash after it, and each
//! peer answers with its own. Then the voters decide, with the leader counted like any other:
//!
//! - A quorum has one hash and a peer has another: the leader tells that peer, which checks that and quarantines itself.
//! - A quorum has one hash and the leader another: the leader quarantines itself, and another one is elected.
//! - No hash has a quorum: nobody can tell who is right, so nobody is quarantined. The leader and everybody who differs from
//!   it raise an alarm, and the group goes on; it decides as soon as enough voters answer.
//!
//! A hash that is wrong at a slot is wrong at every later one, and a quorum's hash at a slot is a fact that no later
//! event changes. So it does not matter which slot is compared, nor whether a message is old, repeated or lost. A
//! replica that does not know its hash (an old snapshot did not have it) claims nothing.
//!
//! The quarantine is kept in the hard state. It would not do to find out again after a restart: until then the replica
//! would vote, teach and perhaps lead with what it holds; and a machine that keeps its own state on a disk may be wrong
//! although the log, which the hash is made of, is whole.
//!
//! A disk that was set back to an older state ends in quarantine too: see [`leader::rollback`](super::leader).

use alloc::collections::VecDeque;

use super::{
    Base,
    alarm::Alarm,
    hash,
    next::Next,
    report::{Checkpoint, Holding},
};
use crate::types::{Ballot, Entry, Incarnation, Quarantine, Slot};

/// The hash is remembered every `CHECKPOINT_SLOTS` slots, for the last `MAX_CHECKPOINTS` of them.
const CHECKPOINT_SLOTS: u64 = 32;
const MAX_CHECKPOINTS: usize = 128;

/// The running hash of a replica, now and at some slots before.
#[derive(Clone, Debug, Hash)]
pub(super) struct History {
    latest: Checkpoint,
    /// The oldest first.
    earlier: VecDeque<Checkpoint>,
    /// The leader from whom this replica has differed already.
    differed_from: Option<Ballot>,
}

impl History {
    /// Starts from a snapshot, or from the beginning of the log.
    pub(super) const fn after(latest: Checkpoint) -> Self {
        Self { latest, earlier: VecDeque::new(), differed_from: None }
    }

    pub(super) const fn latest(&self) -> Checkpoint {
        self.latest
    }

    /// The next entry was handed out, with so many commands.
    pub(super) fn add(&mut self, slot: Slot, entry: &Entry, commands: usize) {
        if !self.latest.is_known() {
            self.latest.slot = slot;
            return;
        }
        if self.latest.slot.0.is_multiple_of(CHECKPOINT_SLOTS) {
            if self.earlier.len() == MAX_CHECKPOINTS {
                self.earlier.pop_front();
            }
            self.earlier.push_back(self.latest);
        }
        self.latest = Checkpoint { slot, hash: hash::extend(self.latest.hash, slot, entry, commands) };
    }

    /// The hash at a slot; unknown if it is not remembered.
    pub(super) fn at(&self, slot: Slot) -> Checkpoint {
        self.newest_upto(slot).filter(|checkpoint| checkpoint.slot == slot).unwrap_or_default()
    }

    /// The newest slot that is remembered and not above this one.
    pub(super) fn newest_upto(&self, slot: Slot) -> Option<Checkpoint> {
        let mut known = core::iter::once(&self.latest).chain(self.earlier.iter().rev());
        known.find(|checkpoint| checkpoint.slot <= slot).copied()
    }
}

#[cfg(feature = "runtime")]
impl super::Replica {
    /// The driver has found that the state at `slot` differs from a quorum's. Poll afterwards, as after a step.
    pub(crate) fn quarantine_diverged(&mut self, slot: Slot) {
        if self.base.log.quarantine().is_none() {
            self.turn(Next::Quarantine(Quarantine::Diverged { slot }));
        }
    }
}

impl Base {
    /// A leader's heartbeat names its hash at a slot: the own one there is the answer.
    pub(super) fn compare_with_leader(&mut self, leader: Ballot, theirs: Checkpoint) -> Checkpoint {
        let history = &mut self.applying.history;
        let own = history.at(theirs.slot);
        if own.differs(theirs) && history.differed_from != Some(leader) {
            history.differed_from = Some(leader);
            self.alarm(Alarm::HashesDiffer { slot: own.slot, peer: leader.node });
        }
        if theirs.is_known() { own } else { Checkpoint::default() }
    }

    /// A leader says that a quorum has this hash. This replica checks that before it obeys.
    pub(super) fn on_diverged(&self, ballot: Ballot, right: Checkpoint) -> Next {
        let own = self.applying.history.at(right.slot);
        if self.leader() == Some(ballot) && own.differs(right) {
            Next::Quarantine(Quarantine::Diverged { slot: own.slot })
        } else {
            Next::Stay
        }
    }

    /// A leader says that an earlier life of this disk held what this life began without. This replica checks that before it obeys.
    pub(super) fn on_rolled_back(&self, ballot: Ballot, incarnation: Incarnation, lost: Holding) -> Next {
        let is_meant = self.leader() == Some(ballot) && incarnation == self.incarnation;
        if is_meant && self.log.began().lacks(lost) {
            Next::Quarantine(Quarantine::RolledBack { slot: lost.slot })
        } else {
            Next::Stay
        }
    }

    /// Says to the driver that this replica is under quarantine, if so: once that is durable.
    pub(super) fn tell_quarantine(&mut self) {
        if let Some(why) = self.log.quarantine() {
            self.alarm(Alarm::Quarantined(why));
        }
    }
}

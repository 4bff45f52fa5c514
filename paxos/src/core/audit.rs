//! Divergence detection. Replicas compare their running [`hash`] at equal slots. A replica that disagrees
//! with a quorum is *quarantined*: it permanently stops participating.
//!
//! Each heartbeat carries the leader's hash at a slot that all live peers should have applied, and each peer
//! replies with its own hash at that slot. The leader's hash counts like that of any other voter:
//!
//! - If a peer differs from a quorum, the leader notifies the peer, which verifies the claim and quarantines
//!   itself.
//! - If the leader differs from a quorum, it quarantines itself and another leader is elected.
//! - If no hash has a quorum, no replica is quarantined. The leader and the peers that differ from it raise
//!   an alarm, and the group continues until enough voters have replied to decide.
//!
//! A hash that is wrong at one slot is wrong at all later slots, and a quorum's hash at a slot never changes.
//! The check is therefore correct at any slot, and with stale, duplicated or lost messages. A replica that
//! does not know its hash, because it started from an old snapshot without one, makes no claim.
//!
//! Quarantine is stored in the hard state. Detecting the divergence again after a restart would not be
//! enough: until then the replica would vote, serve entries and possibly lead. Also, an on-disk state machine
//! can be wrong even though the log, from which the hash is computed, is intact.
//!
//! A disk rollback also leads to quarantine: see [`evidence`](super::evidence).

use alloc::collections::VecDeque;

use super::{Base, alarm::Alarm, hash, report::LogHash, transition::Transition};
use crate::types::{Ballot, Entry, Quarantine, Slot};

/// The running hash is recorded every `HASH_INTERVAL_SLOTS` slots, and the last `MAX_CHECKPOINTS` of these
/// hash checkpoints are retained. They are unrelated to a state machine's checkpoints.
const HASH_INTERVAL_SLOTS: u64 = 32;
const MAX_CHECKPOINTS: usize = 128;

/// A replica's current running hash and its recent checkpoints.
#[derive(Clone, Debug, Hash)]
pub(super) struct History {
    latest: LogHash,
    /// Oldest first.
    earlier: VecDeque<LogHash>,
    /// The last leader for which a mismatch alarm was raised, to avoid repeating it.
    differed_from: Option<Ballot>,
}

impl History {
    /// Starts at a snapshot or at the start of the log.
    pub(super) const fn after(latest: LogHash) -> Self {
        Self { latest, earlier: VecDeque::new(), differed_from: None }
    }

    pub(super) const fn latest(&self) -> LogHash {
        self.latest
    }

    /// Extends the hash with the next entry, of which `commands` commands were applied.
    pub(super) fn add(&mut self, slot: Slot, entry: &Entry, commands: usize) {
        if !self.latest.is_known() {
            self.latest.slot = slot;
            return;
        }
        if self.latest.slot.0.is_multiple_of(HASH_INTERVAL_SLOTS) {
            if self.earlier.len() == MAX_CHECKPOINTS {
                self.earlier.pop_front();
            }
            self.earlier.push_back(self.latest);
        }
        self.latest = LogHash { slot, hash: hash::extend(self.latest.hash, slot, entry, commands) };
    }

    /// The running hash at `slot`, or the unknown (zero) hash if it is not retained.
    pub(super) fn at(&self, slot: Slot) -> LogHash {
        self.newest_upto(slot).filter(|checkpoint| checkpoint.slot == slot).unwrap_or_default()
    }

    /// The newest retained checkpoint at or below `slot`.
    pub(super) fn newest_upto(&self, slot: Slot) -> Option<LogHash> {
        let mut known = core::iter::once(&self.latest).chain(self.earlier.iter().rev());
        known.find(|checkpoint| checkpoint.slot <= slot).copied()
    }
}

#[cfg(feature = "runtime")]
impl super::Replica {
    /// Quarantines the replica because the driver found that its state at `slot` differs from a quorum's. The
    /// driver must poll afterwards, as after `step`.
    pub(crate) fn quarantine_diverged(&mut self, slot: Slot) {
        if self.base.log.quarantine().is_none() {
            self.transition(Transition::Quarantine(Quarantine::Diverged { slot }));
        }
    }
}

impl Base {
    /// Compares the leader's hash in a heartbeat with the local hash at the same slot, and returns the local
    /// hash for the reply.
    pub(super) fn compare_with_leader(&mut self, leader: Ballot, theirs: LogHash) -> LogHash {
        let history = &mut self.applying.history;
        let own = history.at(theirs.slot);
        if own.differs(theirs) && history.differed_from != Some(leader) {
            history.differed_from = Some(leader);
            self.alarm(Alarm::HashesDiffer { slot: own.slot, peer: leader.node });
        }
        if theirs.is_known() { own } else { LogHash::default() }
    }

    /// The leader reports that a quorum has the hash `right`. Quarantines this replica only if its own hash
    /// differs.
    pub(super) fn on_diverged(&self, ballot: Ballot, right: LogHash) -> Transition {
        let own = self.applying.history.at(right.slot);
        if self.leader() == Some(ballot) && own.differs(right) {
            Transition::Quarantine(Quarantine::Diverged { slot: own.slot })
        } else {
            Transition::Stay
        }
    }

    /// Reports the quarantine, if any, to the driver. The quarantine must already be durable.
    pub(super) fn report_quarantine(&mut self) {
        if let Some(why) = self.log.quarantine() {
            self.alarm(Alarm::Quarantined(why));
        }
    }
}

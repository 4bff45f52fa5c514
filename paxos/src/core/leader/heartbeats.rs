//! Heartbeats: how a leader shows that it lives, and what it may rely on since: that it is followed, and its lease.

use alloc::collections::VecDeque;
use core::time::Duration;

use super::Leader;
use crate::core::{Base, io::Receivers, message::Message};
use crate::planted;
use crate::types::{Ballot, Member, NodeId, Slot, Time};

/// How many heartbeats are remembered by their time.
const MAX_REMEMBERED: usize = 64;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Heartbeats {
    /// The number of the last one.
    pub(super) round: u64,
    /// When the next regular one is due.
    pub(super) next_at: Time,
    /// When the latest ones were sent, the last one first.
    sent: VecDeque<Time>,
}

impl Heartbeats {
    fn begin(&mut self, now: Time) -> u64 {
        self.round += 1;
        self.sent.truncate(MAX_REMEMBERED - 1);
        self.sent.push_front(now);
        self.round
    }

    /// When a heartbeat was sent, if that is remembered.
    pub(super) fn sent_at(&self, round: u64) -> Option<Time> {
        self.sent.get(usize::try_from(self.round.checked_sub(round)?).ok()?).copied()
    }
}

impl Leader {
    pub(super) fn heartbeat(&mut self, base: &mut Base) {
        self.heartbeat_to(base, |_| true);
        self.beat_later(base);
    }

    /// Sends a heartbeat to some peers only. It does not replace the next regular one.
    pub(super) fn heartbeat_to(&mut self, base: &mut Base, to: impl Fn(NodeId) -> bool) {
        let (to, round) = self.begin_round(base, to);
        let (ballot, start, chosen) = (self.ballot, self.start, base.log.chosen());
        let lease = base.config.lease.map_or(Duration::ZERO, |lease| lease.duration);
        let checkpoint = self.checkpoint_to_compare(base);
        base.send_all(to, Message::Heartbeat { ballot, start, chosen, round, lease, checkpoint });
    }

    /// A heartbeat that asks the peers to rest.
    pub(super) fn ask_to_rest(&mut self, base: &mut Base) {
        let (to, round) = self.begin_round(base, |_| true);
        let (ballot, start, chosen) = (self.ballot, self.start, base.log.chosen());
        let checkpoint = self.checkpoint_to_compare(base);
        base.send_all(to, Message::Rest { ballot, start, chosen, round, checkpoint });
        self.beat_later(base);
    }

    /// Schedules the next heartbeat, for the same moment in all groups of a node.
    fn beat_later(&mut self, base: &Base) {
        self.heartbeats.next_at = base.now.next_multiple_of(base.config.heartbeat_interval);
    }

    /// Sends what has to precede a heartbeat. Returns the heartbeat's receivers and its round.
    fn begin_round(&mut self, base: &mut Base, to: impl Fn(NodeId) -> bool) -> (Receivers, u64) {
        self.hurry_copies(base, |peer| to(peer.node));
        base.snapshots.trim_soon();
        let (now, chosen) = (base.now, base.log.chosen());
        let round = self.heartbeats.begin(now);
        let mut receivers = Receivers::default();
        let mut silent = Receivers::default();
        for peer in self.peers.iter_mut().filter(|peer| to(peer.node)) {
            peer.probe(round, now);
            peer.told = chosen;
            receivers.push(peer.node);
            let is_silent = peer.contact.is_overdue(base) && !planted::is("members_told_once");
            if !peer.contact.is_heard || is_silent {
                silent.push(peer.node);
            }
        }
        if let Some(drain) = self.reconfiguration.drain() {
            drain.tell(base, self.ballot, &receivers);
        }
        // They may not know yet who the members are, or have forgotten it with their disk, or where they are now. First of
        // all, because they may be those of another group than they know.
        let latest = base.log.membership();
        if latest.at > Slot::ZERO {
            let (at, membership) = (latest.at, latest.membership.clone());
            base.send_all(silent, Message::Members { at, membership });
        }
        (receivers, round)
    }

    /// Whether a quorum has followed this leader within an election timeout, as far as is known.
    pub(super) fn was_followed(&self, base: &Base) -> bool {
        let (own, storage) = base.own();
        base.log.members().is_quorum(|voter| {
            if voter.node == own {
                return voter.admits(storage);
            }
            // A peer that has not been heard yet has an election timeout to answer.
            self.peers.get(voter.node).is_some_and(|peer| {
                let is_admitted = peer.storage.is_none_or(|storage| voter.admits(storage));
                is_admitted && peer.counts() && !peer.contact.is_overdue(base)
            })
        })
    }

    /// The ballot at which this node leads under a lease, and until when.
    pub(crate) fn lease(&self, base: &Base) -> Option<(Ballot, Time)> {
        let lease = base.config.lease?;
        // While the membership changes, two quorums would have to grant it.
        if self.handover.has_released_lease() || !self.is_established(base) {
            return None;
        }
        let granted = |voter: &Member| {
            if voter.node == base.identity.node {
                return voter.admits(base.identity.storage).then_some(base.now);
            }
            self.counting_voter(voter)?.contact.granted
        };
        // It counts from the sending of the newest heartbeat that a quorum has granted.
        let from = base.log.members().reached_by_quorum(granted).flatten()?;
        Some((self.ballot, from.plus(lease.usable())))
    }
}

/// What a model checker needs.
#[cfg(feature = "testing")]
impl Leader {
    pub(crate) fn forget_times(&mut self) {
        self.heartbeats.sent.clear();
    }

    /// The next heartbeat is due.
    pub(crate) fn expire(&mut self, now: Time) {
        self.heartbeats.next_at = now;
    }
}

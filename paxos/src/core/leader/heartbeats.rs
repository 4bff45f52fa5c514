//! Heartbeats, and what the leader derives from the replies: its quorum check and its lease.

use alloc::collections::VecDeque;
use core::time::Duration;

use super::Leader;
use crate::core::{Base, io::Receivers, message::Message};
use crate::types::{Ballot, Member, NodeId, Time};

/// The number of recent heartbeats whose send times are retained.
const MAX_REMEMBERED: usize = 64;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Heartbeats {
    /// The round of the latest heartbeat.
    pub(super) round: u64,
    /// When the next periodic heartbeat is due.
    pub(super) next_at: Time,
    /// The send times of recent heartbeats, newest first.
    sent: VecDeque<Time>,
}

impl Heartbeats {
    fn begin(&mut self, now: Time) -> u64 {
        self.round += 1;
        self.sent.truncate(MAX_REMEMBERED - 1);
        self.sent.push_front(now);
        self.round
    }

    /// The send time of heartbeat `round`, if it is still retained.
    pub(super) fn sent_at(&self, round: u64) -> Option<Time> {
        self.sent.get(usize::try_from(self.round.checked_sub(round)?).ok()?).copied()
    }
}

impl Leader {
    pub(super) fn heartbeat(&mut self, base: &mut Base) {
        self.heartbeat_to(base, |_| true);
        self.beat_later(base);
    }

    /// Sends a heartbeat to the selected peers, without rescheduling the periodic one.
    pub(super) fn heartbeat_to(&mut self, base: &mut Base, to: impl Fn(NodeId) -> bool) {
        let (to, round) = self.begin_round(base, to);
        let ballot = self.ballot;
        let start = self.start;
        let chosen = base.log.chosen();
        let lease = base.config.lease.map_or(Duration::ZERO, |lease| lease.duration);
        let checkpoint = self.hash_to_compare(base);
        base.send_all(to, Message::Heartbeat { ballot, start, chosen, round, lease, checkpoint });
    }

    /// Sends a heartbeat that asks the peers to quiesce.
    pub(super) fn send_quiesce(&mut self, base: &mut Base) {
        let (to, round) = self.begin_round(base, |_| true);
        let ballot = self.ballot;
        let start = self.start;
        let chosen = base.log.chosen();
        let checkpoint = self.hash_to_compare(base);
        base.send_all(to, Message::Rest { ballot, start, chosen, round, checkpoint });
        self.beat_later(base);
    }

    /// Schedules the next heartbeat at a multiple of the interval, so that all groups on a node send theirs
    /// together.
    fn beat_later(&mut self, base: &Base) {
        self.heartbeats.next_at = base.now.next_multiple_of(base.config.heartbeat_interval);
    }

    /// Sends the messages that must precede a heartbeat. Returns the heartbeat's receivers and round.
    fn begin_round(&mut self, base: &mut Base, to: impl Fn(NodeId) -> bool) -> (Receivers, u64) {
        self.flush_delayed_entries(base, |peer| to(peer.node));
        base.snapshots.trim_soon();
        let now = base.now;
        let chosen = base.log.chosen();
        let round = self.heartbeats.begin(now);
        let mut receivers = Receivers::default();
        let mut silent = Receivers::default();
        for peer in self.peers.iter_mut().filter(|peer| to(peer.node)) {
            peer.probe(round, now);
            peer.sent_commit_index = chosen;
            receivers.push(peer.node);
            if peer.contact.is_overdue(base) {
                peer.missed = chosen;
            }
            let is_silent = peer.contact.is_overdue(base);
            if !peer.contact.is_heard || is_silent {
                silent.push(peer.node);
            }
        }
        if let Some(drain) = self.reconfiguration.drain() {
            drain.send_to(base, self.ballot, &receivers);
        }
        // A silent peer may not know the membership or the current addresses, or may have lost them with its
        // disk. Send the membership before the heartbeat, because the peer may hold a different history of
        // the group.
        base.introduce(silent.iter().copied());
        (receivers, round)
    }

    /// Whether a quorum has replied to this leader within the last election timeout.
    pub(super) fn was_followed(&self, base: &Base) -> bool {
        let (own, storage) = base.own();
        base.log.members().is_quorum(|voter| {
            if voter.node == own {
                return voter.admits(storage);
            }
            // A peer that has not replied yet gets one election timeout to do so.
            self.peers.get(voter.node).is_some_and(|peer| {
                let is_admitted = peer.storage.is_none_or(|storage| voter.admits(storage));
                is_admitted && !peer.contact.is_overdue(base)
            })
        })
    }

    /// The ballot and expiry time of this leader's lease, if it holds one.
    pub(crate) fn lease(&self, base: &Base) -> Option<(Ballot, Time)> {
        let lease = base.config.lease?;
        // No lease during a membership change, because two quorums would have to grant it.
        if self.transfer.has_released_lease() || !self.is_established(base) {
            return None;
        }
        let granted = |voter: &Member| {
            if voter.node == base.identity.node {
                return voter.admits(base.identity.storage).then_some(base.now);
            }
            self.counting_voter(voter)?.contact.granted
        };
        // The lease starts at the send time of the newest heartbeat that a quorum has granted.
        let from = base.log.members().reached_by_quorum(granted).flatten()?;
        Some((self.ballot, from.plus(lease.usable())))
    }
}

/// Hooks for model checkers.
#[cfg(feature = "testing")]
impl Leader {
    pub(crate) fn forget_times(&mut self, base: &Base) {
        if base.config.lease.is_none() {
            self.heartbeats.sent.clear();
        }
        self.restart_wait();
        self.policy.forget_times();
    }

    /// Expires the heartbeat timer.
    pub(crate) fn expire(&mut self, now: Time) {
        self.heartbeats.next_at = now;
    }
}

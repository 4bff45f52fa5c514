//! Follower state: the current leader, the election timer and the granted lease.
//!
//! Every replica has this state. A leader follows itself: see [`acceptor`](super::acceptor).

use core::time::Duration;

use super::{
    Base,
    io::Output,
    lease::{Granted, Lease},
};
use crate::types::{Ballot, Slot, Time, nanos};

/// The current leader and the election timer.
#[derive(Clone, Debug, Hash)]
pub(super) struct Following {
    /// The ballot of the current leader, which may be this node.
    leader: Option<Ballot>,
    heard_at: Time,
    /// When this node starts a pre-vote unless it hears from a leader. `None` while quiesced.
    election_at: Option<Time>,
    /// Whether the driver forbids elections, because the group may exist elsewhere.
    pub(super) is_held: bool,
    pub(super) granted: Granted,
    rng: Rng,
}

impl Following {
    pub(super) fn new(lease: Option<Lease>, seed: u64, now: Time) -> Self {
        let granted = Granted::new(lease, now);
        Self { leader: None, heard_at: now, election_at: Some(now), is_held: false, granted, rng: Rng(seed) }
    }

    /// Resets the PRNG and the timestamps.
    #[cfg(feature = "testing")]
    pub(super) fn forget_times(&mut self, now: Time, election_at: Time) {
        self.rng = Rng(0);
        self.heard_at = now;
        self.election_at = Some(election_at);
    }

    /// Expires the election timer.
    #[cfg(feature = "testing")]
    pub(super) fn expire(&mut self, now: Time) {
        self.election_at = Some(now);
        self.heard_at = Time::default();
    }
}

impl Base {
    pub(super) const fn leader(&self) -> Option<Ballot> {
        self.following.leader
    }

    /// Records the current leader, or that none is known. This does not change the role; the caller does that
    /// through [`Transition`](super::transition::Transition).
    pub(super) fn set_leader(&mut self, leader: Option<Ballot>) {
        self.needs_flush = true;
        if self.leader() == leader {
            return;
        }
        self.following.leader = leader;
        self.outputs.push_back(Output::Leader(leader));
        self.redirect_requests();
        if let Some(leader) = leader {
            self.conclude_handover(leader);
        }
    }

    /// Records a message from the current leader and resets the election timer.
    pub(super) fn hear_leader(&mut self, ballot: Ballot, start: Slot) {
        self.log.note_ballot(ballot);
        self.expect_leader();
        self.log.begin_to_follow(ballot, start);
    }

    /// Whether the leader is presumed alive, in which case pre-votes are refused.
    pub(super) fn hears_leader(&self) -> bool {
        let is_quiesced = self.following.election_at.is_none();
        let recently = || self.now.since(self.following.heard_at) < self.config.election_timeout;
        self.leads() || (self.leader().is_some() && (is_quiesced || recently()))
    }

    /// Resets the election timer.
    pub(super) fn reset_election_timer(&mut self) {
        self.following.election_at = Some(self.random_election_deadline());
    }

    /// Sets the election timer to fire after those of all peers.
    pub(super) fn sit_out_election(&mut self) {
        self.following.election_at =
            Some(self.random_election_deadline().plus(self.config.election_timeout * 2));
    }

    /// When the election timer fires. `None` while quiesced.
    pub(super) const fn election_at(&self) -> Option<Time> {
        self.following.election_at
    }

    /// Sets the election timer. `None` quiesces the replica.
    pub(super) const fn wait_until(&mut self, election_at: Option<Time>) {
        self.following.election_at = election_at;
    }

    pub(super) fn is_election_due(&self) -> bool {
        self.following.election_at.is_some_and(|at| self.now >= at)
    }

    /// Returns a random time between one and two election timeouts from now.
    pub(super) fn random_election_deadline(&mut self) -> Time {
        let timeout = self.config.election_timeout;
        self.now.plus(timeout + self.following.rng.up_to(timeout))
    }

    /// Schedules an election as soon as any granted lease has expired, with jitter to avoid dueling
    /// candidates.
    pub(super) fn schedule_early_election(&mut self) {
        let from = self.bound_until(None).unwrap_or(self.now);
        let soon = self.following.rng.up_to(self.config.heartbeat_interval / 2);
        self.following.election_at = Some(from.plus(soon));
    }

    /// Schedules an election after the leader's node is reported down. That node has already been silent for
    /// one election timeout, so only the random part of the wait remains.
    pub(super) fn on_leader_down(&mut self) {
        let soon = self.following.rng.up_to(self.config.election_timeout);
        self.following.election_at = Some(self.now.plus(soon));
    }

    /// Treats the leader as just heard from, and resets the election timer.
    pub(super) fn expect_leader(&mut self) {
        self.following.heard_at = self.now;
        self.reset_election_timer();
    }
}

/// A seeded PRNG, which keeps the replica deterministic.
#[derive(Clone, Debug, Hash)]
struct Rng(u64);

impl Rng {
    /// A random duration in `0..limit`.
    fn up_to(&mut self, limit: Duration) -> Duration {
        Duration::from_nanos(crate::support::splitmix::next(&mut self.0) % nanos(limit).max(1))
    }
}

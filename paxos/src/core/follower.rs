//! How a replica follows a leader: whom, how long it waits for a sign of life, and what it has promised with a lease.
//!
//! Every replica follows somebody, or waits for a leader to come. A leader follows itself: see [`acceptor`](super::acceptor).

use core::time::Duration;

use super::{
    Base,
    io::Output,
    lease::{Granted, Lease},
};
use crate::types::{Ballot, Slot, Time, nanos};

/// Whom this replica follows, and until when it waits for others.
#[derive(Clone, Debug, Hash)]
pub(super) struct Following {
    /// Whom this node follows, itself included.
    leader: Option<Ballot>,
    heard_at: Time,
    /// When this node asks for votes if it hears of no leader; `None` while it rests.
    election_at: Option<Time>,
    pub(super) granted: Granted,
    rng: Rng,
}

impl Following {
    pub(super) fn new(lease: Option<Lease>, seed: u64, now: Time) -> Self {
        let granted = Granted::new(lease, now);
        Self { leader: None, heard_at: now, election_at: Some(now), granted, rng: Rng(seed) }
    }

    /// Forgets what was drawn at random, and when something was heard.
    #[cfg(feature = "testing")]
    pub(super) fn forget_times(&mut self, now: Time, election_at: Time) {
        self.rng = Rng(0);
        self.heard_at = now;
        self.election_at = Some(election_at);
    }

    /// The time to wait for a leader is over.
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

    /// Records who leads, or that nobody is known to. A role that has to end for it says so through
    /// [`Next`](super::next::Next).
    pub(super) fn set_leader(&mut self, leader: Option<Ballot>) {
        self.unsettled = true;
        if self.leader() == leader {
            return;
        }
        self.following.leader = leader;
        self.outputs.push_back(Output::Leader(leader));
        self.redirect_requests();
        if let Some(leader) = leader {
            self.nodes.failed_handovers.remove(&leader.node);
        }
    }

    /// The leader that this node follows has said something.
    pub(super) fn hear_leader(&mut self, ballot: Ballot, start: Slot) {
        self.log.note_ballot(ballot);
        self.expect_leader();
        self.log.begin_to_follow(ballot, start);
    }

    /// Whether a leader has been heard so recently that nobody should try to replace it.
    pub(super) fn hears_leader(&self) -> bool {
        let rests = self.following.election_at.is_none();
        let recently = || self.now.since(self.following.heard_at) < self.config.election_timeout;
        self.leads() || (self.leader().is_some() && (rests || recently()))
    }

    /// Gives the present leader, or a candidate that asks, time.
    pub(super) fn postpone_election(&mut self) {
        self.following.election_at = Some(self.draw_patience());
    }

    /// When this node asks for votes; never while it rests.
    pub(super) const fn election_at(&self) -> Option<Time> {
        self.following.election_at
    }

    /// Sets when to ask for votes; `None` while the replica rests.
    pub(super) const fn wait_until(&mut self, election_at: Option<Time>) {
        self.following.election_at = election_at;
    }

    pub(super) fn is_election_due(&self) -> bool {
        self.following.election_at.is_some_and(|at| self.now >= at)
    }

    /// Draws the time until which to wait for a leader: between one and two election timeouts from now.
    pub(super) fn draw_patience(&mut self) -> Time {
        let timeout = self.config.election_timeout;
        self.now.plus(timeout + self.following.rng.up_to(timeout))
    }

    /// Asks for votes soon, with a little randomness against duels.
    pub(super) fn hasten_election(&mut self) {
        let from = self.bound_until(None).unwrap_or(self.now);
        let soon = self.following.rng.up_to(self.config.heartbeat_interval / 2);
        self.following.election_at = Some(from.plus(soon));
    }

    /// The leader's node has been silent for an election timeout: what is left of the waiting is the random part.
    pub(super) fn miss_leader(&mut self) {
        let soon = self.following.rng.up_to(self.config.election_timeout);
        self.following.election_at = Some(self.now.plus(soon));
    }

    /// The group has something to do again: the leader has the usual time to say something.
    pub(super) fn expect_leader(&mut self) {
        self.following.heard_at = self.now;
        self.postpone_election();
    }
}

/// The replica's own randomness: seeded, so that the same inputs give the same outputs. It is SplitMix64 (Steele, Lea,
/// Flood: *Fast Splittable Pseudorandom Number Generators*, 2014).
#[derive(Clone, Debug, Hash)]
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A duration from zero up to, but not including, `limit`.
    fn up_to(&mut self, limit: Duration) -> Duration {
        Duration::from_nanos(self.next() % nanos(limit).max(1))
    }
}

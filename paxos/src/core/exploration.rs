//! Hooks for simulators and model checkers, in addition to [`Replica::step`]: a check for unfinished work,
//! explicit timer expiry, and a canonical form for equivalent replicas.
//!
//! A model checker steps with a constant time. Timers then never expire on their own, and stored timestamps
//! do not depend on the path that led to a state.

use super::{Output, Replica, evidence::Observer, role::Role, serving::Serving};

/// A timer of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The election timer, which starts a pre-vote. A leader does not have one.
    Election,
    /// The heartbeat timer. Only a leader has one.
    Heartbeat,
}

impl Replica {
    /// Returns the output that an extra pass would produce without new input. This must be `None` once
    /// [`Self::poll`] has returned `None`.
    pub fn left_undone(&self) -> Option<Output> {
        let mut replica = self.clone();
        replica.base.needs_flush = true;
        replica.poll()
    }

    /// Expires a timer, which takes effect at the next poll. Does nothing if the current role has no such
    /// timer.
    pub fn expire(&mut self, timer: Timer) {
        let now = self.base.now;
        match (timer, &mut self.role) {
            (Timer::Heartbeat, Role::Leader(leader)) => leader.expire(now),
            (Timer::Election, Role::Leader(_)) | (Timer::Heartbeat, _) => {}
            (Timer::Election, _) => self.base.following.expire(now),
        }
    }

    /// Resets state that does not affect safety: the PRNG, randomized timeouts, the evidence of disk
    /// rollbacks, flow control and the write counter. The driver must then renumber its writes so that the oldest one not
    /// yet reported durable has id 1.
    ///
    /// Call this only after [`Self::poll`] has returned `None`, from a driver that keeps the time constant.
    pub fn normalize(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.forget_times(&self.base);
        }
        self.base
            .following
            .forget_times(self.base.now, self.base.now.plus(self.base.config.election_timeout));
        self.base.log.renumber_writes();
        self.base.introductions.forget_times();
        self.base.addresses.forget_times(self.base.now.plus(self.base.config.election_timeout));
        self.base.serving = Serving::default();
        self.base.observer = Observer::new(self.base.log.members());
    }
}

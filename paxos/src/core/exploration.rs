//! What simulators and model checkers need beside [`Replica::step`]: whether a replica has done all that it can, timers
//! that expire when a checker chooses, and one form for all replicas that differ in nothing that matters.
//!
//! A model checker keeps the time it steps with constant. No timer expires by itself then, and every point in time that a
//! replica remembers is the same, whatever way led there.

use super::{Output, Replica, role::Role};

/// A timer of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// Nothing was heard of a leader for long enough: the replica asks for votes. A leader has no such timer.
    Election,
    /// A leader's next heartbeat. Others have no such timer.
    Heartbeat,
}

impl Replica {
    /// What would come out if the replica looked at everything again, though nothing has happened: nothing, once
    /// [`Self::poll`] has returned `None`.
    pub fn left_undone(&self) -> Option<Output> {
        let mut replica = self.clone();
        replica.base.unsettled = true;
        replica.poll()
    }

    /// Lets a timer expire: it is acted on in the next round of polling. Does nothing if the replica has no such timer
    /// now.
    pub fn expire(&mut self, timer: Timer) {
        let now = self.base.now;
        match (timer, &mut self.role) {
            (Timer::Heartbeat, Role::Leader(leader)) => leader.expire(now),
            (Timer::Election, Role::Leader(_)) | (Timer::Heartbeat, _) => {}
            (Timer::Election, _) => self.base.following.expire(now),
        }
    }

    /// Forgets what makes no difference: the state of the randomness, timeouts drawn at random, and how many writes
    /// were made. Afterwards the driver counts its writes anew: the oldest one that is not reported durable is number 1.
    ///
    /// To be called when [`Self::poll`] has returned `None`, by a driver that keeps the time constant.
    pub fn normalize(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.forget_times();
        }
        self.base
            .following
            .forget_times(self.base.now, self.base.now.plus(self.base.config.election_timeout));
        self.base.log.count_writes_anew();
    }
}

//! Leader leases, which let a leader serve reads locally for a limited time (Chandra, Griesemer and Redstone,
//! *Paxos Made Live*, section 5.2).
//!
//! Every heartbeat requests a lease. For [`Lease::duration`] on its own clock, a follower that grants it sends no
//! `Promise` for another ballot, grants no pre-vote and starts no election. The leader measures that duration *from
//! when the heartbeat was sent*, however long the replies took, and relies on a shorter period to allow for clock
//! drift ([`Lease::usable`]). For the argument, see `paxos/book/internals/protocol.md#why-leases-are-safe`.
//!
//! Safety rests on these rules:
//!
//! - Only intervals on a single node's monotonic clock are used. Bounded drift is the only assumption.
//! - Grants are not persisted. A previous incarnation may have granted a lease, so a node makes no promises
//!   for one lease duration after it starts.
//! - A grant binds even after the node has begun to follow a higher ballot, whose leader may have been elected by
//!   former voters that granted nothing.
//! - A leader gives up its lease *before* it sends `TakeOver`, and that ballot never holds a lease again.
//!   During a grant, an acceptor promises another ballot only if the `Prepare` names the lease holder as
//!   `released`.
//! - A reader checks the clock after running its query: see [`Replica::lease`](super::Replica::lease).

use core::time::Duration;

use super::Base;
use crate::planted::{self, Bug};
use crate::types::{Ballot, Time};

/// Lease settings, which must be the same on all nodes of a group. To shorten or disable leases that have
/// been in use, keep each node down for the old duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// How long a grant binds a follower, on its own clock. Must be at most the election timeout, so that
    /// leases do not delay a timeout-triggered failover, and at least two heartbeat intervals, so that the
    /// lease is renewed in time.
    pub duration: Duration,
    /// The maximum rate error of any node's monotonic clock, in parts per thousand. **Lease reads are
    /// linearizable only while this bound holds.** A quartz oscillator stays within 1, but a clock that is
    /// being slewed can exceed that. No bound covers a clock that stops while a virtual machine is paused or
    /// migrated.
    pub max_drift_permille: u32,
}

impl Lease {
    /// How long a leader may rely on a grant, on its own clock. Assumes the worst case: the leader's clock
    /// runs slow and the follower's runs fast.
    pub fn usable(&self) -> Duration {
        let drift = self.max_drift_permille.min(1_000);
        self.duration * (1_000 - drift) / (1_000 + drift)
    }
}

/// The latest lease that this node has granted.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Granted {
    to: Ballot,
    until: Time,
    /// A grant to an earlier ballot, or by a previous incarnation, may last until this time.
    inherited_until: Time,
}

impl Granted {
    pub(super) fn new(lease: Option<Lease>, now: Time) -> Self {
        let inherited_until = lease.map_or(now, |lease| now.plus(lease.duration));
        Self { to: Ballot::ZERO, until: now, inherited_until }
    }
}

impl Base {
    /// Grants a lease to `ballot` and returns true, unless `duration` is zero or exceeds the configured one.
    /// After a restart this node waits only for its configured duration, so it could not honor a longer
    /// grant.
    pub(super) fn grant(&mut self, ballot: Ballot, duration: Duration) -> bool {
        let able = !duration.is_zero() && self.config.lease.is_some_and(|lease| duration <= lease.duration);
        if able {
            let granted = &mut self.following.granted;
            let until = self.now.plus(duration);
            if granted.to != ballot && !planted::is(Bug::RivalEndsGrant) {
                granted.inherited_until = granted.inherited_until.max(granted.until);
            }
            granted.until = if granted.to == ballot { granted.until.max(until) } else { until };
            granted.to = ballot;
        }
        able
    }

    /// Ends the grant to a leader that has given up its lease.
    pub(super) fn release_grant(&mut self, released: Option<Ballot>) {
        let granted = &mut self.following.granted;
        if released == Some(granted.to) {
            granted.until = granted.until.min(self.now);
        }
    }

    /// The time until which a grant forbids this node to support another leader, or `None` if it is free. A
    /// grant does not bind against its own holder, so one to `supported` is ignored.
    pub(super) fn bound_until(&self, supported: Option<Ballot>) -> Option<Time> {
        let Granted { to, until, inherited_until } = self.following.granted;
        let bound = if supported == Some(to) { inherited_until } else { inherited_until.max(until) };
        (self.now < bound).then_some(bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_usable_for_less_than_it_is_granted_for() {
        let lease = |max_drift_permille| Lease { duration: Duration::from_millis(420), max_drift_permille };
        assert_eq!(lease(0).usable(), Duration::from_millis(420));
        assert_eq!(lease(50).usable(), Duration::from_millis(380));
        assert_eq!(lease(1_000).usable(), Duration::ZERO);
    }
}

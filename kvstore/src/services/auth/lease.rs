//! The lease under which a node trusts its copy of the users.
//!
//! A node renews it by verifying that its copy is current, and the lease runs from the start of that verification. A
//! change of the users is reported as done once every node has loaded it, or else once the leases that predate it have
//! ended. So a node that holds the lease at some instant knows every change that was reported before that instant.

use std::{
    sync::atomic::{
        AtomicBool, AtomicU64,
        Ordering::{Acquire, Relaxed, Release},
    },
    time::Duration,
};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use crate::planted::{self, Bug};

/// All nodes must agree on it, so no release may lengthen it.
const DURATION: Duration = Duration::from_secs(1);
/// [`DURATION`] as measured by another node, whose clock may run faster.
pub(super) const MAX_DURATION: Duration = Duration::from_millis(1100);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);
/// A lease that is not used for this long is no longer renewed, so that the first group can quiesce.
const MAX_IDLE: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(crate) struct Lease {
    epoch: Instant,
    /// In nanoseconds since `epoch`.
    end: AtomicU64,
    is_used: AtomicBool,
    is_awaited: Notify,
    renewed: watch::Sender<()>,
}

impl Lease {
    pub(super) fn new() -> Self {
        Self {
            epoch: Instant::now(),
            end: AtomicU64::default(),
            is_used: AtomicBool::default(),
            is_awaited: Notify::new(),
            renewed: watch::Sender::default(),
        }
    }

    /// How long the lease lasts after `at`. Read the users afterwards, not before.
    #[inline]
    pub(crate) fn left(&self, at: Instant) -> Duration {
        if !self.is_used.load(Relaxed) {
            self.is_used.store(true, Relaxed);
        }
        self.peek(at)
    }

    /// Like [`left`](Self::left), but does not count as a use.
    #[inline]
    pub(super) fn peek(&self, at: Instant) -> Duration {
        if planted::is(Bug::UsersLeaseNeverEnds) {
            return Duration::MAX;
        }
        Duration::from_nanos(self.end.load(Acquire)).saturating_sub(at - self.epoch)
    }

    pub(crate) fn covers(&self, at: Instant) -> bool {
        !self.left(at).is_zero()
    }

    /// Waits until the lease covers `at`. Any renewal that starts later does, however long it takes.
    pub(crate) async fn wait(&self, at: Instant, limit: Duration) -> bool {
        if self.covers(at) {
            return true;
        }
        self.is_awaited.notify_one();
        let mut renewed = self.renewed.subscribe();
        timeout(limit, renewed.wait_for(|()| self.covers(at))).await.is_ok()
    }

    /// Records that the node knows every change that was reported before `started`.
    pub(super) fn extend(&self, started: Instant) {
        self.end.fetch_max((started + DURATION - self.epoch).as_nanos() as u64, Release);
        self.renewed.send_replace(());
    }

    /// Renews the lease while it is in use. `verify` returns the start of its successful attempt. Never returns.
    pub(super) async fn maintain<F: Future<Output = Instant>>(&self, verify: impl Fn() -> F) {
        let mut used_at = None;
        loop {
            tokio::select! {
                biased;
                () = self.is_awaited.notified() => self.is_used.store(true, Relaxed),
                () = sleep(RENEWAL_INTERVAL) => {}
            }
            if self.is_used.swap(false, Relaxed) {
                used_at = Some(Instant::now());
            }
            if used_at.is_some_and(|at| at.elapsed() < MAX_IDLE) {
                self.extend(verify().await);
            }
        }
    }
}

/// How many nodes with data take part in a change of the users, and in a renewal without the first group's leader. The
/// two sets always overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quorums {
    /// These have loaded a change before it is reported as done. Any majority includes that many.
    pub(super) change: usize,
    /// These are asked for their users. They are a majority, because the node's view of the membership may be outdated.
    pub(super) renewal: usize,
}

impl Quorums {
    pub(super) fn of(with_data: usize, witnesses: usize) -> Self {
        let majority = |count: usize| count / 2 + 1;
        let change = majority(with_data + witnesses).saturating_sub(witnesses).max(1);
        Self { change, renewal: (with_data + 1).saturating_sub(change).max(majority(with_data)) }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_change_tolerates_a_minority_and_overlaps_every_renewal() {
        for (with_data, witnesses, change, renewal) in
            [(1, 0, 1, 1), (2, 0, 2, 2), (3, 0, 2, 2), (4, 0, 3, 3), (2, 1, 1, 2), (3, 2, 1, 3), (4, 1, 2, 3)]
        {
            assert_eq!(Quorums::of(with_data, witnesses), Quorums { change, renewal });
            assert!(change + renewal > with_data);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_renewal_covers_its_waiters_but_not_the_present() {
        let lease = Lease::new();
        let verify = || async {
            let started = Instant::now();
            sleep(2 * DURATION).await;
            started
        };
        let asked = Instant::now();
        tokio::select! {
            () = lease.maintain(verify) => {}
            is_covered = lease.wait(asked, 3 * DURATION) => assert!(is_covered),
        }
        assert!(!lease.covers(Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_renewed_only_while_it_is_used() {
        let lease = Lease::new();
        let renewals = Cell::new(0);
        let verify = || async {
            renewals.set(renewals.get() + 1);
            Instant::now()
        };
        let observe = async {
            sleep(MAX_IDLE).await;
            assert_eq!(renewals.get(), 0);
            assert!(lease.wait(Instant::now(), DURATION).await);
            sleep(MAX_IDLE / 2).await;
            assert!(!lease.peek(Instant::now()).is_zero());
            sleep(MAX_IDLE).await;
            assert!(lease.peek(Instant::now()).is_zero());
        };
        tokio::select! {
            () = lease.maintain(verify) => {}
            () = observe => {}
        }
    }
}

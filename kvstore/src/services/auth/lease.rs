//! The lease under which a node trusts its copy of the users.
//!
//! A node renews it by verifying that its copy is current, and the lease runs from the start of that verification. A
//! change of the users is reported as done once every node has loaded it, or else once the leases that predate it have
//! ended. So a node that holds the lease at some instant knows every change that was reported before that instant.
//!
//! The monotonic clock stands still while a machine is suspended, so the lease also ends by the wall clock. A step of
//! that clock can only shorten it.

use std::{
    fmt,
    sync::{
        OnceLock,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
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
/// [`DURATION`] as measured by another node, whose clock may run faster. NTP can slew either clock by 8.3%.
pub(super) const MAX_DURATION: Duration = Duration::from_millis(1200);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);
/// A lease that is not used for this long is no longer renewed, so that the first group can quiesce.
const MAX_IDLE: Duration = Duration::from_mins(1);

/// Returns the time since 1970.
type WallClock = Box<dyn Fn() -> Duration + Send + Sync>;

pub(crate) struct Lease {
    epoch: Instant,
    /// In nanoseconds since `epoch`.
    end: AtomicU64,
    wall_clock: OnceLock<WallClock>,
    /// `epoch` on the wall clock, in nanoseconds, as measured before the last renewal.
    wall_epoch: AtomicU64,
    is_used: AtomicBool,
    is_awaited: Notify,
    renewed: watch::Sender<()>,
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease").field("end", &self.end).finish_non_exhaustive()
    }
}

fn nanos(time: Duration) -> u64 {
    time.as_secs().wrapping_mul(1_000_000_000).wrapping_add(time.subsec_nanos().into())
}

impl Lease {
    pub(super) fn new() -> Self {
        Self {
            epoch: Instant::now(),
            end: AtomicU64::default(),
            wall_clock: OnceLock::new(),
            wall_epoch: AtomicU64::default(),
            is_used: AtomicBool::default(),
            is_awaited: Notify::new(),
            renewed: watch::Sender::default(),
        }
    }

    pub(super) fn set_wall_clock(&self, clock: impl Fn() -> Duration + Send + Sync + 'static) {
        let _ = self.wall_clock.set(Box::new(clock));
    }

    fn wall_time(&self) -> u64 {
        self.wall_clock.get().map_or(0, |clock| nanos(clock()))
    }

    /// The wall clock's time at `epoch`, had the machine never been suspended. Errs toward an earlier time.
    fn measure_wall_epoch(&self) -> u64 {
        self.wall_time().saturating_sub(nanos(self.epoch.elapsed()))
    }

    #[inline]
    fn mark_used(&self) {
        if !self.is_used.load(Relaxed) {
            self.is_used.store(true, Relaxed);
        }
    }

    /// At least how long the lease lasts after `at`, which must not be in the future. It reads only one clock, so it
    /// underestimates by the time since `at`. Read the users afterwards, not before.
    #[inline]
    pub(crate) fn left(&self, at: Instant) -> Duration {
        self.mark_used();
        let by_wall_clock = self.wall_time().saturating_sub(self.wall_epoch.load(Acquire));
        Duration::from_nanos(self.end().saturating_sub(nanos(at - self.epoch).max(by_wall_clock)))
    }

    /// Whether the lease lasts beyond `at`. Read the users afterwards, not before.
    pub(crate) fn covers(&self, at: Instant) -> bool {
        self.mark_used();
        self.peek(at)
    }

    /// Like [`covers`](Self::covers), but does not count as a use.
    pub(super) fn peek(&self, at: Instant) -> bool {
        let slept = self.measure_wall_epoch().saturating_sub(self.wall_epoch.load(Acquire));
        nanos(at - self.epoch).saturating_add(slept) < self.end()
    }

    #[inline]
    fn end(&self) -> u64 {
        if planted::is(Bug::UsersLeaseNeverEnds) { u64::MAX } else { self.end.load(Acquire) }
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
        self.end.fetch_max(nanos(started + DURATION - self.epoch), Release);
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
                // Measured first, because the machine may be suspended just after the verification.
                let wall_epoch = self.measure_wall_epoch();
                self.extend(verify().await);
                self.wall_epoch.store(wall_epoch, Release);
                self.renewed.send_replace(());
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
    use std::{cell::Cell, sync::Arc};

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
    async fn a_lease_ends_while_the_machine_is_suspended() {
        let lease = Lease::new();
        let started = Instant::now();
        let offset = Arc::new(AtomicU64::new(1_000));
        let seconds = Arc::clone(&offset);
        lease.set_wall_clock(move || started.elapsed() + Duration::from_secs(seconds.load(Relaxed)));
        let is_held = || [lease.covers(Instant::now()), !lease.left(Instant::now()).is_zero()];
        let observe = async {
            for (seconds, remains) in [(1_001, false), (5, true), (6, false)] {
                assert!(lease.wait(Instant::now(), DURATION).await);
                sleep(DURATION).await;
                assert_eq!(is_held(), [true; 2]);
                offset.store(seconds, Relaxed);
                assert_eq!(is_held(), [remains; 2], "{seconds}");
            }
        };
        tokio::select! {
            () = lease.maintain(|| async { Instant::now() }) => {}
            () = observe => {}
        }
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
            assert!(lease.peek(Instant::now()));
            sleep(MAX_IDLE).await;
            assert!(!lease.peek(Instant::now()));
        };
        tokio::select! {
            () = lease.maintain(verify) => {}
            () = observe => {}
        }
    }
}

//! What all clients of a port hold, and whether one may have more.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use tokio::{
    runtime::Handle,
    sync::{Notify, Semaphore},
};

use crate::net::incidents::Incidents;

/// The budget allows one call for this many bytes. Calls are counted apart from their bytes, so that quiet
/// watches, which never end, leave all bytes to the others.
const BYTES_PER_CALL: usize = 16 << 10;

pub(crate) struct Budget {
    pub(super) limit: usize,
    pub(super) bytes: Usage,
    pub(super) calls: Usage,
    /// An estimate of what the streams that wait for their turn have ready.
    pub(super) deferred: AtomicUsize,
    /// One call at a time may be larger than the budget, so that only the service limits a message's size.
    pub(super) has_oversize_call: AtomicBool,
    /// Notified while the port [is tight](Self::is_tight).
    pub(super) tightened: Notify,
    /// One per thread of the runtime; see [`in_turns`](super::in_turns).
    pub(super) turns: Semaphore,
    incidents: Arc<Incidents>,
    /// The end of an alarm's text.
    advice: &'static str,
}

/// The use of one resource.
#[derive(Default)]
pub(super) struct Usage {
    pub(super) total: AtomicUsize,
    /// The clients that have any of it.
    pub(super) holders: AtomicUsize,
}

impl Usage {
    /// Whether a client that has `own` may have `more`.
    pub(super) fn allows(&self, limit: usize, own: usize, more: usize) -> bool {
        let holders = self.holders.load(Relaxed) + usize::from(own == 0);
        allows(limit, self.total.load(Relaxed).saturating_add(more), own.saturating_add(more), holders)
    }

    pub(super) fn add(&self, own: &AtomicUsize, amount: usize) {
        self.total.fetch_add(amount, Relaxed);
        if own.fetch_add(amount, Relaxed) == 0 {
            self.holders.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn remove(&self, own: &AtomicUsize, amount: usize) {
        self.total.fetch_sub(amount, Relaxed);
        if own.fetch_sub(amount, Relaxed) == amount {
            self.holders.fetch_sub(1, Relaxed);
        }
    }
}

/// A client within its share may overdraw by a quarter, because it takes time to make others pay.
fn allows(limit: usize, total: usize, own: usize, holders: usize) -> bool {
    total <= limit || own <= limit / holders.max(1) && total - limit <= limit / 4
}

impl Budget {
    pub(crate) fn new(limit: usize, incidents: Arc<Incidents>, advice: &'static str) -> Arc<Self> {
        Arc::new(Self {
            limit,
            bytes: Usage::default(),
            calls: Usage::default(),
            deferred: 0.into(),
            has_oversize_call: false.into(),
            tightened: Notify::new(),
            turns: Semaphore::new(Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers())),
            incidents,
            advice,
        })
    }

    pub(crate) const fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn held(&self) -> usize {
        self.bytes.total.load(Relaxed)
    }

    pub(super) const fn max_calls(&self) -> usize {
        self.limit / BYTES_PER_CALL
    }

    pub(super) fn is_busy(&self) -> bool {
        self.held() > self.limit / 4
    }

    pub(super) fn is_tight(&self) -> bool {
        self.held() > self.limit / 2
    }

    pub(super) fn record_ended_call(&self, peer: SocketAddr) {
        self.incidents.record(|| {
            format!(
                "calls are being refused or ended, such as one from {peer}, because a port's clients may hold \
                 only {} MiB in {} calls; {}",
                self.limit >> 20,
                self.max_calls(),
                self.advice
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use super::allows;

    #[test]
    fn only_a_client_within_its_share_may_overdraw() {
        for (total, own, holders, expected) in [
            (100, 100, 1, true),
            (100, 99, 2, true),
            (101, 101, 1, false),
            (101, 51, 2, false),
            (125, 25, 2, true),
            (126, 1, 2, false),
            (101, 2, 100, false),
        ] {
            assert_eq!(allows(100, total, own, holders), expected, "{own} of {total}, among {holders}");
        }
    }
}

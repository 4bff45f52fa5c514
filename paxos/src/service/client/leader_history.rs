//! Distinguishes a lost majority from overload.
//!
//! Without a leader nothing completes, so queues fill and calls grow old. The limits that then refuse a request cannot tell
//! that from overload, even just after the leader is back. Only the history of the request's whole lifetime can.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::{cause::UnavailableCause, service::error::Error};

/// Counts how often a group has lost or gained its leader. The count is odd while it has none.
#[derive(Debug, Default)]
pub struct LeaderHistory(AtomicU64);

impl LeaderHistory {
    /// Only one task may call this.
    pub fn note(&self, has_leader: bool) {
        if self.now().is_multiple_of(2) != has_leader {
            self.0.fetch_add(1, Relaxed);
        }
    }

    /// The point in the history at which a request begins.
    #[inline]
    pub fn now(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Whether the group has lacked a leader at `began`, or at any time since.
    pub fn has_gap_since(&self, began: u64) -> bool {
        !began.is_multiple_of(2) || self.now() != began
    }

    /// Corrects the cause of the error of a request that has run since `began`.
    #[cold]
    pub fn explain(&self, began: u64, error: Error) -> Error {
        let Error::Unavailable(why) = &error else { return error };
        match (error.unavailable_cause(), self.has_gap_since(began)) {
            (Some(UnavailableCause::Overloaded), true) => Error::unavailable(
                UnavailableCause::NoLeader,
                "the group had no leader, so the request was not executed",
            ),
            (Some(UnavailableCause::NoLeader), false) => {
                Error::unavailable(UnavailableCause::TimedOut, why.clone())
            }
            _ => error,
        }
    }
}

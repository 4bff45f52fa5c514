//! Bounds the memory of results that have been computed, and that their callers have not taken yet.
//!
//! A request does not show how large its result will be, so this cannot be decided when it is admitted.

use core::cell::RefCell;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    vec::Vec,
};

/// A result of this size needs no claim.
pub(crate) const FREE_BYTES: usize = 4 << 10;

#[derive(Debug)]
pub(crate) struct Quota {
    limit: usize,
    held: AtomicUsize,
    /// One result at a time may have any size, so that the quota never limits a request that is alone.
    has_oversize: AtomicBool,
    losses: AtomicUsize,
}

/// The part of a quota that one result holds, until this is dropped.
#[derive(Debug)]
pub(crate) struct Claim(Option<Share>);

#[derive(Debug)]
enum Share {
    Bytes(Arc<Quota>, usize),
    Oversize(Arc<Quota>),
}

std::thread_local! {
    /// The claims that were dropped within [`holding_results`].
    static EXTENDED: RefCell<Option<Vec<Share>>> = const { RefCell::new(None) };
}

impl Quota {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, held: 0.into(), has_oversize: false.into(), losses: 0.into() })
    }

    /// An empty quota with the same limit, which continues the count of lost replies.
    pub(crate) fn renewed(&self) -> Arc<Self> {
        let renewed = Self::new(self.limit);
        renewed.losses.store(self.losses.load(Relaxed), Relaxed);
        renewed
    }

    /// A result may take half of what is free. Large ones thus always leave space for smaller ones.
    pub(crate) fn claim(self: &Arc<Self>, bytes: usize) -> Option<Claim> {
        let add = |held| (bytes <= (self.limit - held) / 2).then(|| held + bytes);
        let share = if self.held.try_update(Relaxed, Relaxed, add).is_ok() {
            Share::Bytes(self.clone(), bytes)
        } else if self.has_oversize.swap(true, Relaxed) {
            return None;
        } else {
            Share::Oversize(self.clone())
        };
        Some(Claim(Some(share)))
    }

    /// Reports a reply that had no claim, ever more rarely.
    #[cold]
    pub(crate) fn report_lost_reply(&self) {
        let count = self.losses.fetch_add(1, Relaxed) + 1;
        if count.is_power_of_two() {
            #[cfg(feature = "runtime")]
            tracing::warn!(
                count,
                "this node has discarded a reply, because a burst of them may take only {} MiB. The command was \
                 executed, but a call or a retry through this node fails; return large results from queries",
                self.limit >> 20
            );
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        match self {
            Self::Bytes(quota, bytes) => _ = quota.held.fetch_sub(*bytes, Relaxed),
            Self::Oversize(quota) => quota.has_oversize.store(false, Relaxed),
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // It fails only while the thread ends.
        let _ = EXTENDED.try_with(|extended| {
            if let Some(extended) = &mut *extended.borrow_mut() {
                extended.extend(self.0.take());
            }
        });
    }
}

/// The results that `poll` takes count until it returns. For a server that turns them into responses, which it counts itself.
#[cfg(feature = "runtime")]
#[inline]
pub fn holding_results<T>(poll: impl FnOnce() -> T) -> T {
    struct Restore(Option<Vec<Share>>);

    impl Drop for Restore {
        #[inline]
        fn drop(&mut self) {
            EXTENDED.set(self.0.take());
        }
    }

    let _restore = Restore(EXTENDED.replace(Some(Vec::new())));
    poll()
}

#[cfg(all(test, feature = "runtime"))]
mod tests {
    use core::iter;

    use super::*;

    #[test]
    fn large_results_leave_space_for_smaller_ones() {
        let quota = Quota::new(100);
        let large: Vec<_> = iter::from_fn(|| quota.claim(20)).collect();
        assert_eq!(large.len(), 5);
        assert!(quota.claim(10).is_some() && quota.claim(11).is_none());
        drop(large);
        assert!(quota.claim(50).zip(quota.claim(usize::MAX)).is_some());
    }

    #[test]
    fn a_renewed_quota_forgets_its_claims_but_not_its_losses() {
        let quota = Quota::new(100);
        let _held = quota.claim(1_000);
        quota.report_lost_reply();
        let renewed = quota.renewed();
        assert!(renewed.claim(1_000).is_some());
        assert_eq!(renewed.losses.load(Relaxed), 1);
    }

    #[test]
    fn a_server_holds_a_result_until_its_poll_ends() {
        let quota = Quota::new(100);
        holding_results(|| {
            assert!(quota.claim(1_000).is_some());
            assert!(quota.claim(1_000).is_none());
        });
        assert!(quota.claim(1_000).is_some() && quota.claim(1_000).is_some());
    }
}

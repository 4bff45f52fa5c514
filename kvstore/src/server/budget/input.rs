//! Bounds the memory of large commands that are being received or executed.
//!
//! A connection reserves its input before it reads it. While it waits, the data stays in the kernel's
//! buffers, and TCP flow control slows the client down.
//!
//! A node receives at most 8 MiB of commands that are larger than 64 KiB at a time, plus one command of any size,
//! and has at most 8 MiB of writes waiting to be committed. It does not read from the other clients that send large
//! commands until there is capacity, so they wait instead of failing. A client that needs more than half a second
//! to send an argument continues outside this budget.

use std::{pin::Pin, time::Duration};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout_at},
};

/// The input of all connections together. Replicating a write takes several times its size.
const BUDGET_BYTES: usize = 8 << 20;

/// A connection may buffer this much more than it has reserved.
pub(in crate::server) const UNRESERVED_BYTES: usize = 64 << 10;

/// A client that takes longer to send what it has reserved continues without a reservation, so that it does
/// not delay the others.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(in crate::server) struct InputBudget {
    bytes: Semaphore,
    /// Lets one connection at a time exceed the budget. The size of a command is known only argument by
    /// argument, so connections that each hold a part of the budget could otherwise deadlock.
    overdraft: Semaphore,
}

impl InputBudget {
    pub(in crate::server) fn new() -> Self {
        Self { bytes: Semaphore::new(BUDGET_BYTES), overdraft: Semaphore::new(1) }
    }
}

/// One connection's part of the budget, from the first bytes of a command until it is answered.
#[derive(Debug, Default)]
pub(in crate::server) enum Reservation<'a> {
    #[default]
    None,
    Held {
        bytes: SemaphorePermit<'a>,
        overdraft: Option<SemaphorePermit<'a>>,
        granted: Instant,
    },
    /// The connection held its part for too long.
    Lapsed,
}

impl<'a> Reservation<'a> {
    /// Whether the connection may buffer this many bytes.
    pub(in crate::server) fn covers(&self, needed: usize) -> bool {
        match self {
            Self::None => needed <= UNRESERVED_BYTES,
            Self::Held { bytes, overdraft: None, .. } => needed <= bytes.num_permits() + UNRESERVED_BYTES,
            Self::Held { .. } | Self::Lapsed => true,
        }
    }

    /// Waits until the reservation [covers](Self::covers) `needed` bytes. It is cancel safe.
    pub(in crate::server) async fn extend(&mut self, budget: &'a InputBudget, needed: usize) {
        let acquire = |bytes: usize| budget.bytes.acquire_many(bytes.min(BUDGET_BYTES) as u32);
        while !self.covers(needed) {
            // The semaphores are never closed.
            let Self::Held { bytes, overdraft, granted } = self else {
                let Ok(bytes) = acquire(needed).await else { return };
                *self = Self::Held { bytes, overdraft: None, granted: Instant::now() };
                continue;
            };
            tokio::select! {
                biased;
                Ok(more) = acquire(needed - bytes.num_permits()) => bytes.merge(more),
                Ok(permit) = budget.overdraft.acquire() => *overdraft = Some(permit),
            }
            *granted = Instant::now();
        }
    }

    /// Runs `read`, which waits for the client.
    pub(in crate::server) async fn while_receiving<F: Future>(&mut self, read: Pin<&mut F>) -> F::Output {
        self.hold(|granted| granted + RECEIVE_TIMEOUT, read).await
    }

    /// Runs `execute`, and ends the reservation. It ends after `limit` if a command blocks.
    pub(in crate::server) async fn while_executing<F: Future>(
        &mut self,
        limit: Duration,
        execute: Pin<&mut F>,
    ) -> F::Output {
        let output = self.hold(|_| Instant::now() + limit, execute).await;
        *self = Self::None;
        output
    }

    async fn hold<F: Future>(
        &mut self,
        deadline: impl FnOnce(Instant) -> Instant,
        mut work: Pin<&mut F>,
    ) -> F::Output {
        if let Self::Held { granted, .. } = self {
            match timeout_at(deadline(*granted), work.as_mut()).await {
                Ok(output) => return output,
                Err(_) => *self = Self::Lapsed,
            }
        }
        work.await
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, ready},
        pin::pin,
    };

    use futures_util::FutureExt;

    use super::*;

    const HALF: usize = BUDGET_BYTES / 2;

    fn extends<'a>(reservation: &mut Reservation<'a>, budget: &'a InputBudget, needed: usize) -> bool {
        reservation.extend(budget, needed).now_or_never().is_some()
    }

    #[tokio::test]
    async fn large_commands_wait_for_each_other_but_one_can_always_finish() {
        let budget = InputBudget::new();
        let [mut first, mut second, mut third] = <[Reservation<'_>; 3]>::default();
        assert!(extends(&mut first, &budget, HALF) && extends(&mut second, &budget, HALF));
        assert!(extends(&mut third, &budget, UNRESERVED_BYTES) && !extends(&mut third, &budget, HALF));
        assert!(extends(&mut first, &budget, 100 * HALF) && !extends(&mut second, &budget, 2 * HALF));
        first.while_executing(Duration::from_hours(1), pin!(ready(()))).await;
        assert!(extends(&mut second, &budget, 100 * HALF) && extends(&mut third, &budget, HALF));
    }

    #[tokio::test]
    async fn a_stalled_client_or_a_blocked_command_loses_its_reservation() {
        let budget = InputBudget::new();
        let [mut stalled, mut blocked, mut next] = <[Reservation<'_>; 3]>::default();
        assert!(extends(&mut stalled, &budget, HALF) && extends(&mut blocked, &budget, HALF));
        let read = pin!(pending::<()>());
        let execute = pin!(pending::<()>());
        tokio::select! {
            () = stalled.while_receiving(read) => unreachable!(),
            () = blocked.while_executing(Duration::ZERO, execute) => unreachable!(),
            () = next.extend(&budget, BUDGET_BYTES) => {}
        }
        assert!(stalled.covers(usize::MAX));
    }
}

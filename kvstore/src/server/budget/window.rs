//! Sizes the *window* of a connection: the commands that it takes from a pipeline before it waits for a group.
//!
//! A window costs a round trip, so a long round trip calls for a large one. But a large window also occupies the
//! group, and other clients wait behind it. The size therefore follows the latency, such that a window takes less
//! time to execute than to replicate. Windows above the base size share one budget. Nobody waits for it: a
//! connection that gets nothing continues with the base size.
//!
//! A node takes up to 1,024 commands of a pipeline per round trip, with up to 128 reads between the writes of one
//! commit. When a round trip takes more than 5 ms, it takes up to 200 commands per millisecond, and at most 12,288
//! commands or 1 MiB. Connections that send long pipelines at the same time share those commands equally.
//!
//! A commit exceeds the smaller limits only if its writes have short replies and change little: `SET` without
//! `GET`, `SETEX`, `PSETEX`, `SETNX`, `MSET`, `DEL`, `UNLINK`, `INCR`, `INCRBY`, `DECR`, `DECRBY`, the `EXPIRE`
//! family, `PERSIST`, `HSET`, `HMSET`, `HSETNX`, `HDEL`, `HINCRBY`, `LPUSH`, `RPUSH`, `SADD`, `SREM`, `ZADD`,
//! `ZREM`, `ZINCRBY`, `GEOADD`, `XADD`, and transactions of these. They must not need a value that is on disk.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tokio::sync::{Semaphore, SemaphorePermit};

/// The size of a window that needs no budget.
pub(in crate::server) const BASE_COMMANDS: usize = 1024;

/// Three quarters of a group's `max_pending_commands`, which leaves the rest to the other clients.
const BUDGET_COMMANDS: usize = 12 << 10;

/// A window gets one command for this much latency. It is a few times the cost of a `SET`.
const LATENCY_PER_COMMAND: Duration = Duration::from_micros(5);

/// The input that a window may hold for each command of its size.
const BYTES_PER_COMMAND: usize = 256;

/// Even a slow link between the nodes must carry a window well within the request timeout.
const MAX_BYTES: usize = 1 << 20;

/// A window waits for its commands for this fraction of the latency that justifies its size.
const LINGER_DIVISOR: u32 = 16;

#[derive(Debug)]
pub(in crate::server) struct WindowBudget {
    commands: Semaphore,
    /// The connections that are filling a window, or have more commands than theirs holds.
    contenders: AtomicUsize,
}

impl WindowBudget {
    pub(in crate::server) fn new() -> Self {
        Self { commands: Semaphore::new(BUDGET_COMMANDS), contenders: AtomicUsize::new(0) }
    }

    /// The window for a long pipeline at this latency, within an equal share of the budget.
    pub(in crate::server) fn claim(&self, latency: Duration) -> Window<'_> {
        let useful = usize::try_from(latency.as_micros() / LATENCY_PER_COMMAND.as_micros());
        let useful = useful.unwrap_or(usize::MAX);
        if useful <= BASE_COMMANDS {
            return Window::default();
        }
        let share = BUDGET_COMMANDS / (self.contenders.fetch_add(1, Relaxed) + 1);
        let commands = useful.min(share).min(self.commands.available_permits());
        let permit = (commands > BASE_COMMANDS).then(|| self.commands.try_acquire_many(commands as u32));
        Window { permit: permit.and_then(Result::ok), contender: Some(Contender(&self.contenders)) }
    }
}

/// One connection's part of the budget, until its commands are answered. The default has the base size.
#[derive(Debug, Default)]
pub(in crate::server) struct Window<'a> {
    permit: Option<SemaphorePermit<'a>>,
    contender: Option<Contender<'a>>,
}

#[derive(Debug)]
struct Contender<'a>(&'a AtomicUsize);

impl Drop for Contender<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Window<'_> {
    /// Whether the window is backed by the budget.
    pub(in crate::server) const fn is_extended(&self) -> bool {
        self.permit.is_some()
    }

    pub(in crate::server) fn commands(&self) -> usize {
        self.permit.as_ref().map_or(BASE_COMMANDS, SemaphorePermit::num_permits)
    }

    pub(in crate::server) fn bytes(&self) -> usize {
        MAX_BYTES.min(self.commands() * BYTES_PER_COMMAND)
    }

    /// How long to wait for the commands that are still on their way from the client.
    pub(in crate::server) fn linger(&self) -> Duration {
        LATENCY_PER_COMMAND * self.commands() as u32 / LINGER_DIVISOR
    }

    /// Returns to the budget what a window with these contents does not need.
    pub(in crate::server) fn shrink_to(&mut self, commands: usize, bytes: usize) {
        if commands < self.commands() && bytes < self.bytes() {
            self.contender = None;
        }
        let unused = self.commands().saturating_sub(commands.max(bytes.div_ceil(BYTES_PER_COMMAND)));
        drop(self.permit.as_mut().and_then(|permit| permit.split(unused)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAR: Duration = Duration::from_millis(70);

    #[test]
    fn a_window_grows_with_the_latency() {
        let budget = WindowBudget::new();
        let sizes =
            [0, 5, 20, 70, u64::MAX].map(|millis| budget.claim(Duration::from_millis(millis)).commands());
        assert_eq!(sizes, [BASE_COMMANDS, BASE_COMMANDS, 4_000, BUDGET_COMMANDS, BUDGET_COMMANDS]);
    }

    #[test]
    fn long_pipelines_get_equal_shares_from_their_next_window_on() {
        let budget = WindowBudget::new();
        let mut windows = [(); 3].map(|()| budget.claim(FAR));
        assert_eq!(windows.each_ref().map(Window::is_extended), [true, false, false]);
        for window in &mut windows {
            *window = Window::default();
            *window = budget.claim(FAR);
        }
        assert_eq!(windows.each_ref().map(Window::commands), [BUDGET_COMMANDS / 3; 3]);
    }

    #[test]
    fn a_short_pipeline_leaves_the_rest_of_the_budget_to_a_long_one() {
        let budget = WindowBudget::new();
        let mut short = budget.claim(FAR);
        short.shrink_to(10, 100 * BYTES_PER_COMMAND);
        assert_eq!(budget.claim(FAR).commands(), BUDGET_COMMANDS - 100);
    }
}

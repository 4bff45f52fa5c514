//! Keeps busy connections from starving the groups.
//!
//! Connections and groups share a thread. Hundreds of busy connections would delay heartbeats, and under the
//! heaviest load cause elections. So all connections share a budget of commands. When it is used up they
//! wait, in FIFO order, until the runtime has run every other ready task and polled the sockets.

use tokio::{
    sync::{Notify, Semaphore},
    task::yield_now,
};

/// A few milliseconds of work.
const BUDGET_COMMANDS: usize = 512;

#[derive(Debug)]
pub(in crate::server) struct CommandBudget {
    commands: Semaphore,
    exhausted: Notify,
}

impl CommandBudget {
    pub(in crate::server) fn new() -> Self {
        Self { commands: Semaphore::new(BUDGET_COMMANDS), exhausted: Notify::new() }
    }

    /// Returns when this many commands may be executed.
    pub(in crate::server) async fn spend(&self, commands: usize) {
        let wanted = commands.min(BUDGET_COMMANDS) as u32;
        if let Ok(permits) = self.commands.try_acquire_many(wanted) {
            return permits.forget();
        }
        self.exhausted.notify_one();
        // The semaphore is never closed.
        if let Ok(permits) = self.commands.acquire_many(wanted).await {
            permits.forget();
        }
    }

    /// Refills the budget whenever it is exhausted. Never returns.
    pub(in crate::server) async fn run(&self) {
        loop {
            // Waiters get permits first, so if any are left, nobody is waiting.
            if self.commands.available_permits() > 0 {
                self.exhausted.notified().await;
            }
            yield_now().await;
            self.commands.add_permits(BUDGET_COMMANDS.saturating_sub(self.commands.available_permits()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_between_the_commands_of_busy_connections() {
        let budget = Arc::new(CommandBudget::new());
        let done = Arc::new(AtomicUsize::new(0));
        for _ in 0..100 {
            let budget = budget.clone();
            let done = done.clone();
            tokio::spawn(async move {
                for _ in 0..10 {
                    budget.spend(64).await;
                    done.fetch_add(64, Relaxed);
                }
            });
        }
        tokio::spawn(async move { budget.run().await });
        let observer = tokio::spawn(async move {
            let mut seen = Vec::new();
            while done.load(Relaxed) < 100 * 10 * 64 {
                seen.push(done.load(Relaxed));
                yield_now().await;
            }
            seen
        });
        let seen = observer.await.unwrap();
        let longest_run = seen.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
        assert!(seen.len() > 100 && longest_run <= 2 * BUDGET_COMMANDS, "{longest_run}: {seen:?}");
    }
}

//! What a connection has been doing, for `CLIENT LIST` and the `timeout` setting.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use tokio::time::Instant;

/// Only the connection's own task writes to this.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    commands: AtomicU64,
    /// The last command's index in the catalog, and the position of its subcommand or `usize::MAX`.
    last_command: [AtomicUsize; 2],
    usage: Mutex<Usage>,
}

/// The state of a connection before or after a batch of commands. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// When bytes were last received or sent; `None` until the connection's first report.
    pub(crate) at: Option<Instant>,
    pub(crate) received: u64,
    pub(crate) sent: u64,
    pub(crate) input: usize,
    pub(crate) input_capacity: usize,
    pub(crate) output: usize,
    pub(crate) output_capacity: usize,
    /// `None` outside `MULTI`.
    pub(crate) queued_commands: Option<usize>,
    pub(crate) queued_bytes: usize,
    pub(crate) watched_keys: usize,
}

impl Usage {
    pub(super) const fn capacity(&self) -> usize {
        self.input_capacity + self.output_capacity
    }
}

impl Activity {
    pub(crate) fn record_command(&self, index: usize, subcommand: Option<usize>) {
        // There is one writer, so this needs no atomic read-modify-write.
        self.commands.store(self.commands() + 1, Relaxed);
        self.last_command[0].store(index, Relaxed);
        self.last_command[1].store(subcommand.unwrap_or(usize::MAX), Relaxed);
    }

    pub(super) fn commands(&self) -> u64 {
        self.commands.load(Relaxed)
    }

    pub(super) fn last_command(&self) -> Option<[usize; 2]> {
        (self.commands() > 0).then(|| self.last_command.each_ref().map(|index| index.load(Relaxed)))
    }

    pub(super) fn usage(&self) -> Usage {
        *self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the previous value.
    pub(super) fn replace_usage(&self, usage: Usage) -> Usage {
        let mut current = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        let at = current
            .at
            .filter(|_| (current.received, current.sent) == (usage.received, usage.sent))
            .or(usage.at);
        std::mem::replace(&mut current, Usage { at, ..usage })
    }
}

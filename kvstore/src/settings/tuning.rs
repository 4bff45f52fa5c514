//! The settings that `CONFIG SET` can change. A restart resets them.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{keyspace_events::KeyspaceEvents, options::Options, startup::Settings};

/// Replicating a command takes milliseconds, so Redis' default of 10 ms would log ordinary commands.
const SLOW_LOG_MICROS: u64 = 100_000;
const SLOW_LOG_ENTRIES: u64 = 128;

/// A setting that can change at any time.
#[derive(Debug)]
pub struct Tuned(AtomicU64);

impl Tuned {
    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Changes the value, with immediate effect.
    pub fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }
}

/// The settings that `CONFIG SET` can change.
#[derive(Debug)]
pub struct Tuning {
    /// `maxclients`.
    pub max_clients: Tuned,
    /// `maxmemory`, in bytes; 0 means no limit.
    pub max_memory: Tuned,
    /// The buffer limit of one client, in bytes.
    pub one_client: Tuned,
    /// The buffer limit of all clients together, in bytes.
    pub all_clients: Tuned,
    /// `slowlog-log-slower-than`.
    pub slow_micros: Tuned,
    /// `slowlog-max-len`.
    pub slow_entries: Tuned,
    /// `notify-keyspace-events`: the bits of a [`KeyspaceEvents`].
    pub events: Tuned,
}

impl Tuning {
    /// The values at startup.
    pub fn new(settings: &Settings, options: &Options) -> Self {
        let tuned = |value| Tuned(AtomicU64::new(value));
        Self {
            max_clients: tuned(settings.max_clients as u64),
            max_memory: tuned(options.room.max_memory),
            one_client: tuned(options.waiting.one_client),
            all_clients: tuned(options.waiting.all_clients),
            slow_micros: tuned(SLOW_LOG_MICROS),
            slow_entries: tuned(SLOW_LOG_ENTRIES),
            events: tuned(options.notify_keyspace_events.bits()),
        }
    }

    pub(crate) fn keyspace_events(&self) -> KeyspaceEvents {
        KeyspaceEvents::from_bits(self.events.get())
    }
}

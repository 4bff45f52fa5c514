//! The current values of the settings that can change while the node runs.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use kvstore_engine::eviction::{EvictionPolicy, EvictionSettings};

use super::{format::as_percentage, keyspace_events::KeyspaceEvents, push_limits::PushLimits, tuned::Tuned};

/// As in Redis, a lower `maxmemory-clients` is raised to this, so that a client can still change the setting.
const MIN_CLIENT_MEMORY: u64 = 128 << 10;

/// The values that the rest of the server reads. The table of `Setting`s maps Redis' names to these fields.
#[derive(Debug, Default)]
pub(crate) struct Tuning {
    pub(crate) max_clients: Tuned,
    /// In bytes; 0 means no limit.
    pub(crate) max_memory: Tuned,
    /// An index into [`EvictionPolicy::ALL`].
    pub(crate) eviction_policy: Tuned,
    pub(crate) eviction_samples: Tuned,
    pub(crate) lfu_log_factor: Tuned,
    pub(crate) lfu_decay_minutes: Tuned,
    /// The buffer limit of one client, in bytes.
    pub(crate) one_client: Tuned,
    /// See [`client_memory_limit`](Self::client_memory_limit).
    pub(crate) all_clients: Tuned,
    pub(crate) push_limits: PushLimits,
    /// 0 keeps idle clients connected.
    pub(crate) idle_seconds: Tuned,
    /// 0 disables TCP keepalive.
    pub(crate) keepalive_seconds: Tuned,
    /// `u64::MAX` disables the slow log.
    pub(crate) slow_micros: Tuned,
    pub(crate) slow_entries: Tuned,
    /// In milliseconds; 0 disables the latency monitor.
    pub(crate) latency_threshold: Tuned,
    pub(crate) acl_log_entries: Tuned,
    /// 0 means no limit.
    pub(crate) max_tracked_keys: Tuned,
    /// The bits of a [`KeyspaceEvents`].
    pub(crate) events: Tuned,
    /// How many clients fit the limit on open files, if that is known.
    pub(crate) client_capacity: Option<u64>,
    is_loaded: AtomicBool,
}

impl Tuning {
    /// Whether the cluster's stored settings have been applied. Until then, the values may be outdated.
    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded.load(Relaxed)
    }

    pub(crate) fn mark_loaded(&self) {
        self.is_loaded.store(true, Relaxed);
    }

    pub(crate) fn keyspace_events(&self) -> KeyspaceEvents {
        KeyspaceEvents::from_bits(self.events.get())
    }

    pub(crate) fn eviction(&self) -> EvictionSettings {
        EvictionSettings {
            policy: EvictionPolicy::ALL.get(self.eviction_policy.get() as usize).copied().unwrap_or_default(),
            lfu_log_factor: self.lfu_log_factor.get() as u32,
            lfu_decay_minutes: self.lfu_decay_minutes.get() as u32,
        }
    }

    /// The number of clients that this node accepts.
    pub(crate) fn client_limit(&self) -> u64 {
        self.max_clients.get().min(self.client_capacity.unwrap_or(u64::MAX))
    }

    /// The limit on the buffers of all clients together, in bytes.
    pub(crate) fn client_memory_limit(&self) -> u64 {
        let value = self.all_clients.get();
        match as_percentage(value).map_or(value, |percent| self.max_memory.get() / 100 * percent) {
            0 => u64::MAX,
            bytes => bytes.max(MIN_CLIENT_MEMORY),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Setting;

    #[test]
    fn the_client_memory_limit_is_a_size_a_share_of_maxmemory_or_absent() {
        let tuning = Tuning::default();
        let setting = Setting::find(b"maxmemory-clients").unwrap();
        for (max_memory, value, limit) in [
            (0, "0", u64::MAX),
            (0, "10%", u64::MAX),
            (1_000_000_000, "0%", u64::MAX),
            (1_000_000_000, "10%", 100_000_000),
            (0, "5mb", 5 << 20),
            (0, "1", 128 << 10),
        ] {
            tuning.max_memory.set(max_memory);
            setting.apply(&tuning, value);
            assert_eq!(tuning.client_memory_limit(), limit, "{value}");
        }
    }
}

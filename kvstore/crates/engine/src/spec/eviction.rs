//! Eviction policies and their settings.

use std::{fmt, str::FromStr};

/// Which keys are removed when memory is full: the values of Redis' `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// None. Commands that add data are rejected instead.
    #[default]
    NoEviction,
    /// The least recently used keys.
    AllKeysLru,
    /// The least frequently used keys.
    AllKeysLfu,
    /// Random keys.
    AllKeysRandom,
    /// The least recently used keys that have a TTL.
    VolatileLru,
    /// The least frequently used keys that have a TTL.
    VolatileLfu,
    /// Random keys that have a TTL.
    VolatileRandom,
    /// The keys that expire soonest.
    VolatileTtl,
}

impl EvictionPolicy {
    /// All policies, indexed by their discriminants.
    pub const ALL: [Self; 8] = [
        Self::NoEviction,
        Self::AllKeysLru,
        Self::AllKeysLfu,
        Self::AllKeysRandom,
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
    ];

    /// Redis' names, in the order of [`ALL`](Self::ALL).
    pub const NAMES: [&str; 8] = [
        "noeviction",
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
    ];

    /// Whether it removes any keys.
    pub const fn evicts(self) -> bool {
        !matches!(self, Self::NoEviction)
    }

    /// Whether it removes only keys that have a TTL.
    pub const fn is_volatile(self) -> bool {
        matches!(self, Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl)
    }

    /// Whether it chooses keys at random.
    pub const fn is_random(self) -> bool {
        matches!(self, Self::AllKeysRandom | Self::VolatileRandom)
    }

    pub(crate) const fn is_lfu(self) -> bool {
        matches!(self, Self::AllKeysLfu | Self::VolatileLfu)
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAMES[*self as usize])
    }
}

impl FromStr for EvictionPolicy {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let mut named = Self::ALL.into_iter().zip(Self::NAMES);
        let found = named.find(|(_, known)| known.eq_ignore_ascii_case(name));
        found.map(|(policy, _)| policy).ok_or_else(|| format!("expected one of {}", Self::NAMES.join(", ")))
    }
}

/// The settings that determine how accesses are recorded and how keys are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionSettings {
    /// `maxmemory-policy`.
    pub policy: EvictionPolicy,
    /// `lfu-log-factor`: the higher it is, the more accesses it takes to increment a key's counter.
    pub lfu_log_factor: u32,
    /// `lfu-decay-time`: the idle minutes after which a key's counter is decremented; 0 means never.
    pub lfu_decay_minutes: u32,
}

impl Default for EvictionSettings {
    fn default() -> Self {
        Self { policy: EvictionPolicy::default(), lfu_log_factor: 10, lfu_decay_minutes: 1 }
    }
}

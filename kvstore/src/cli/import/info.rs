//! The reply to `INFO`, from a source or from the target.

use kvstore_engine::eviction::EvictionPolicy;

const MAX_MARGIN_BYTES: u64 = 64 << 20;

#[derive(Clone, Debug, Default)]
pub(super) struct Info(Vec<(String, String)>);

impl Info {
    pub(super) fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    /// The number and value of each field such as `db3`, given the prefix `db`.
    pub(super) fn numbered(&self, prefix: &str) -> impl Iterator<Item = (u64, &str)> {
        self.0
            .iter()
            .filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?.parse().ok()?, &**value)))
    }

    /// `None` if the server has no memory limit.
    pub(super) fn memory(&self) -> Option<Memory> {
        // Another node may have a lower limit than the one that answers.
        let limit = self.number("kvstore_effective_maxmemory").or(self.number("maxmemory"));
        Some(Memory {
            used: self.number("used_memory")?,
            limit: limit.filter(|limit| *limit > 0)?,
            policy: self.get("maxmemory_policy")?.parse().ok()?,
        })
    }
}

/// The target's memory limit and usage, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Memory {
    pub(super) used: u64,
    pub(super) limit: u64,
    pub(super) policy: EvictionPolicy,
}

impl Memory {
    /// A cache this close to its limit counts as full. The cluster's own eviction starts closer to the limit.
    pub(super) fn margin(self) -> u64 {
        (self.limit / 16).min(MAX_MARGIN_BYTES)
    }

    /// The bytes to free so that `added` more leave the margin unused.
    pub(super) fn excess(self, added: u64) -> u64 {
        self.used.saturating_add(added + self.margin()).saturating_sub(self.limit)
    }
}

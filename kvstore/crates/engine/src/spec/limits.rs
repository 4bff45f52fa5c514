//! Limits that are replicated behavior.

use kvstore_lua::Dialect;

use super::version::ClusterVersion;

/// The number of databases. They are numbered from 0.
pub const DATABASES: u8 = 16;
/// The maximum size of an argument, and of a string before cluster version 4.
pub(crate) const MAX_VALUE_BYTES: usize = 16 << 20;
/// The size to which a string can grow from cluster version 4 on, as in Redis.
pub(crate) const MAX_STRING_BYTES: usize = 512 << 20;
/// The maximum size of the keys and values in one reply, at the newest cluster version.
pub const MAX_REPLY_BYTES: usize = 1 << 30;
/// The most keys and fields that one [`TICK`](crate::op::TICK) removes, which bounds its latency. This is
/// replicated behavior. If more are due, the leader proposes the next tick at once.
pub const MAX_EXPIRED_PER_TICK: usize = 1_000;

/// The limits of one command, transaction or script that depend on the cluster version.
#[derive(Debug)]
pub(crate) struct Limits {
    /// The budget of cost units.
    pub(crate) cost_units: u64,
    pub(crate) reply_bytes: usize,
    /// The steps of a script, and the bytes that it allocates in total. Steps also count against the budget.
    pub(crate) script: kvstore_lua::Limits,
    /// Whether the live memory of a script is limited: see [`script_memory`](Self::script_memory).
    pub(crate) has_live_script_limit: bool,
    pub(crate) script_dialect: Dialect,
    pub(crate) script_source_bytes: usize,
    /// The size of a transaction's operands, stored strings and replies.
    pub(crate) transaction_bytes: Option<usize>,
    /// The memory that decoding the payload of `RESTORE` may allocate.
    pub(crate) unpacked_bytes: usize,
    /// The product of the two lengths in `LCS`.
    pub(crate) lcs_comparisons: usize,
    /// The maximum number of keys that the database may hold when `KEYS` runs in a transaction or a script.
    pub(crate) keys_visited: u64,
    /// The maximum number of entries that `XREADGROUP` delivers, even with a higher `COUNT`, so that a large
    /// backlog does not exceed the budget.
    pub(crate) entries_delivered: usize,
}

impl Limits {
    /// These limits allow any command that Redis finishes within a second. Work that has no limit of its own
    /// is bounded by the budget.
    const CURRENT: Self = Self {
        cost_units: 256_000_000,
        reply_bytes: MAX_REPLY_BYTES,
        script: kvstore_lua::Limits { steps: u64::MAX, bytes: u64::MAX },
        has_live_script_limit: true,
        script_dialect: Dialect::Redis8,
        script_source_bytes: 16 << 20,
        transaction_bytes: None,
        unpacked_bytes: 1 << 30,
        // Redis rejects more, because its table would exceed 512 MiB.
        lcs_comparisons: 128 << 20,
        keys_visited: u64::MAX,
        entries_delivered: 2_000_000,
    };

    const V4: Self = Self {
        script: kvstore_lua::Limits { steps: u64::MAX, bytes: 2 << 30 },
        has_live_script_limit: false,
        script_dialect: Dialect::Redis74,
        ..Self::CURRENT
    };

    const BEFORE_V4: Self = Self {
        cost_units: 4_000_000,
        reply_bytes: 64 << 20,
        script: kvstore_lua::Limits { steps: 2_000_000, bytes: 64 << 20 },
        has_live_script_limit: false,
        script_dialect: Dialect::Legacy,
        script_source_bytes: 1 << 20,
        transaction_bytes: Some(256 << 20),
        unpacked_bytes: 128 << 20,
        lcs_comparisons: 16 << 20,
        keys_visited: 1 << 19,
        entries_delivered: 10_000,
    };

    pub(crate) fn at(version: ClusterVersion) -> &'static Self {
        if version >= ClusterVersion::V5 {
            &Self::CURRENT
        } else if version >= ClusterVersion::V4 {
            &Self::V4
        } else {
            &Self::BEFORE_V4
        }
    }

    /// The limit on a script's live memory, given the node's memory limit.
    ///
    /// A node runs at most two large scripts at a time, and garbage adds a quarter to each. Together they need
    /// `0.16 * memory_limit + 40 MiB`, which is about half of the headroom that the manual asks for.
    pub(crate) fn script_memory(&self, memory_limit: Option<u64>) -> Option<u64> {
        let bytes = memory_limit.map_or(1 << 30, |limit| (limit / 16 + (16 << 20)).min(2 << 30));
        self.has_live_script_limit.then_some(bytes)
    }
}

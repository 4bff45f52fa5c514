//! Limits that are replicated behavior.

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

/// The limits of one command, transaction or script that depend on the cluster version. Their values are
/// in [`Behavior`](super::Behavior).
#[derive(Debug)]
pub(crate) struct Limits {
    /// The budget of cost units.
    pub(crate) cost_units: u64,
    pub(crate) reply_bytes: usize,
    pub(crate) string_bytes: usize,
    /// The steps of a script, and the bytes that it allocates in total. Steps also count against the budget.
    pub(crate) script: kvstore_lua::Limits,
    /// Whether the live memory of a script is limited: see [`script_memory`](Self::script_memory).
    pub(crate) has_live_script_limit: bool,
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
    /// The limit on a script's live memory, given the node's memory limit.
    ///
    /// A node runs at most two large scripts at a time, and garbage adds a quarter to each. Together they need
    /// `0.16 * memory_limit + 40 MiB`, which is about half of the headroom that the manual asks for.
    pub(crate) fn script_memory(&self, memory_limit: Option<u64>) -> Option<u64> {
        let bytes = memory_limit.map_or(1 << 30, |limit| (limit / 16 + (16 << 20)).min(2 << 30));
        self.has_live_script_limit.then_some(bytes)
    }
}

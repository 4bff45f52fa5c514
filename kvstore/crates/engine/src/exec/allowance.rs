//! What the memory limit allows one log entry.

/// The default applies to queries, and to groups without a limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// Whether the group was full when the entry began. As in Redis, this decides for the whole of a script.
    pub(crate) was_full: bool,
    /// The memory that the group may use after each command of the entry.
    pub(crate) max_bytes: u64,
    /// The size of the messages that the entry has published. Every replica holds them until it ends.
    pub(crate) published_bytes: usize,
    /// Whether a command has exceeded `max_bytes`, or published more than a reply may hold.
    pub(crate) is_overdrawn: bool,
}

impl Default for Allowance {
    fn default() -> Self {
        Self { was_full: false, max_bytes: u64::MAX, published_bytes: 0, is_overdrawn: false }
    }
}

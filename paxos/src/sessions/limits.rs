//! The limits of the session table and the reply cache.

/// The limits of a [`Sessions`](super::Sessions) machine. They affect which commands are executed, so they must be the same on
/// all replicas and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Limits {
    /// The maximum number of open sessions; at least 1. Default 16,384.
    pub max_sessions: usize,
    /// The size of a session's window of sequence numbers, counted from the lowest unacknowledged one; at
    /// least 1. Default 16,384.
    pub max_window: u64,
    /// The longest TTL that a session can request, in milliseconds. Default one day.
    pub max_ttl_ms: u64,
    /// The maximum size of one session's cached replies. Each counts as its length plus 64 bytes. Default 4
    /// MiB.
    pub max_session_reply_bytes: usize,
    /// The maximum size of all cached replies. Default 64 MiB.
    pub max_reply_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_sessions: 16_384,
            max_window: 16_384,
            max_ttl_ms: 24 * 60 * 60 * 1_000,
            max_session_reply_bytes: 4 << 20,
            max_reply_bytes: 64 << 20,
        }
    }
}

impl Limits {
    pub(super) fn words(&self) -> [u64; 5] {
        [
            self.max_sessions as u64,
            self.max_window,
            self.max_ttl_ms,
            self.max_session_reply_bytes as u64,
            self.max_reply_bytes as u64,
        ]
    }

    pub(super) fn fingerprint(&self) -> u64 {
        self.words()
            .iter()
            .fold(0, |hash: u64, word| (hash.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }
}

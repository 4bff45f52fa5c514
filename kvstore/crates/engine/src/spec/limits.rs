//! Limits that are replicated behavior.

/// The number of databases. They are numbered from 0.
pub const DATABASES: u8 = 16;
/// The maximum size of an argument, and of a string before cluster version 4.
pub(crate) const MAX_VALUE_BYTES: usize = 16 << 20;
/// The size to which a string can grow from cluster version 4 on, as in Redis.
pub(crate) const MAX_STRING_BYTES: usize = 512 << 20;
/// The maximum size of the keys and values in one reply.
pub const MAX_REPLY_BYTES: usize = 64 << 20;
/// The most keys and fields that one [`TICK`](crate::op::TICK) removes, which bounds its latency. This is
/// replicated behavior. If more are due, the leader proposes the next tick at once.
pub const MAX_EXPIRED_PER_TICK: usize = 1_000;

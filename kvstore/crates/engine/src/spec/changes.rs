//! The names of the change streams.

use super::slots::Shards;

const NAME: &str = "__kvstore__:changes";

/// The key of a group's change stream. With several groups, it has a hash tag that routes it to that group.
/// `None` if there is no such group.
pub fn stream_name(shards: Shards, group: usize) -> Option<String> {
    match shards.groups() {
        groups if group >= groups => None,
        1 => Some(NAME.into()),
        _ => (0..u32::MAX)
            .map(|tag| format!("{NAME}:{group}:{{{tag}}}"))
            .find(|name| shards.group_of(name.as_bytes()) == group),
    }
}

/// Whether `key` may name a change stream in a cluster with any number of groups.
#[inline]
pub fn is_stream_name(key: &[u8]) -> bool {
    matches!(key.strip_prefix(NAME.as_bytes()), Some([] | [b':', ..]))
}

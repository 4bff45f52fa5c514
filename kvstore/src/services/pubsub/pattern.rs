//! Matches channel names against patterns, at a bounded cost.

use kvstore_engine::glob::matches_within;

/// A pattern match fails after this many steps (about 1 ns each). Realistic patterns need a few hundred.
const MAX_PATTERN_STEPS: u64 = 64 << 10;

pub(super) fn matches(pattern: &[u8], name: &[u8]) -> bool {
    matches_within(pattern, name, &mut { MAX_PATTERN_STEPS }).unwrap_or_default()
}

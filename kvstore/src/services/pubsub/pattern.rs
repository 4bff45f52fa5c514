//! Matches channel names against patterns, at a bounded cost.

use kvstore_engine::{events::MAX_PATTERN_STEPS, glob::matches_within};

pub(super) fn matches(pattern: &[u8], name: &[u8]) -> bool {
    matches_within(pattern, name, &mut { MAX_PATTERN_STEPS }).unwrap_or_default()
}

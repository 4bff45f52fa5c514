//! The length and the seed of the conformance suites' random searches.

use std::{env, ops::RangeInclusive};

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok()?.parse().ok()
}

/// Fails the test on a bad value, with which it would search less than was asked.
fn checked(variable: &str, valid: RangeInclusive<u64>) -> Option<u64> {
    let text = env::var(variable).ok().filter(|text| !text.is_empty())?;
    let value = text.parse().ok().filter(|value| valid.contains(value));
    assert!(value.is_some(), "{variable} is '{text}', expected a whole number in {valid:?}");
    value
}

/// `default` times `PAXOS_SEARCH`, unless the search's own `variable` from release 0.2.4 is set.
pub(super) fn length(variable: &str, default: u64) -> u64 {
    number(variable)
        .unwrap_or_else(|| default.saturating_mul(checked("PAXOS_SEARCH", 1..=1_000_000).unwrap_or(1)))
}

/// `PAXOS_SEED`, or its name in release 0.2.4.
pub(super) fn first_seed() -> u64 {
    checked("PAXOS_SEED", 0..=u64::MAX / 2).or_else(|| number("PAXOS_STORAGE_SEED")).unwrap_or(0)
}

//! The length and the seed of the conformance suites' random searches.

use std::{env, ops::RangeInclusive};

/// Fails the test on a bad value, with which it would search less than was asked.
fn checked(variable: &str, valid: RangeInclusive<u64>) -> Option<u64> {
    let text = env::var(variable).ok().filter(|text| !text.is_empty())?;
    let value = text.parse().ok().filter(|value| valid.contains(value));
    assert!(value.is_some(), "{variable} is '{text}', expected a whole number in {valid:?}");
    value
}

/// `default` times `PAXOS_SEARCH`.
pub(super) fn length(default: u64) -> u64 {
    default.saturating_mul(checked("PAXOS_SEARCH", 1..=1_000_000).unwrap_or(1))
}

/// `PAXOS_SEED`.
pub(super) fn first_seed() -> u64 {
    checked("PAXOS_SEED", 0..=u64::MAX / 2).unwrap_or(0)
}

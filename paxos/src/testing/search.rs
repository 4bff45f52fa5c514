//! The length and the seed of the conformance suites' random searches.

use std::env;

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok()?.parse().ok()
}

/// `default` times `PAXOS_SEARCH`, unless the search's own `variable` from release 0.2.4 is set.
pub(super) fn length(variable: &str, default: u64) -> u64 {
    number(variable).unwrap_or_else(|| default.saturating_mul(number("PAXOS_SEARCH").unwrap_or(1).max(1)))
}

/// `PAXOS_SEED`, or its name in release 0.2.4.
pub(super) fn first_seed() -> u64 {
    number("PAXOS_SEED").or_else(|| number("PAXOS_STORAGE_SEED")).unwrap_or(0)
}

//! The length and the seed of every search: `PAXOS_SEARCH` multiplies its default length, and `PAXOS_SEED` replaces
//! its first seed.

use std::{env, ops::Range};

use proptest::test_runner::{Config, RngSeed};

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is '{text}', expected a whole number")))
}

/// The value of `PAXOS_SEARCH`, or 1.
pub fn factor() -> u64 {
    let factor = number("PAXOS_SEARCH").unwrap_or(1);
    assert!((1..=1_000_000).contains(&factor), "PAXOS_SEARCH is {factor}, expected 1 to 1000000");
    factor
}

/// The number of rounds, commands or seconds of a search that has `default` of them.
pub fn length(default: u64) -> u64 {
    default * factor()
}

/// The value of `PAXOS_SEED`.
pub fn given_seed() -> Option<u64> {
    let seed = number("PAXOS_SEED")?;
    // Searches count up from it.
    assert!(seed < 1 << 63, "PAXOS_SEED is {seed}, expected less than 2^63");
    Some(seed)
}

/// The seed of a single run, which a failed test shows.
pub fn seed(default: u64) -> u64 {
    let seed = given_seed().unwrap_or(default);
    println!("PAXOS_SEED={seed} PAXOS_SEARCH={}", factor());
    seed
}

/// The seeds of independent runs. The last one that a failed test shows is the one that failed.
pub fn seeds(default: Range<u64>) -> impl Iterator<Item = u64> {
    let first = given_seed().unwrap_or(default.start);
    (first..first + length(default.end - default.start)).inspect(|seed| println!("PAXOS_SEED={seed}"))
}

/// The configuration of a property test with `default` cases. Without `PAXOS_SEED`, they differ in each run.
pub fn cases(default: u64) -> Config {
    Config {
        cases: length(default).try_into().unwrap_or(u32::MAX),
        rng_seed: RngSeed::Fixed(seed(fastrand::u32(..).into())),
        ..Config::default()
    }
}

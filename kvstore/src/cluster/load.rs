//! The commands of one second, which each node announces so that every node can chart the whole cluster.

use std::{fmt, iter::Sum};

use serde::Serialize;

/// The load of one node or of several. Counts are per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Load {
    pub(crate) reads: u32,
    pub(crate) writes: u32,
    /// The 99th percentile latency of the most frequent command; of several nodes, the highest.
    pub(crate) p99_micros: u32,
    /// Lookups by read commands that found their key.
    pub(crate) hits: u32,
    pub(crate) misses: u32,
}

impl Load {
    /// Parses what [`Display`](fmt::Display) wrote. A later release may append numbers.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(',');
        let mut next = || numbers.next()?.parse().ok();
        Some(Self { reads: next()?, writes: next()?, p99_micros: next()?, hits: next()?, misses: next()? })
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reads, writes, p99_micros, hits, misses } = self;
        write!(f, "{reads},{writes},{p99_micros},{hits},{misses}")
    }
}

impl Sum for Load {
    fn sum<I: Iterator<Item = Self>>(loads: I) -> Self {
        loads.fold(Self::default(), |sum, load| Self {
            reads: sum.reads.saturating_add(load.reads),
            writes: sum.writes.saturating_add(load.writes),
            p99_micros: sum.p99_micros.max(load.p99_micros),
            hits: sum.hits.saturating_add(load.hits),
            misses: sum.misses.saturating_add(load.misses),
        })
    }
}

//! Counters, recent traffic, and the resource usage of the process.

mod counters;
mod stats;
mod traffic;

pub(crate) use self::counters::Metrics;
pub(crate) use self::{stats::Stats, traffic::Traffic};

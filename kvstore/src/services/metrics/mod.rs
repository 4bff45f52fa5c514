//! Counters, recent traffic, and the resource usage of the process.

mod counters;
pub(crate) mod process;
mod stats;
mod traffic;

pub use self::{counters::Metrics, traffic::Second};
pub(crate) use self::{stats::Stats, traffic::Traffic};

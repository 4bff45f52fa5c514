//! Counters, recent traffic, and the resource usage of the process.

mod counters;
pub(crate) mod process;
mod traffic;

pub(crate) use self::traffic::Traffic;
pub use self::{counters::Metrics, traffic::Second};

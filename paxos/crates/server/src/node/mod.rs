//! One node of a service: what `serve` runs.

mod lifecycle;
mod loading;
mod metrics;
mod monitor;
mod routes;
mod status;

pub use self::lifecycle::Node;
pub(crate) use self::loading::{check, witness_setup};

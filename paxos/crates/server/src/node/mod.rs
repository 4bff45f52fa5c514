//! One node of a service: what `serve` runs.

mod commit_indexes;
mod layout;
mod lifecycle;
mod loading;
mod metrics;
mod monitor;
mod replicas;
mod routes;
mod status;

pub(crate) use self::layout::Layout;
pub use self::lifecycle::Node;

//! The register workload: the history of each key must be linearizable.

mod clients;
mod model;
mod workload;

pub use self::workload::Registers;

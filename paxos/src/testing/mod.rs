//! Conformance suites for the plug-in traits, a deterministic cluster simulator, and a linearizability
//! checker.

pub(crate) mod agreement;
mod contexts;
pub mod database;
mod digest;
pub mod linearizability;
mod random;
mod search;
pub mod sim;
pub mod snapshots;
pub mod state_machine;
pub mod storage;
pub mod transport;

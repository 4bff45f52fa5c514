//! The state machine, its snapshots, and the ways to read or build a store outside the log.

pub(crate) mod database;
pub(crate) mod feed;
pub(crate) mod interleaved;
pub(crate) mod light;
pub(crate) mod memory;
mod reader;
pub(crate) mod replay;
pub(crate) mod reply_budget;
pub(crate) mod residency;
pub(crate) mod restore;
pub(crate) mod scrub;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
#[cfg(test)]
mod tests;
mod tier;

//! `kvstore bench`: a load generator for any server that speaks the Redis protocol.
//!
//! In a closed loop, each client sends its next command when the last one is answered, so the load adapts to
//! the server. In an open loop (`--rate`), commands are sent on a fixed schedule, and latency is measured
//! from the scheduled time.

mod cache;
mod command;
pub(crate) mod generator;
pub(crate) mod options;
pub(crate) mod plot;
mod replies;
pub(crate) mod report;
mod tally;
pub(crate) mod target;
mod template;
mod worker;

pub(super) use self::command::{BenchCommand, run};

//! `kvstore bench`: a load generator for any server that speaks the Redis protocol.
//!
//! In a closed loop, each client sends its next command when the last one is answered, so the load adapts to
//! the server. In an open loop (`--rate`), commands are sent on a fixed schedule, and latency is measured
//! from the scheduled time.

mod cache;
mod command;
pub(super) mod generator;
pub(super) mod options;
mod plot;
mod replies;
mod report;
mod tally;
pub(super) mod target;
mod template;
mod worker;

pub(super) use self::command::{BenchCommand, run};

//! The agreement to skip a poison command.
//!
//! The protocol does not use the log: a replica must know the decision before it reaches the command, and a
//! later entry would come too late. It runs in a task of the node, so a group that has halted still takes
//! part.

mod coordinator;
mod voting;

pub use self::coordinator::SkipError;
pub(super) use self::voting::serve;

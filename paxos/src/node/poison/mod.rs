//! Gets a group past a poison command.
//!
//! The [`guard`] notices where applying fails, and pauses the state machine before a command that has failed
//! repeatedly. The replicas then reach an [`agreement`] to skip it. That protocol does not use the log: a
//! replica must know the decision before it reaches the command, and a later entry would come too late. It
//! runs in a task of the node, so a group that has halted still takes part.

mod agreement;
mod exchange;
mod gate;
mod guard;
mod report;

pub use self::{
    agreement::SkipError,
    report::{Poison, PoisonState},
};
pub(super) use self::{
    exchange::{Exchange, Received, serve},
    gate::Gate,
    guard::{Admission, Guard},
};

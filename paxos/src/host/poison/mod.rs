//! A group's defenses against a poison command.
//!
//! The [`guard`] notices where applying fails, and pauses the state machine before a command that has failed
//! repeatedly. Once the replicas have agreed to skip it, the [`gate`] keeps the log from peers that do not know
//! that yet. Both are shared with the node, which runs the [`agreement`] even for a group that has halted.

mod agreement;
mod gate;
mod guard;
mod participant;
mod report;

pub(super) use self::guard::Admission;
pub use self::report::{Poison, PoisonState};
pub(crate) use self::{
    agreement::Agreement,
    guard::Guard,
    participant::{Learned, Participant, Reaction},
};

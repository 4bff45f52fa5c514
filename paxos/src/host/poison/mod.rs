//! A group's defenses against a poison command.
//!
//! The [`guard`] notices where applying fails, and pauses the state machine before a command that has failed
//! repeatedly. Once the replicas have agreed to skip it, the [`gate`] keeps the log from peers that do not know
//! that yet. Both are shared with the node, which runs the [`agreement`] even for a group that has halted.
//!
//! The log stays unchanged, and each replica removes the command as it applies the entry. A forced skip asks only
//! the voters. A replica that learns of a decision after applying the command, such as a learner or an overruled
//! voter, is quarantined.
//!
//! Each snapshot and checkpoint lists the commands that its state has skipped, so the decision goes wherever that
//! state goes. Messages about a skip carry the group's identity, and those of another bootstrap are ignored.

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

//! Alarms: problems that need an operator's attention.
//!
//! Each group has its [`Alarms`] ([`Group::alarms`](crate::Group::alarms)), and so has the node
//! ([`Node::alarms`](crate::Node::alarms)). Raising one there logs it, counts it, exports it as `paxos_alarm`, and lists
//! it until its owner ends it. `paxos/book/operations/alarms.md` says what to do about each [`AlarmKind`].
//!
//! Decide by an alarm's kind. Its text is for people, may change in any release, and may quote a client's data.

mod active;
mod kind;

pub use self::{
    active::{Alarm, Alarms},
    kind::{AlarmKind, Severity},
};

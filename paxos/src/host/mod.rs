//! The host: everything that one group decides on one node.
//!
//! A [`Host`] owns the group's [`Replica`](crate::core::Replica) and its state machine. It takes [`Event`]s
//! and [`Request`]s, and emits messages, writes, [`Job`]s and answers to an [`Io`]. It has no runtime or thread,
//! and gets its clock and its snapshot store from its owner, so the tokio [`node`](crate::node) and the
//! simulator run the same code. Its only I/O is in the calls of that store and of the state machine.
//!
//! # Contract
//!
//! A *cycle* has three phases:
//!
//! 1. [`Host::handle`] and [`Host::request`], once for each pending input.
//! 2. [`Host::flush`], which emits the resulting messages and writes.
//! 3. [`Host::work`], which answers reads and applies commands. It comes last because peers wait for the
//!    messages. If it reports that work is left, another cycle must follow even without input.
//!
//! [`Event::Tick`] is due at [`Host::deadline`]. After an [`End`], only [`Host::stop`] may be called.
//! [`Host::try_read`] may be called between any two of these calls, and needs no cycle.
//!
//! # State ownership
//!
//! | state | owner |
//! |---|---|
//! | the replica's [`Condition`] and its alarms | [`health`] |
//! | the state machine and its lifecycle | [`machine`] |
//! | the ordered queue of runs, snapshots, restores and digests | [`steps`] |
//! | open requests and their deadlines | [`waiting`], [`proposals`] |
//! | requests that are held until the replica serves | [`admission`] |
//! | where runs are applied; the pause before a poison command | [`applying`], [`poison`] |
//! | where queries run | [`reads`] |
//! | snapshots, checkpoints and their transfer | [`snapshots`] |
//! | requests that wait for a durable commit index | [`commit_syncs`] |
//! | the comparison of state digests | [`audit`] |
//! | whether the state is confirmed or disputed, and the replacement of a wrong one | [`repair`] |
//! | a change of the interpreter's version | [`standby`] |
//! | the stored evidence of rolled-back disks | [`evidence`] |
//! | the wait of a replica whose files are a copy | [`own_files`] |
//! | the part of the initial state that the log has not confirmed | [`foreign`] |
//! | which senders belong to the group | [`Screen`](crate::cluster::identity::Screen) |
//!
//! The first four are shared through a [`Context`](context::Context). [`Host`] connects the others. Only
//! [`standby`] calls two of them itself: [`audit`] to compare states, and [`repair`] to replace one.

#![deny(clippy::disallowed_methods)]

/// Logs an event with the group and the node of a [`Context`](context::Context).
macro_rules! log {
    ($level:ident, $cx:expr, $($event:tt)*) => {
        tracing::$level!(group = %$cx.group.id, node = %$cx.group.identity.node, $($event)*)
    };
}

mod admission;
mod alarms;
mod any_machine;
mod applying;
mod audit;
mod commit_syncs;
mod condition;
mod context;
mod cycle;
mod digest;
mod end;
mod event;
mod evidence;
mod foreign;
mod freshness;
mod health;
mod io;
mod job;
mod machine;
mod metadata;
mod offload;
mod own_files;
pub(crate) mod poison;
mod proposals;
mod query;
mod read_queue;
mod reads;
mod repair;
mod run;
pub(crate) mod scrub;
mod snapshots;
mod standby;
mod stateless;
mod status;
mod steps;
pub(crate) mod store;
mod waiting;

pub(crate) use self::{
    any_machine::AnyMachine,
    audit::DigestRecord,
    context::{Budget, DISPUTE_REFUSAL, FILES_LOST_REFUSAL, STANDBY_REFUSAL, Settings},
    cycle::{Host, Setup},
    end::End,
    event::{Commands, Event, Loaded, Request},
    evidence::EvidenceStore,
    health::{Cause, Health},
    io::{Answer, Caller, Io, Notice},
    job::{Done, Job, JobKind},
    metadata::GroupMetadata,
    query::{Failure, Inspection, Query},
    repair::RepairRecord,
    run::Run,
    stateless::Stateless,
    status::{RepairStatus, StandbyStatus},
};
pub use self::{
    condition::Condition,
    query::Read,
    status::{DigestComparison, GroupStatus, InSync, Obstacle},
};

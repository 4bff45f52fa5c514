//! The `StateMachine` trait, and the types in its methods.

mod command;
pub mod comparison;
mod concurrent;
mod error;
mod forward;
mod interface;
pub(crate) mod interpreter;
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
pub(crate) mod packing;
mod persistent;
#[cfg_attr(not(feature = "runtime"), allow(dead_code, unreachable_pub))]
pub(crate) mod replies;
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
pub(crate) mod row_digests;

pub(crate) use self::comparison::Digests;
pub use self::{
    command::{ApplyCommand, Chosen},
    comparison::DigestSource,
    concurrent::{ParallelReader, ReadView, SnapshotSource},
    error::{MachineError, QueryError},
    interface::StateMachine,
    persistent::{FileCheck, Persistent, Provenance, Scrub},
};
#[cfg(feature = "runtime")]
pub(crate) use self::{
    comparison::{Contents, Visit},
    error::FaultKind,
};

//! The `StateMachine` trait, and the types in its methods.

mod command;
mod concurrent;
mod error;
mod forward;
mod interface;
mod persistent;

pub use self::{
    command::{ApplyCommand, Chosen},
    concurrent::{DigestSource, ParallelReader, ReadView, SnapshotSource},
    error::{MachineError, QueryError},
    interface::StateMachine,
    persistent::{Persistent, Provenance},
};

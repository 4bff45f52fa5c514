//! Runs several state machines in one group, addressed by machine id.
//!
//! Add the machines to a [`Router`], start a group with it, and send each machine's requests through a
//! [`RoutedGroup`]. The manual's `library/extending.md` has an example, and the steps that add or remove a machine.
//!
//! A machine *rejects* a command through its own reply. An *error* or a panic in any machine's `apply` halts
//! the whole group on this node. Continuing with the other machines would leave a replica that looks healthy
//! although part of its state is unreliable.

mod checkpoint;
mod group;
mod machine;
mod reader;
mod routes;
mod snapshot;
#[cfg(all(test, feature = "testing"))]
mod tests;

pub use self::{
    group::RoutedGroup,
    machine::Router,
    routes::{MachineId, RouterError, Routes},
};

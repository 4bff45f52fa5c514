//! Runs several state machines in one group, addressed by machine id.
//!
//! The machines share the group's log, leader, snapshot and disk writes. For small machines that is cheaper
//! than one group per machine, and a reader sees them all at the same slot. A slow machine delays the others,
//! so machines that should fail or scale independently belong in separate groups.
//!
//! ```
//! # use paxos::{StateMachine, router::{MachineId, Router, RouterError}};
//! # fn of(accounts: impl StateMachine, audit: impl StateMachine) -> Result<(), RouterError> {
//! const ACCOUNTS: MachineId = MachineId(1);
//! const AUDIT: MachineId = MachineId(2);
//!
//! let router = Router::new().machine(ACCOUNTS, accounts).machine(AUDIT, audit);
//! let routes = router.routes(); // kept, while the router goes to `Node::add_group`
//! let command = routes.command(ACCOUNTS, b"pay 5 to Bob")?; // what to propose
//! assert!(routes.command(MachineId(3), b"").is_err(), "refused before it is proposed");
//! # Ok(()) }
//! ```
//!
//! # Errors
//!
//! [`Routes::command`] rejects a command for an unknown machine id before it is proposed. Such a command can
//! still be chosen if it comes from another version or was encoded by hand. It does not block the group:
//! every replica skips it, answers with [`RouterError::UnknownMachine`], logs an error and counts it in
//! [`Routes::skipped`].
//!
//! A machine *rejects* a command through its own reply. An *error* or a panic in any machine's `apply` halts
//! the whole group on this node. Continuing with the other machines would leave a replica that looks healthy
//! although part of its state is unreliable.
//!
//! # Adding and removing machines
//!
//! All replicas must handle each command identically, even during a rolling upgrade:
//!
//! - *To add a machine*, roll out a version that registers it with [`added_machine`](Router::added_machine)
//!   to all nodes, and only then propose commands for it. Restoring an older snapshot, which lacks the
//!   machine, leaves it empty. Later versions register it with [`machine`](Router::machine).
//! - *To remove a machine*, stop proposing commands for it on all nodes, then roll out a version that
//!   declares its id [`retired`](Router::retired). Its part of older snapshots is skipped. Never reuse the
//!   id, and keep it retired while any snapshot may still contain it.
//!
//! Otherwise, a snapshot that lacks a machine or contains an unknown one is rejected.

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

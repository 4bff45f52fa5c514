//! Keeps each of many groups on a few of many nodes, and moves replicas while they serve.
//!
//! Every node runs a [`Placement`] and is a member of one *home group*, which replicates the [`Map`]. The leader of
//! that group plans moves: it replaces the replicas of dead nodes, empties draining ones, spreads each group over
//! zones, and evens out the numbers of replicas and leaders. The service provides a [`Host`], which opens and deletes
//! its state machines, and maps its own keys to groups.
//!
//! `paxos/book/library/placement.md` shows how to use it, and `paxos/book/internals/placement.md` why it is safe.

mod agent;
mod client;
mod handle;
mod home;
mod host;
mod machine;
mod map;
mod planner;
mod planning;
mod record;
mod steps;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod voters;

pub use self::{
    client::Error,
    handle::{Config, Placement},
    host::{Host, HostError},
    map::{GroupEntry, MAX_GROUPS, Map, Move, NodeEntry, Policy, Reason},
};

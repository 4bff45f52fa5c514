//! Keeps each of many groups on a few of many nodes, and moves replicas while they serve.
//!
//! Every node runs a [`Placement`] and is a member of one *home group*, which replicates the [`Map`]. The leader of
//! that group plans moves: it replaces the replicas of dead nodes, empties draining ones, spreads each group over
//! zones, and evens out the replicas, their sizes and the leaders. The service provides a [`Host`], which opens and
//! deletes its state machines, and maps its own keys to groups.
//!
//! `paxos/book/library/placement.md` shows how to use it, and `paxos/book/internals/placement.md` why it is safe.

#[cfg(feature = "runtime")]
mod agent;
#[cfg(feature = "runtime")]
mod client;
#[cfg(feature = "runtime")]
mod error;
#[cfg(feature = "runtime")]
mod handle;
#[cfg(feature = "runtime")]
mod health;
#[cfg(feature = "runtime")]
mod home;
#[cfg(feature = "runtime")]
mod home_members;
#[cfg(feature = "runtime")]
mod host;
#[cfg(feature = "runtime")]
mod loads;
#[cfg(feature = "runtime")]
mod machine;
mod map;
#[cfg(feature = "runtime")]
mod planner;
#[cfg(feature = "runtime")]
mod planning;
mod record;
#[cfg(feature = "runtime")]
mod steps;
#[cfg(all(test, feature = "runtime"))]
mod tests;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub mod voters;

pub use self::map::{GroupEntry, MAX_GROUPS, Map, Move, NodeEntry, Policy, Reason};
#[cfg(feature = "runtime")]
pub use self::{
    error::Error,
    handle::{Config, Placement},
    home::Home,
    host::{Host, HostError},
};

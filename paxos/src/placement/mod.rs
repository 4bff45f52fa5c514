//! Keeps each of many groups on a few of many nodes, and moves replicas while they serve. This module decides where
//! replicas are; "leader placement", which every group does by itself, decides which of them leads.
//!
//! Every node runs a [`Placement`] and is a member of one *home group*, which replicates the [`Map`]. The leader of
//! that group plans moves: it replaces the replicas of dead nodes, empties draining ones, spreads each group over
//! zones, and evens out the replicas, their sizes and the leaders. The service provides a [`Host`], which opens and
//! deletes its state machines, and maps its own keys to groups.
//!
//! `paxos/book/library/placement.md` shows how to use it, and `paxos/book/internals/placement.md` why it is safe.
//!
//! # Use without `paxos-server`
//!
//! | Step | How |
//! |---|---|
//! | Open and delete replicas | Implement `Host`: `open` starts a group's state machine, `delete` removes its files, and `bytes` and `free_bytes` keep a node from receiving more than fits. |
//! | Start a node | Give it a snapshot store, and call `Placement::start`. That starts the home group. For a typed service, first call `Replica::announce`. |
//! | Create the groups | Call `Placement::create_groups`, on any or all nodes. It is idempotent, and may add groups later. |
//! | Route requests | Call `Server::redirect_with` on the server for remote clients. `client::connect` then reaches any group from any seed, also from inside a node, and follows it when it moves. |
//! | Stop a node | Call `Placement::stop` before `Node::shutdown`. |
//!
//! | Task | How |
//! |---|---|
//! | Add a node | Start it with `Origin::Join`, and add it to `Placement::home` as a learner. |
//! | Remove a node, running or lost | `Placement::set_draining`. Shut it down once it has disappeared from the map. |
//! | See replicas, sizes and moves | `Placement::map`, which prints as a report. `Map::waiting` says why nothing moves. |
//! | Pause, or change the number of voters | `Placement::set_policy` |
//! | Move or pin a group | `Placement::pin` |
//! | Service a node | `Node::set_maintenance`, on all nodes |
//!
//! Do not change the members of the other groups yourself: placement removes learners that it has not added, and
//! deletes replicas that it does not know.
//!
//! A service that already has several groups on every node can keep the map in one of them. Implement `Home` for
//! that group, and call `Placement::embed` instead of `start`. Nothing changes until `Placement::enable` takes over
//! the other groups. `Placement::restore_groups` starts groups from a backup, each on another node.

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
pub(crate) mod voters;

pub use self::map::{GroupEntry, MAX_GROUPS, Map, Move, NodeEntry, Policy, Reason};
#[cfg(feature = "runtime")]
pub use self::{
    error::Error,
    handle::{Config, Placement},
    home::Home,
    host::{Host, HostError},
};

//! Keeps apart the nodes of different bootstraps that share a cluster id.
//!
//! Every frame names its sender's disk, whose [`StorageId`](crate::StorageId) is random, so the checks are
//! per disk. A disk that a membership lists was admitted by the group's leader and needs no check. For other
//! disks:
//!
//! | component | one per | filters | accepts a disk that |
//! |---|---|---|---|
//! | [`Screen`] | replica | protocol messages and digests | has presented a membership with the group's identity |
//! | [`Contacts`] | node | all other frames | has echoed a beat, and so is at the address that this node lists |
//!
//! Messages about a skip are also answered for a replica that has halted, so instead of its screen they pass
//! [`belongs_to_group`].
//!
//! All are pure.
//!
//! # Rules
//!
//! The first leader records the identity in the membership, together with the members' storage ids. A group from an
//! earlier release acquires one as soon as a node of this release leads it. `bootstrap_group` creates it with the
//! group.
//!
//! | replica | obeys |
//! |---|---|
//! | knows a chosen membership | the disks that this membership lists, and disks that present a membership with the same identity |
//! | empty, started with `add_group` | nodes that have echoed a heartbeat that it sent to the addresses in the initial membership; it adopts their identity |
//! | empty, started with `join_group` | the first group that contacts it, or with `node::NodeBuilder::strict_bootstrap` only a group that its discovery finds |
//!
//! An empty replica asks each initial member whether the group exists, and takes no part in a first election until all
//! have answered that it does not. It may also wait for members that were added later; see [`FirstElection`].
//!
//! A node that has removed the group knows its identity. Its next replica stores no entry until a peer has presented
//! an identity, or all initial voters have reported empty logs. In the second case, the removed group is foreign. After
//! `add_group`, only an initial voter can present that group, so the initial voters all decide alike.
//!
//! These cases are not covered:
//!
//! - If all initial members are empty, and there are several, they bootstrap again unless they are strict and a member
//!   that was added later reaches them in time.
//! - A group has no identity for up to one election timeout after its first election, and never without
//!   `core::Config::pin_storages`.
//! - A copy of a disk has the identity of the original: see `Node::duplicates`.
//! - Clients check only the cluster id.
//! - A follower's messages name a ballot, and two bootstraps can use the same one. A node that is bootstrapped
//!   again can therefore accept a command that was still on its way to its previous process.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod contacts;
mod first_election;
mod screen;
mod stranger;
#[cfg(test)]
mod tests;

pub use self::stranger::Stranger;
pub(crate) use self::{
    contacts::Contacts,
    first_election::{DiskHistory, FirstElection, superseded_by},
    screen::{Screen, Verdict, belongs_to_group},
    stranger::Sighting,
};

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
//! All are pure, and work with peers of earlier releases.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod contacts;
mod screen;
mod stranger;
#[cfg(test)]
mod tests;

pub use self::stranger::Stranger;
pub(crate) use self::{
    contacts::Contacts,
    screen::{Screen, Verdict, belongs_to_group},
    stranger::Sighting,
};

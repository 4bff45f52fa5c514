//! Keeps apart the nodes of different bootstraps that share a cluster id.
//!
//! Every frame names its sender's disk, whose [`StorageId`](crate::StorageId) is random, so the checks are
//! per disk. A disk that a membership lists was admitted by the group's leader and needs no check. For other
//! disks:
//!
//! | component | one per | filters | accepts a disk that |
//! |---|---|---|---|
//! | [`Screen`] | replica | messages to its group | has presented a membership with the group's identity |
//! | [`Contacts`] | node | beats, broadcasts and skips | has echoed a beat, and so is at the address that this node lists |
//!
//! Both are pure, and rely only on messages that earlier releases send too.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod contacts;
mod screen;
mod stranger;
#[cfg(test)]
mod tests;

pub use self::stranger::Stranger;
pub(crate) use self::{
    contacts::Contacts,
    screen::{Screen, Verdict},
    stranger::Sighting,
};

//! Exactly-once writes to a group, in one client session per process.
//!
//! A proposal can end with an unknown outcome, for example when a snapshot that may contain it is installed.
//! It is then retried under the same session and sequence number until it has a reply or times out. The
//! timeout is extended for a group that is only slow. `UNKNOWN` is therefore reported only if the group has stalled,
//! if the session expired while the outcome was unknown, or if the reply is no longer cached. An abandoned command
//! cannot be executed once a later write of this process is applied.
//!
//! One session serves any number of clients, because sequence numbers only identify duplicates and impose no
//! order. A batch belongs to one client, and is always proposed and retried in order.
//!
//! The batcher of [`paxos::sessions`] is not used. It copies every command to prepend the session header, for which a
//! [`Proposal`] reserves space. It would also add a task and a channel to each write, order the writes of unrelated
//! clients, and end a write at its deadline while the group is only slow.

mod outcome;
mod proposal;
mod session;

pub(crate) use self::{outcome::WriteError, proposal::Proposal, session::Writer};

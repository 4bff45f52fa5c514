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
//! The client in [`paxos::sessions`] is not used because it copies every command to prepend the session
//! header. A [`Proposal`] reserves space for it.

mod outcome;
mod proposal;
mod session;

pub(crate) use self::{outcome::WriteError, proposal::Proposal, session::Writer};

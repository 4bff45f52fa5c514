//! The client behind a [`Handle`](crate::service::Handle) and a [`SessionClient`](super::SessionClient).
//! It batches calls, keeps their order and sheds overload.
//!
//! | module | job |
//! |---|---|
//! | `queue` | the calls that wait, and their bound |
//! | `dispatcher` | the one task that sends them, and recovers from failures |
//! | `pace` | how much may be in flight, and how much may wait |
//! | `link` | the way to one node |
//!
//! # Order
//!
//! The session table executes sequence numbers in any order, so the order is this client's doing:
//!
//! 1. All batches in flight use one [`Link`], which may lose commands but never reorders them.
//! 2. After a failure, no command is sent until each earlier one is settled. One whose outcome is unknown is *cancelled*:
//!    its sequence number is sent again with an empty payload. That either returns the cached reply, or uses up the number.
//! 3. A call that was not executed is queued again, unless a later one may have been. Then it fails.
//! 4. Every command acknowledges the numbers before those in flight, so an abandoned call cannot follow it.

mod dispatcher;
mod error;
mod handle;
mod link;
mod options;
mod pace;
mod queue;
#[cfg(test)]
mod tests;

pub(crate) use self::handle::Submitted;
pub use self::{
    error::SessionError,
    handle::Batcher,
    link::{Link, Outcomes},
    options::ClientOptions,
};

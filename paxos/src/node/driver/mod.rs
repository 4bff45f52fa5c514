//! Runs one group's [`Host`](crate::host::Host) on tokio. The host decides; the driver only executes its [`effects`] and
//! completes the futures of its [`callers`]. A [worker](super::worker) calls it from its event loop.

mod callers;
mod effects;
mod group;
mod subscribers;

pub(super) use self::{effects::Iteration, group::Driver, subscribers::Subscribers};

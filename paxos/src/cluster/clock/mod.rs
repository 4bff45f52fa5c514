//! Cluster time: the one clock of services, TTLs and archives. `paxos/book/operations/clocks.md` has its promises.
//!
//! | term | meaning |
//! |---|---|
//! | date | The median of the running voters' wall clocks. It can jump in both directions. |
//! | cluster time | Starts at the date, and advances with the monotonic clocks. The date only steers its rate. |
//! | interruption | A node's clocks have jumped, or it has lost its peers. It gives no timestamps until they verify its time. |
//! | step | The end of an outage, or a jump of cluster time: to a date that has persisted, or to a time in a log. |
//!
//! Each node sends its cluster time with its heartbeats. A node that starts adopts that of its peers, so it is lost only when
//! all nodes stop.
//!
//! Nothing here is a point estimate. A peer's clock is known as an interval, and a wall clock reading is bracketed by two
//! monotonic readings. A delay only widens these intervals, and the local wall clock is used whenever it lies inside them. With
//! correct wall clocks, every timestamp is therefore the true time at which it was taken.
//!
//! Pure, like the core: `node::ClusterClock` supplies the readings.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod agreement;
mod anchor;
mod date;
mod evidence;
mod jumps;
mod rule;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    date::Alarm,
    evidence::{Micros, Reading, Received, Surroundings, TOLERANCE, duration, micros},
    rule::{Clock, Gap},
};

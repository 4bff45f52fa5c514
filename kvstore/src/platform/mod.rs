//! What a node needs from its machine: the wall clock, threads, sockets, stores and resource limits.
//!
//! A node reaches them only through a [`Platform`], so that a simulation can replace them. Monotonic time comes
//! from `tokio::time`, which a simulation pauses, and randomness from `fastrand`, which it seeds.

mod interface;
mod loading;
mod prober;
mod startup;
mod system;

pub(crate) use self::{
    interface::{Answer, Platform},
    prober::Prober,
    startup::{Stage, Startup},
    system::System,
};

//! What a node needs from its machine: the wall clock, threads, sockets and stores.
//!
//! A node reaches them only through a [`Platform`], so that a simulation can replace them. Monotonic time comes
//! from `tokio::time`, which a simulation pauses, and randomness from `fastrand`, which it seeds.

mod interface;
mod loading;
mod prober;
mod startup;
mod system;

pub use self::{
    interface::{Answer, Platform},
    prober::Prober,
    startup::{Stage, Startup},
    system::System,
};

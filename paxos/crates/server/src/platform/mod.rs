//! The progress of a node's [`Startup`].

// A node reaches the wall clock, threads, sockets and stores only through a `Platform`, so that a simulation can
// replace them with `internal::set_platform`. Monotonic time comes from `tokio::time`, which a simulation pauses, and
// randomness from `fastrand`, which it seeds.

pub(crate) mod interface;
mod loading;
mod prober;
pub(crate) mod process;
mod snapshots;
mod startup;
pub(crate) mod system;
mod transport;

pub use self::startup::{Stage, Startup};
pub(crate) use self::{
    interface::{Answer, Platform},
    prober::Prober,
    process::{expose_process, raise_open_files},
    snapshots::open_copied_snapshots,
    startup::Progress,
    system::System,
};

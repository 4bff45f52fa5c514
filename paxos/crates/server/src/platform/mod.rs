//! The progress of a node's [`Startup`].

// A node reaches the wall clock, threads, sockets and stores only through a `Platform`, so that a simulation can
// replace them with `Config::platform`. Monotonic time comes from `tokio::time`, which a simulation pauses, and
// randomness from `fastrand`, which it seeds.

mod interface;
mod loading;
mod prober;
mod process;
mod snapshots;
mod startup;
mod system;
mod transport;

#[doc(hidden)]
pub use paxos::directory::DiskSpace;

pub use self::startup::{Stage, Startup};
#[doc(hidden)]
pub use self::{
    interface::{Answer, Platform},
    process::{cpu_seconds, expose_process, raise_open_files, resident_bytes},
    system::System,
};
pub(crate) use self::{prober::Prober, snapshots::open_copied_snapshots, startup::Progress};

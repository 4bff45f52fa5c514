//! Compares backends and transports in a cluster of three nodes, by the [method](crate#the-comparisons) that
//! it shares with the storage comparison. The nodes share a process and a disk, but each runs on its own
//! thread (apart from its store), as it would in a separate process.
//!
//! To add your own, put this in `benches/cluster.rs`, and set `harness = false` for it in `Cargo.toml`:
//!
//! ```no_run
//! # static PLUGINS: paxos::plugins::Plugins = paxos::plugins::Plugins::new(&[]);
//! fn main() {
//!     paxos_benches::cluster::Comparison::of_built_in().with_plugins(PLUGINS).run();
//! }
//! ```
//!
//! Every backend runs over TCP. Every other transport runs with the `memory` backend, where no disk hides its
//! cost.
//!
//! # Workloads
//!
//! A commit is one command, from its proposal at the leader to the reply. Commands have 256 B, 3.3 KB or 256
//! KiB, and come from 1 to 64 clients in 1 or 16 groups.
//!
//! The nodes take snapshots and trim their logs as in production, but more often, so that it happens within a
//! run: every 500 entries per group or 16 MiB per node, and they retain as much. A cluster is aged once 160 MiB
//! have passed through its logs, and every node has trimmed every group.
//!
//! CPU time is the sum over the three nodes and the clients, and bytes written are per byte and replica.
//! Recovery, catch-up reads and disk space are those of one node's store after a graceful shutdown. Its log
//! is then between one and two snapshot intervals long, so compare recovery times in
//! [`storage`](crate::storage).

mod comparison;
pub(crate) mod counter;
mod load;
mod nodes;
mod wire;

pub use self::comparison::Comparison;

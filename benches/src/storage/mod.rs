//! Compares storage backends through the [`Storage`](paxos::Storage) trait, by the
//! [method](crate#the-comparisons) that it shares with the three-node comparison.
//!
//! To add your own, put this in `benches/storage.rs`, and set `harness = false` for it in `Cargo.toml`:
//!
//! ```no_run
//! # static PLUGINS: paxos::plugins::Plugins = paxos::plugins::Plugins::new(&[]);
//! fn main() {
//!     paxos_benches::storage::Comparison::of_built_in().with_plugins(PLUGINS).run();
//! }
//! ```
//!
//! # Workloads
//!
//! A commit is one synced batch that appends one incompressible entry to each group. Entries have 256 B, 3.3
//! KB or 256 KiB, and a store has 1 or 16 groups.
//!
//! Aging passes 160 MiB through the store, and then writes 50,000 entries of the workload or 128 MiB,
//! whichever is less. A store is trimmed every 1,000 commits or 32 MiB, and retains 10,000 entries or 64 MiB.
//! After a trim, one step of [`reclaim`](paxos::Storage::reclaim) precedes each commit and counts toward its
//! latency, as on a busy node. Recovery is of the retained entries, after the store has been dropped without
//! being closed.

mod comparison;
mod log;

pub use self::comparison::Comparison;

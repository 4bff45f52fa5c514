//! The building blocks of the benchmarks. Use them to compare your own plug-in with those of this project.
//!
//! | `cargo bench -p paxos-benches --bench` | question |
//! |---|---|
//! | `codec` | What does encoding and decoding a message cost? |
//! | `core` | What does the protocol itself cost: three replicas in one thread, in memory? |
//! | `sessions` | What does exactly-once execution cost per command? |
//! | `storage` | How do the backends compare in throughput, latency, CPU, reads, recovery and disk use? |
//! | `cluster` | How do the backends and transports compare in a cluster of three nodes? |
//! | `database --features sql` | What does replicating a SQLite database cost, and does the cost grow with its size? |
//! | `engine --features engines` | What does replication cost compared with OmniPaxos and openraft? |
//! | `types --features kv` | What does a write to a million-member value cost, for each Redis type? |
//! | `blobs --features blobs` | What does each engine for values on disk cost in latency, writes, space and memory? |
//! | `kv --features kv` | What throughput do Redis clients get from three `kvstore` processes? |
//!
//! Stores are created in `PAXOS_BENCH_DIR` if it is set, and otherwise in the temporary directory.
//!
//! Timings depend on the machine, so compare only results from a single run on an otherwise idle machine. The
//! machine-independent costs, allocations and instructions per command, are in [`costs`] and are guarded by a
//! test.
//!
//! # The comparisons
//!
//! With four backends, [`storage`] and [`cluster`] each take about two minutes, print one table, and write
//! one chart to criterion's directory. Both accept [plug-ins](paxos::plugins), and measure each of their
//! workloads in these steps:
//!
//! 1. Every row gets new stores, which are aged: written and trimmed for a while.
//! 2. Criterion samples the time per commit of each row. Baselines store and compare these samples.
//! 3. The rows alternate for five rounds of 300 ms, which give the table its throughput, latency, CPU time
//!    and bytes written. After each row, the comparison waits until the process is idle. Background work thus
//!    counts toward the CPU time and bytes of the row that caused it, but the wait does not lower its
//!    throughput.
//! 4. One store per row is reopened, read and trimmed completely, which gives recovery, catch-up reads and
//!    disk space. These are measured once, with a warm page cache.
//!
//! With fewer than 100 commits in all rounds, p99 is the longest commit.
//!
//! The reference row overwrites a plain file, with one write and one `fdatasync` for one commit of every
//! client. A figure that does not apply, or that the platform does not report, is shown as `-`. Counting the
//! bytes written and detecting a tmpfs require Linux.
//!
//! ## Arguments
//!
//! | after `--` | effect |
//! |---|---|
//! | a regular expression, such as `wal` or `KiB` | measures only the matching rows, and the reference |
//! | `--quick` | shortens the logs and the rounds, and lets criterion sample before the stores are aged |
//! | `--save-baseline NAME`, `--baseline NAME` | saves criterion's samples, or compares with saved ones |
//!
//! `cargo test --benches` executes every step once, on tiny logs.

#[cfg(feature = "blobs")]
pub mod blobs;
pub mod cluster;
pub mod costs;
mod directories;
#[cfg(feature = "engines")]
mod engines;
mod harness;
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "kv")]
mod kv;
mod lockstep;
mod opener;
#[allow(missing_docs, reason = "only `internal` exports it")]
mod services;
#[allow(missing_docs, reason = "only `internal` exports it")]
mod shapes;
#[cfg(feature = "state")]
pub mod state;
pub mod storage;
mod table;
mod whole_nodes;

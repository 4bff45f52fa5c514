//! The building blocks of the benchmarks. Use them to compare your own plug-in with those of this project.
//!
//! | `cargo bench -p paxos-benches --bench` | question |
//! |---|---|
//! | `codec` | What does encoding and decoding a message cost? |
//! | `core` | What does the protocol itself cost: three replicas in one thread, in memory? |
//! | `sessions` | What does exactly-once execution cost per command? |
//! | `storage` | What are each backend's durable write throughput, recovery time and trim time? |
//! | `cluster` | What is the write throughput of three nodes, for each backend and transport? |
//! | `database --features sql` | What does replicating a SQLite database cost, and does the cost grow with its size? |
//! | `engine --features engines` | What does replication cost compared with OmniPaxos and openraft? |
//! | `types --features kv` | What does a write to a million-member value cost, for each Redis type? |
//! | `blobs --features blobs` | What does each engine for values on disk cost in latency, writes, space and memory? |
//! | `kv --features kv` | What throughput do Redis clients get from three `kvstore` processes? |
//!
//! `storage` takes a minute or two and prints a table of all backends. All benchmarks together take less than
//! 15 minutes. Stores are created in `PAXOS_BENCH_DIR` if it is set, and otherwise in the temporary
//! directory.
//!
//! Timings depend on the machine, so compare only results from a single run on an otherwise idle machine. The
//! machine-independent costs, allocations and instructions per command, are in [`costs`] and are guarded by a
//! test.

use std::{
    env,
    path::{Path, PathBuf},
};

#[cfg(feature = "blobs")]
pub mod blobs;
pub mod cluster;
pub mod costs;
#[cfg(feature = "engines")]
pub mod engines;
#[cfg(feature = "kv")]
pub mod kv;
pub mod lockstep;
mod readers;
pub mod storage;
mod table;

/// Temporary directories for stores, which are deleted when this value is dropped.
#[derive(Debug, Default)]
pub struct Directories(Vec<tempfile::TempDir>);

impl Directories {
    /// Creates a directory in `PAXOS_BENCH_DIR` if it is set, and otherwise in the temporary directory.
    ///
    /// # Panics
    ///
    /// If the directory cannot be created.
    pub fn create(&mut self) -> &Path {
        let parent = env::var_os("PAXOS_BENCH_DIR").map_or_else(env::temp_dir, PathBuf::from);
        self.0.push(tempfile::tempdir_in(parent).expect("a temporary directory"));
        self.0.last().map_or(Path::new("."), tempfile::TempDir::path)
    }
}

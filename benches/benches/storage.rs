//! Durable write throughput and latency of each backend, with 256-byte entries over 16 groups in batches of
//! 1, 10 and 100. Each batch is one atomic, synced write. Also measures the recovery of a log of 100,000
//! entries, and the cost of a trim.
//!
//! `cargo bench -p paxos-benches --bench storage` prints a table of all backends and writes a report with
//! charts. Arguments after `--`: `wal` measures only that backend, `--quick` shortens the run,
//! `--save-baseline NAME` saves the results, and `--baseline NAME` compares against them.
//!
//! Stores are created in the temporary directory. Set `PAXOS_BENCH_DIR` to measure another disk.

use paxos_benches::storage::Comparison;

fn main() {
    // Add your own storage with `.with("mine", MyStorage::open)`.
    Comparison::of_built_in().run();
}

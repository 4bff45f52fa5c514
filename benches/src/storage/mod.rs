//! Compares storage backends by durable write throughput, recovery time and trim time.
//!
//! To compare your own storage with the built-in backends, put these three lines in `benches/storage.rs` and
//! set `harness = false` in `Cargo.toml`:
//!
//! ```no_run
//! # struct MyStorage;
//! # impl MyStorage {
//! #     fn open(_: &std::path::Path, _: paxos::storage::Owner) -> Result<Box<dyn paxos::Storage>, paxos::StorageError> {
//! #         unimplemented!()
//! #     }
//! # }
//! fn main() {
//!     paxos_benches::storage::Comparison::of_built_in().with("mine", MyStorage::open).run();
//! }
//! ```

mod comparison;
mod writer;

use std::{path::Path, time::Duration};

use criterion::{BenchmarkGroup, BenchmarkId, Criterion, measurement::WallTime};
use paxos::Storage;

pub use self::{
    comparison::Comparison,
    writer::{GROUPS, PAYLOAD_BYTES, Writer},
};

/// The batch sizes to measure, in entries per durable write.
pub const BATCHES: [u64; 3] = [1, 10, 100];
/// The number of entries in the log used to measure recovery.
pub const RECOVERED_SLOTS: u64 = 100_000;
/// The total payload size of the log used to measure recovery, in bytes.
pub const RECOVERED_BYTES: usize = RECOVERED_SLOTS as usize * PAYLOAD_BYTES;
/// The number of entries removed by one measured trim.
pub const TRIMMED_SLOTS: u64 = 10_000;
/// The number of samples that criterion takes per measurement.
const SAMPLES: usize = 10;

fn short(criterion: &mut Criterion, name: String) -> BenchmarkGroup<'_, WallTime> {
    let mut group = criterion.benchmark_group(name);
    let (warm_up, measurement) = (Duration::from_millis(300), Duration::from_secs(1));
    group.sample_size(SAMPLES).warm_up_time(warm_up).measurement_time(measurement);
    group
}

/// Measures one backend with each batch size in [`BATCHES`]. `open` opens the store in a directory.
/// Throughput is in entries per second, and one iteration is one durable write.
#[deprecated(note = "`Comparison` compares several backends and prints a table")]
pub fn durable_commits<S: Storage>(criterion: &mut Criterion, name: &str, mut open: impl FnMut(&Path) -> S) {
    let mut group = short(criterion, format!("storage: durable writes, {name}"));
    for entries in BATCHES {
        comparison::durable_writes(&mut group, BenchmarkId::new(name, entries), entries, &mut open);
    }
    group.finish();
}

/// Measures the time to open and recover a store of [`RECOVERED_BYTES`] that was not closed.
#[deprecated(note = "`Comparison` compares several backends and prints a table")]
pub fn recovery<S: Storage>(criterion: &mut Criterion, name: &str, mut open: impl FnMut(&Path) -> S) {
    let mut group = short(criterion, format!("storage: recovery, {name}"));
    comparison::recovery(&mut group, name, &mut open);
    group.finish();
}

/// Measures the duration of a durable write that trims [`TRIMMED_SLOTS`] entries across all groups.
#[deprecated(note = "`Comparison` compares several backends and prints a table")]
pub fn trimming<S: Storage>(criterion: &mut Criterion, name: &str, mut open: impl FnMut(&Path) -> S) {
    let mut group = short(criterion, format!("storage: trimming, {name}"));
    comparison::trimming(&mut group, name, &mut open);
    group.finish();
}

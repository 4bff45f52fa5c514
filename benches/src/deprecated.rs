//! The benchmarks of single backends that preceded the comparisons.

use std::{
    cell::LazyCell,
    path::Path,
    time::{Duration, Instant},
};

use criterion::{BenchmarkGroup, BenchmarkId, Criterion, SamplingMode, Throughput, measurement::WallTime};
use paxos::{Storage, storage::Owner};

use crate::{
    Directories,
    cluster::{CLIENTS, Cluster, Wire},
    storage::{PAYLOAD_BYTES, Writer},
};

/// The batch sizes of [`durable_commits`], in entries per durable write.
pub const BATCHES: [u64; 3] = [1, 10, 100];
/// The number of entries in the log of [`recovery`].
pub const RECOVERED_SLOTS: u64 = 100_000;
/// The total payload size of the log of [`recovery`], in bytes.
pub const RECOVERED_BYTES: usize = RECOVERED_SLOTS as usize * PAYLOAD_BYTES;
/// The number of entries that [`trimming`] removes at once.
pub const TRIMMED_SLOTS: u64 = 10_000;
/// The numbers of groups over which [`writes_over_groups`] spreads 64 clients.
pub const GROUPS: [u64; 4] = [1, 4, 16, 64];
const MANY_CLIENTS: u64 = 64;
/// The number of entries that each group keeps at its periodic trims.
const KEPT_SLOTS: u64 = 1_000;
/// The batch size used to fill a log before measuring recovery or trimming.
const FILLING_BATCH: u64 = 1_000;
/// Warm-up and measurement times, in milliseconds.
const STORAGE_TIMES: [u64; 2] = [300, 1_000];
const CLUSTER_TIMES: [u64; 2] = [500, 2_000];

fn timed_group(criterion: &mut Criterion, times: [u64; 2], name: String) -> BenchmarkGroup<'_, WallTime> {
    let [warm_up, measurement] = times.map(Duration::from_millis);
    let mut group = criterion.benchmark_group(name);
    group.sample_size(10).warm_up_time(warm_up).measurement_time(measurement);
    group
}

/// Measures one backend with each batch size in [`BATCHES`]. `open` opens the store in a directory.
/// Throughput is in entries per second, and one iteration is one durable write.
#[deprecated(note = "`Comparison` compares several backends and prints a table")]
pub fn durable_commits<S: Storage>(criterion: &mut Criterion, name: &str, mut open: impl FnMut(&Path) -> S) {
    let mut group = timed_group(criterion, STORAGE_TIMES, format!("storage: durable writes, {name}"));
    for entries in BATCHES {
        let mut directories = Directories::default();
        let mut writer =
            LazyCell::new(|| Writer::new(Box::new(open(directories.create())), Some(KEPT_SLOTS)));
        group.throughput(Throughput::Elements(entries));
        group.bench_function(BenchmarkId::new(name, entries), |bencher| {
            let writer = &mut *writer;
            bencher.iter_custom(|batches| writer.commit(batches, entries));
        });
    }
    group.finish();
}

/// Measures the time to open and recover a store of [`RECOVERED_BYTES`] that was not closed.
#[deprecated(note = "`Comparison` compares several backends and prints a table")]
pub fn recovery<S: Storage>(criterion: &mut Criterion, name: &str, mut open: impl FnMut(&Path) -> S) {
    let mut group = timed_group(criterion, STORAGE_TIMES, format!("storage: recovery, {name}"));
    let mut directories = Directories::default();
    let directory = directories.create();
    let mut runtime = None;
    group.sampling_mode(SamplingMode::Flat).throughput(Throughput::Bytes(RECOVERED_BYTES as u64));
    group.bench_function(name, |bencher| {
        let runtime = runtime.get_or_insert_with(|| {
            let mut writer = Writer::new(Box::new(open(directory)), None);
            writer.commit(RECOVERED_SLOTS / FILLING_BATCH, FILLING_BATCH);
            writer.into_runtime()
        });
        let mut recover = || {
            let start = Instant::now();
            let mut storage = open(directory);
            let recovered = runtime.block_on(storage.recover()).expect("the store recovers");
            let took = start.elapsed();
            let entries: usize = recovered.groups.values().map(|group| group.index.len()).sum();
            assert_eq!(entries as u64, RECOVERED_SLOTS, "everything is recovered");
            took
        };
        bencher.iter_custom(|times| (0..times).map(|_| recover()).sum());
    });
    group.finish();
}

/// Measures the duration of a durable write that trims [`TRIMMED_SLOTS`] entries across all groups.
#[deprecated(note = "`Comparison` compares several backends and prints a table")]
pub fn trimming<S: Storage>(criterion: &mut Criterion, name: &str, mut open: impl FnMut(&Path) -> S) {
    let mut group = timed_group(criterion, STORAGE_TIMES, format!("storage: trimming, {name}"));
    let mut directories = Directories::default();
    let mut writer = LazyCell::new(|| Writer::new(Box::new(open(directories.create())), None));
    group.sampling_mode(SamplingMode::Flat).throughput(Throughput::Elements(TRIMMED_SLOTS));
    group.bench_function(name, |bencher| {
        let writer = &mut *writer;
        let mut trim = || {
            writer.commit(TRIMMED_SLOTS / FILLING_BATCH, FILLING_BATCH);
            writer.trim()
        };
        bencher.iter_custom(|times| (0..times).map(|_| trim()).sum());
    });
    group.finish();
}

/// Measures a backend with each client count in [`CLIENTS`]. `open` opens an empty store for a node.
/// Throughput is in acknowledged writes per second, and one iteration is one write per client.
#[deprecated(note = "`Comparison` compares several backends and prints a table")]
pub fn answered_writes<S: Storage>(
    criterion: &mut Criterion,
    name: &str,
    wire: Wire,
    open: impl FnMut(Owner) -> S,
) {
    // Start the cluster only if one of these benchmarks is selected.
    let cluster = LazyCell::new(|| Cluster::start(wire, 1, open));
    let mut group =
        timed_group(criterion, CLUSTER_TIMES, format!("cluster: answered writes, {name}, {wire}"));
    for clients in CLIENTS {
        group.throughput(Throughput::Elements(clients));
        group.bench_function(format!("{clients} clients"), |bencher| {
            // Otherwise criterion counts startup as part of the first write and runs too few iterations.
            LazyCell::force(&cluster);
            bencher.iter_custom(|rounds| cluster.write(clients, rounds));
        });
    }
    group.finish();
}

/// Measures a backend over TCP with 64 clients and each group count in [`GROUPS`]. `open` opens an empty
/// store for a node.
#[deprecated(note = "`Comparison` compares several backends and prints a table")]
pub fn writes_over_groups<S: Storage>(
    criterion: &mut Criterion,
    name: &str,
    mut open: impl FnMut(Owner) -> S,
) {
    let mut group = timed_group(criterion, CLUSTER_TIMES, format!("cluster: groups, {name}"));
    group.throughput(Throughput::Elements(MANY_CLIENTS));
    for groups in GROUPS {
        let cluster = LazyCell::new(|| Cluster::start(Wire::Tcp, groups, &mut open));
        group.bench_function(format!("{groups} groups"), |bencher| {
            LazyCell::force(&cluster);
            bencher.iter_custom(|rounds| cluster.write(MANY_CLIENTS, rounds));
        });
    }
    group.finish();
}

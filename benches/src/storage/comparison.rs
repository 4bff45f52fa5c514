//! The storage measurements, and the set of backends that they compare.

use std::{
    env, fmt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use criterion::{
    AxisScale, BenchmarkGroup, BenchmarkId, Criterion, PlotConfiguration, SamplingMode, Throughput,
    measurement::WallTime,
};
use paxos::{ClusterId, NodeId, Storage, StorageError, storage::Owner};
use paxos_backends::Backend;

use super::{
    BATCHES, RECOVERED_BYTES, RECOVERED_SLOTS, SAMPLES, TRIMMED_SLOTS, short,
    writer::{PAYLOAD_BYTES, Writer},
};
use crate::{
    Directories,
    table::{Table, duration, number},
};

const OWNER: Owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
const WRITES: &str = "durable-writes";
/// The number of entries that each group keeps at its periodic trims.
const KEPT_SLOTS: u64 = 1_000;
/// The batch size used to fill a log before measuring recovery or trimming.
const FILLING_BATCH: u64 = 1_000;

type Open = Box<dyn FnMut(&Path) -> Box<dyn Storage>>;

/// A set of storage backends that are measured in sequence. The results are compared in a table printed at
/// the end, and in a chart in criterion's HTML report.
///
/// [`run`](Self::run) accepts criterion's arguments, including a name to measure only that backend,
/// `--quick`, `--save-baseline` and `--baseline`. Stores are created in `PAXOS_BENCH_DIR` if it is set, and
/// otherwise in the temporary directory.
#[derive(Default)]
pub struct Comparison {
    backends: Vec<(String, Open)>,
}

impl fmt::Debug for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.backends.iter().map(|(name, _)| name)).finish()
    }
}

impl Comparison {
    /// A comparison of all compiled-in backends.
    pub fn of_built_in() -> Self {
        Backend::built_in().fold(Self::default(), |comparison, backend| {
            comparison
                .with(backend.name(), move |directory, owner| paxos_backends::open(backend, directory, owner))
        })
    }

    /// Adds a backend. `open` opens its store in a directory, which is empty the first time.
    #[must_use]
    pub fn with<S: Storage>(
        mut self,
        name: impl Into<String>,
        mut open: impl FnMut(&Path, Owner) -> Result<S, StorageError> + 'static,
    ) -> Self {
        let name = name.into();
        let who = name.clone();
        let open = move |directory: &Path| -> Box<dyn Storage> {
            match open(directory, OWNER) {
                Ok(storage) => Box::new(storage),
                Err(error) => {
                    panic!("the storage {who} cannot be opened in {}: {error}", directory.display())
                }
            }
        };
        self.backends.push((name, Box::new(open)));
        self
    }

    /// Runs the measurements selected on the command line, and prints the table.
    ///
    /// # Panics
    ///
    /// If a store fails.
    pub fn run(mut self) {
        let mut criterion = Criterion::default().configure_from_args();
        // Without `--bench`, criterion runs each benchmark once as a test and measures nothing.
        let is_measured = env::args().any(|argument| argument == "--bench");
        let title = format!("{PAYLOAD_BYTES}-byte entries");
        let mut table = Table::new(title, self.backends.iter().map(|(name, _)| name.clone()));
        self.compare_writes(&mut criterion, &mut table);
        self.compare_recoveries(&mut criterion, &mut table);
        self.compare_trims(&mut criterion, &mut table);
        criterion.final_summary();
        if is_measured && !table.is_empty() {
            print!("{table}\n{}\n", report());
        }
    }

    fn compare_writes(&mut self, criterion: &mut Criterion, table: &mut Table) {
        let mut group = short(criterion, WRITES.into());
        // Use a log scale, because an in-memory store is a thousand times faster than one on disk.
        group.plot_config(PlotConfiguration::default().summary_scale(AxisScale::Logarithmic));
        for (column, (name, open)) in self.backends.iter_mut().enumerate() {
            for entries in BATCHES {
                let id = BenchmarkId::new(&**name, entries);
                let Some(figures) = durable_writes(&mut group, id, entries, open) else {
                    continue;
                };
                let batch = if entries == 1 { "alone".into() } else { format!("{entries} in a batch") };
                table.put("writes per second, median", &batch, column, number(figures.writes_per_second));
                table.put("latency, median", &batch, column, duration(figures.median));
                table.put("p99 latency", &batch, column, duration(figures.percentile_99));
            }
        }
        group.finish();
    }

    fn compare_recoveries(&mut self, criterion: &mut Criterion, table: &mut Table) {
        let mut group = short(criterion, "recovery".into());
        for (column, (name, open)) in self.backends.iter_mut().enumerate() {
            // An in-memory store has nothing to recover once it is dropped.
            let took = if outlives_its_process(open) { recovery(&mut group, name, open) } else { None };
            if let Some(took) = took {
                let what = format!("recovery of {} entries", number(RECOVERED_SLOTS as f64));
                table.put("time, median", &what, column, duration(took));
            }
        }
        group.finish();
    }

    fn compare_trims(&mut self, criterion: &mut Criterion, table: &mut Table) {
        let mut group = short(criterion, "trim".into());
        for (column, (name, open)) in self.backends.iter_mut().enumerate() {
            if let Some(took) = trimming(&mut group, name, open) {
                let what = format!("trim of {} entries", number(TRIMMED_SLOTS as f64));
                table.put("time, median", &what, column, duration(took));
            }
        }
        group.finish();
    }
}

/// A message with the path of criterion's report.
fn report() -> String {
    let home = env::var_os("CRITERION_HOME").map(PathBuf::from).or_else(|| {
        // The executable is in `release/deps` under the target directory.
        let program = env::current_exe().ok()?;
        Some(program.ancestors().nth(3)?.join("criterion"))
    });
    let home = home.unwrap_or_default();
    let page = |name: &str| home.join(name).join("report").join("index.html");
    if page(WRITES).exists() {
        format!("All of them in one chart: {}", page(WRITES).display())
    } else {
        format!("Charts: {}", page("").display())
    }
}

/// The results of one measurement that appear in the table.
pub(super) struct Figures {
    writes_per_second: f64,
    median: Duration,
    percentile_99: Duration,
}

/// Measures durable writes of `entries` entries each. Returns `None` if the benchmark was filtered out.
pub(super) fn durable_writes<S: Storage>(
    group: &mut BenchmarkGroup<'_, WallTime>,
    id: BenchmarkId,
    entries: u64,
    open: &mut impl FnMut(&Path) -> S,
) -> Option<Figures> {
    let mut directories = Directories::default();
    let mut writer = None;
    // The duration of each write, with one list for each time that criterion calls the benchmark.
    let mut calls = Vec::new();
    group.throughput(Throughput::Elements(entries)).bench_function(id, |bencher| {
        let writer =
            writer.get_or_insert_with(|| Writer::new(Box::new(open(directories.create())), Some(KEPT_SLOTS)));
        bencher.iter_custom(|batches| {
            let times: Vec<Duration> = (0..batches).map(|_| writer.commit(1, entries)).collect();
            let took = times.iter().sum();
            calls.push(times);
            took
        });
    });
    let samples = measured(&calls);
    let rates = samples.iter().map(|times| {
        let took: Duration = times.iter().sum();
        (entries * times.len() as u64) as f64 / took.as_secs_f64().max(f64::MIN_POSITIVE)
    });
    let mut rates: Vec<f64> = rates.collect();
    rates.sort_by(f64::total_cmp);
    let mut times = samples.concat();
    times.sort_unstable();
    Some(Figures {
        writes_per_second: *at(&rates, 50)?,
        median: *at(&times, 50)?,
        percentile_99: *at(&times, 99)?,
    })
}

/// Drops criterion's warm-up calls, which precede the one call that it makes per sample.
fn measured<T>(calls: &[T]) -> &[T] {
    &calls[calls.len().saturating_sub(SAMPLES)..]
}

/// The value at the given percentile.
fn at<T>(sorted: &[T], percent: usize) -> Option<&T> {
    sorted.get(sorted.len() * percent / 100)
}

/// The median duration of a single iteration.
fn median(calls: &[Vec<Duration>]) -> Option<Duration> {
    let mut times = measured(calls).concat();
    times.sort_unstable();
    at(&times, 50).copied()
}

fn outlives_its_process(open: &mut Open) -> bool {
    let mut directories = Directories::default();
    let directory = directories.create();
    let mut writer = Writer::new(open(directory), None);
    writer.commit(1, 1);
    let runtime = writer.into_runtime();
    let recovered = runtime.block_on(open(directory).recover()).expect("a closed store recovers");
    !recovered.groups.is_empty()
}

/// Measures opening and recovering a store of [`RECOVERED_SLOTS`] entries that was not closed. Returns `None`
/// if the benchmark was filtered out.
pub(super) fn recovery<S: Storage>(
    group: &mut BenchmarkGroup<'_, WallTime>,
    name: &str,
    open: &mut impl FnMut(&Path) -> S,
) -> Option<Duration> {
    let batches = RECOVERED_SLOTS / FILLING_BATCH;
    let mut directories = Directories::default();
    let directory = directories.create().to_owned();
    // Fill the store only if this benchmark is selected.
    let mut runtime = None;
    let mut calls = Vec::new();
    group.sampling_mode(SamplingMode::Flat).throughput(Throughput::Bytes(RECOVERED_BYTES as u64));
    group.bench_function(name, |bencher| {
        let runtime = runtime.get_or_insert_with(|| {
            let mut writer = Writer::new(Box::new(open(&directory)), None);
            writer.commit(batches, FILLING_BATCH);
            writer.into_runtime()
        });
        bencher.iter_custom(|times| {
            let recover = |_| {
                let start = Instant::now();
                let mut storage = open(&directory);
                let recovered = runtime.block_on(storage.recover()).expect("the store recovers");
                let took = start.elapsed();
                let entries: usize = recovered.groups.values().map(|group| group.index.len()).sum();
                assert_eq!(entries as u64, batches * FILLING_BATCH, "everything is recovered");
                took
            };
            let times: Vec<Duration> = (0..times).map(recover).collect();
            let took = times.iter().sum();
            calls.push(times);
            took
        });
    });
    median(&calls)
}

/// Measures a durable write that trims [`TRIMMED_SLOTS`] entries across all groups. Returns `None` if the
/// benchmark was filtered out.
pub(super) fn trimming<S: Storage>(
    group: &mut BenchmarkGroup<'_, WallTime>,
    name: &str,
    open: &mut impl FnMut(&Path) -> S,
) -> Option<Duration> {
    let mut directories = Directories::default();
    let mut writer = None;
    let mut calls = Vec::new();
    group.sampling_mode(SamplingMode::Flat).throughput(Throughput::Elements(TRIMMED_SLOTS));
    group.bench_function(name, |bencher| {
        let writer = writer.get_or_insert_with(|| Writer::new(Box::new(open(directories.create())), None));
        bencher.iter_custom(|times| {
            let trim = |_| {
                writer.commit(TRIMMED_SLOTS / FILLING_BATCH, FILLING_BATCH);
                writer.trim()
            };
            let times: Vec<Duration> = (0..times).map(trim).collect();
            let took = times.iter().sum();
            calls.push(times);
            took
        });
    });
    median(&calls)
}

//! Compares the engines in which `kvstore` keeps values on disk.
//!
//! Each engine is filled with incompressible 4 KiB blobs, which are then replaced at random until the
//! replacements add up to three times the initial data. This is called *aging* the store. Criterion then
//! measures reads from it. `PAXOS_BENCH_BLOBS` sets the number of blobs; the default is 65,536, or 256 MiB.
//! Memory, write amplification and reads from the disk are measured only on Linux.
//!
//! To add your own engine, call `Comparison::of_built_in().with_plugins(PLUGINS).run()` from a benchmark with
//! `harness = false`.

mod workload;

use std::{
    env, fmt, io,
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use criterion::{BenchmarkId, Criterion};
use kvstore_blobs::{BlobId, BlobPlugin, BlobStore, Engine};
use paxos::plugins::Plugins;

use self::workload::{BLOB_BYTES, Costs};
use crate::{
    directories::Directories,
    table::{Table, duration, number},
};

/// Set in a child process to the name of the engine that it ages. Each engine gets its own process, so that
/// its memory use does not affect the next engine's measurement.
const CHILD_ENGINE: &str = "PAXOS_BENCH_BLOBS_ENGINE";
const CHILD_DIRECTORY: &str = "PAXOS_BENCH_BLOBS_DIRECTORY";

type Open = Box<dyn Fn(&Path) -> io::Result<Arc<dyn BlobStore>>>;

/// A set of engines that are measured in sequence.
#[derive(Default)]
pub struct Comparison {
    engines: Vec<(String, Open)>,
}

impl fmt::Debug for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.engines.iter().map(|(name, _)| name)).finish()
    }
}

impl Comparison {
    /// A comparison of the engines of `kvstore-blobs`.
    pub fn of_built_in() -> Self {
        let add = |all: Self, engine: &'static Engine| all.with(engine.name(), |path| engine.open(path));
        Engine::ALL.iter().fold(Self::default(), add)
    }

    /// Adds the engines among `plugins`.
    #[must_use]
    pub fn with_plugins(self, plugins: Plugins) -> Self {
        let add = |all: Self, plugin: &'static BlobPlugin| {
            all.with(plugin.name, move |path| Engine::Plugin(plugin).open(path))
        };
        plugins.of().fold(self, add)
    }

    /// Adds an engine. `open` opens or creates its store in a directory.
    #[must_use]
    pub fn with(
        mut self,
        name: impl Into<String>,
        open: impl Fn(&Path) -> io::Result<Arc<dyn BlobStore>> + 'static,
    ) -> Self {
        self.engines.push((name.into(), Box::new(open)));
        self
    }

    /// Runs the measurements selected on the command line, and prints the table.
    ///
    /// # Panics
    ///
    /// If a store fails.
    pub fn run(self) {
        if let (Ok(wanted), Some(directory)) = (env::var(CHILD_ENGINE), env::var_os(CHILD_DIRECTORY)) {
            let (_, open) = self.engines.iter().find(|(name, _)| *name == wanted).expect("a known engine");
            let store = open(directory.as_ref()).expect("the store opens");
            return print!("{}", workload::age(&*store, blobs()).expect("the store works"));
        }
        let mut criterion = Criterion::default().sample_size(10).configure_from_args();
        let title = format!("{} blobs of {BLOB_BYTES} bytes", number(blobs() as f64));
        let mut table = Table::new(title, self.engines.iter().map(|(name, _)| name.clone()));
        for (column, (name, open)) in self.engines.iter().enumerate() {
            measure(&mut criterion, name, open, |section, row, cell| table.put(section, row, column, cell));
        }
        criterion.final_summary();
        print!("{table}");
    }
}

fn blobs() -> usize {
    env::var("PAXOS_BENCH_BLOBS").map_or(65_536, |count| count.parse().expect("a number of blobs"))
}

fn measure(
    criterion: &mut Criterion,
    name: &str,
    open: &Open,
    mut put: impl FnMut(&'static str, &str, String),
) {
    let mut directories = Directories::default();
    let directory = directories.create();
    // Age the store only if one of its benchmarks is selected.
    let mut aged = None;
    let mut group = criterion.benchmark_group("blob-reads");
    group.warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(2));
    for (row, is_cached) in [("from the page cache", true), ("from the disk", false)] {
        let mut times = Vec::new();
        group.bench_function(BenchmarkId::new(name, row), |bencher| {
            let aged = aged.get_or_insert_with(|| Aged::new(name, open, directory));
            bencher.iter_custom(|reads| {
                if !is_cached {
                    workload::drop_page_cache(directory).expect("the files can be opened");
                }
                let first = times.len();
                times.extend((0..reads).map(|_| aged.read()));
                times[first..].iter().sum()
            });
        });
        times.sort_unstable();
        for (section, percent) in [("read, median", 50), ("read, p99", 99)] {
            if let Some(time) = times.get(times.len() * percent / 100) {
                put(section, row, duration(*time));
            }
        }
    }
    group.finish();
    let Some(Aged { costs, restart, .. }) = aged else { return };
    put("blobs written per second", "filling", number(costs.fill_rate));
    put("blobs written per second", "replacing", number(costs.replace_rate));
    put("costs", "write amplification", format!("{:.2}x", costs.write_amplification));
    put("costs", "space after filling", format!("{:.2}x", costs.filled_space));
    put("costs", "space after 3 overwrites", format!("{:.2}x", costs.aged_space));
    put("costs", "peak memory", format!("{:.0} MiB", costs.peak_memory / f64::from(1 << 20)));
    put("costs", "open and list all ids", duration(restart));
}

/// A store after the workload.
struct Aged {
    store: Arc<dyn BlobStore>,
    ids: Vec<BlobId>,
    costs: Costs,
    restart: Duration,
}

impl Aged {
    fn new(name: &str, open: &Open, directory: &Path) -> Self {
        let mut child = Command::new(env::current_exe().expect("the path of this program"));
        child.env(CHILD_ENGINE, name).env(CHILD_DIRECTORY, directory).stderr(Stdio::inherit());
        let output = child.output().expect("the child process starts");
        let costs = Costs::parse(&String::from_utf8_lossy(&output.stdout)).expect("the child's results");
        let start = Instant::now();
        let store = open(directory).expect("the store opens");
        let ids: Vec<_> = kvstore_blobs::ids(&*store, 0).collect::<Result<_, _>>().expect("the store works");
        let restart = start.elapsed();
        assert_eq!(ids.len(), blobs(), "every blob is listed");
        Self { store, ids, costs, restart }
    }

    fn read(&self) -> Duration {
        let id = self.ids[fastrand::usize(..self.ids.len())];
        let start = Instant::now();
        let blob = self.store.get(id).expect("the store works");
        let took = start.elapsed();
        assert_eq!(blob.map(|blob| blob.len()), Some(BLOB_BYTES));
        took
    }
}

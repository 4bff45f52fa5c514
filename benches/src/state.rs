//! Compares the engines of a key-value service, on three processes.
//!
//! Criterion measures the writes of 64 callers, and those of the bare engine with one sync each, in alternating rounds.
//! `PAXOS_BENCH_MB` lists the sizes of the state (default 100; the disk needs seven times the largest). For each one, a report on a
//! join, a backup and a restart follows.

mod http;
mod nodes;

use std::{
    env,
    process::ExitCode,
    time::{Duration, Instant},
};

use criterion::{Criterion, SamplingMode, Throughput};
use paxos::plugins::Plugins;
use paxos_backends::internal::engines;
use paxos_server::{Server, kv::EnginePlugin};

use self::nodes::{CALLERS, NAME, Nodes, Records, value};

const ROUNDS: usize = 3;

/// Measures the engines among `plugins`, and the built-in ones. Call it from `main`: the nodes are copies of this program.
pub fn compare(plugins: Plugins) -> ExitCode {
    if env::args().nth(1).is_some_and(|it| ["serve", "backup", "status"].contains(&&*it)) {
        return Server::key_value(NAME, Records)
            .plugins(plugins)
            .routes(|replica| http::routes(replica.handle()))
            .main();
    }
    let mut criterion = Criterion::default().configure_from_args();
    for megabytes in env::var("PAXOS_BENCH_MB").as_deref().unwrap_or("100").split(',') {
        for engine in engines(plugins) {
            measure(&mut criterion, engine, megabytes.parse().expect("PAXOS_BENCH_MB lists numbers"));
        }
    }
    criterion.final_summary();
    ExitCode::SUCCESS
}

fn measure(criterion: &mut Criterion, engine: &EnginePlugin, megabytes: u64) {
    let mut nodes = None;
    let mut lines = Vec::new();
    for round in 1..=ROUNDS {
        let mut group =
            criterion.benchmark_group(format!("state: {}, {megabytes} MB, round {round}", engine.name));
        group.sampling_mode(SamplingMode::Flat).sample_size(10).throughput(Throughput::Elements(CALLERS));
        group.warm_up_time(Duration::from_secs(1)).measurement_time(Duration::from_secs(3));
        let [bare, replicated, over_http] = ["bare", "replicated", "over HTTP"].map(|name| {
            let mut total = (0, Duration::ZERO);
            group.bench_function(name, |bencher| {
                let nodes = nodes.get_or_insert_with(|| Nodes::start(engine.name, megabytes));
                bencher.iter_custom(|iterations| {
                    let took = match name {
                        "bare" => commit_singly(engine, iterations * CALLERS),
                        "replicated" => nodes.write(iterations),
                        _ => nodes.write_over_http(iterations),
                    };
                    total = (total.0 + iterations * CALLERS, total.1 + took);
                    took
                });
            });
            total.0 as f64 / total.1.as_secs_f64()
        });
        group.finish();
        // A filter has left out some of the measurements.
        if (bare + replicated + over_http).is_nan() {
            continue;
        }
        let space = nodes.as_ref().map_or(0, Nodes::state_megabytes);
        lines.push(format!(
            "{replicated:.0} writes/s, {:.1} times the bare engine's {bare:.0}; {over_http:.0} over HTTP; {space} MB on disk",
            replicated / bare
        ));
    }
    if let Some(nodes) = nodes {
        println!("\n{}, {megabytes} MB", engine.name);
        lines.into_iter().chain(nodes.operate()).for_each(|line| println!("  {line}"));
    }
}

/// The engine starts empty, which is its best case.
fn commit_singly(plugin: &EnginePlugin, count: u64) -> Duration {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let engine = (plugin.open)(directory.path()).expect("the engine opens");
    let value = value();
    let began = Instant::now();
    for _ in 0..count {
        engine
            .commit(&[(&fastrand::u64(..).to_be_bytes(), Some(value.as_bytes()))])
            .expect("the commit succeeds");
    }
    began.elapsed()
}

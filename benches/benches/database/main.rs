//! What does replicating a SQLite database cost, and does the cost grow with its size?
//!
//! `PAXOS_BENCH_MB` lists the sizes (default `300,3000`; the disk needs seven times their sum). The
//! measurements alternate for several rounds, and a summary of each round follows criterion's report.

mod node;
mod setup;

use std::{collections::BTreeMap, env, time::Duration};

use criterion::{Criterion, SamplingMode, Throughput};
use paxos::NodeId;

use self::setup::{CLIENTS, Setup};

const ROUNDS: u32 = 5;
const RESTART: &str = "restart";
const REPLICATED: &str = "replicated";
const UNREPLICATED: &str = "unreplicated";

fn main() {
    let args: Vec<_> = env::args().skip(1).collect();
    if let [mode, id, address, directory] = &args[..]
        && ["bootstrap", "join"].contains(&mode.as_str())
    {
        return node::run(mode == "bootstrap", NodeId(id.parse().unwrap()), address, directory.as_ref());
    }
    // `cargo test` runs benchmarks once, without `--bench`.
    let default = if args.iter().any(|arg| arg == "--bench") { "300,3000" } else { "1" };
    let sizes = env::var("PAXOS_BENCH_MB").unwrap_or_else(|_| default.into());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut setups: Vec<_> =
        sizes.split(',').map(|size| runtime.block_on(Setup::new(size.parse().unwrap()))).collect();

    let mut criterion = Criterion::default().configure_from_args();
    // Seconds per iteration, by size and measurement: one mean per round.
    let mut means: BTreeMap<_, Vec<f64>> = BTreeMap::new();
    for round in 1..=ROUNDS {
        for setup in &mut setups {
            let mut group =
                criterion.benchmark_group(format!("database: {} MB, round {round}", setup.megabytes));
            group.sampling_mode(SamplingMode::Flat).sample_size(10);
            group.warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(3));
            for name in [UNREPLICATED, REPLICATED, RESTART] {
                let (mut total, mut count) = (Duration::ZERO, 0);
                group.throughput(Throughput::Elements(if name == RESTART { 1 } else { CLIENTS }));
                group.bench_function(name, |bencher| {
                    bencher.iter_custom(|iterations| {
                        let took = match name {
                            RESTART => (0..iterations).map(|_| runtime.block_on(setup.restart())).sum(),
                            _ => runtime.block_on(setup.deposits(name == REPLICATED, iterations)),
                        };
                        (total, count) = (total + took, count + iterations);
                        took
                    });
                });
                means.entry((setup.megabytes, name)).or_default().push(total.as_secs_f64() / count as f64);
            }
            group.finish();
        }
    }
    criterion.final_summary();

    for setup in &mut setups {
        let [restarts, replicated, unreplicated] =
            [RESTART, REPLICATED, UNREPLICATED].map(|name| &means[&(setup.megabytes, name)]);
        println!("\n{} MB", setup.megabytes);
        for (restart, (replicated, unreplicated)) in restarts.iter().zip(replicated.iter().zip(unreplicated))
        {
            println!(
                "  restart {:.0} ms; transactions per second: {:.0} replicated, {:.0} unreplicated, ratio {:.2}",
                restart * 1e3,
                CLIENTS as f64 / replicated,
                CLIENTS as f64 / unreplicated,
                unreplicated / replicated
            );
        }
        for _ in 0..ROUNDS {
            println!("  {}", runtime.block_on(setup.reads_during_scan()));
        }
        setup.footprint().iter().for_each(|line| println!("  {line}"));
    }
}

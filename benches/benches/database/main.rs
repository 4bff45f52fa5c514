//! What does replicating a SQLite database cost, and does the cost grow with its size?
//!
//! `PAXOS_BENCH_MB` lists the sizes (default `300,3000`; the disk needs seven times their sum). The
//! measurements alternate for several rounds, and a summary of each round follows criterion's report.

mod node;
mod setup;

use std::{collections::BTreeMap, env, time::Duration};

use criterion::{Criterion, SamplingMode, Throughput};
use paxos::NodeId;

use self::{
    node::Interface,
    setup::{CLIENTS, Setup},
};

const ROUNDS: u32 = 5;
const RESTART: &str = "restart";
const RUSQLITE: &str = "replicated, rusqlite";
const SQLX: &str = "replicated, sqlx";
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
    let sizes: Vec<i64> = sizes.split(',').map(|size| size.parse().unwrap()).collect();
    // A database is created only if one of its benchmarks is selected.
    let mut setups = BTreeMap::new();

    let mut criterion = Criterion::default().configure_from_args();
    // Seconds per iteration, by size, round and measurement.
    let mut means = BTreeMap::new();
    for round in 1..=ROUNDS {
        for &megabytes in &sizes {
            let mut group = criterion.benchmark_group(format!("database: {megabytes} MB, round {round}"));
            group.sampling_mode(SamplingMode::Flat).sample_size(10);
            group.warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(3));
            for name in [UNREPLICATED, RUSQLITE, SQLX, RESTART] {
                let mut total = Duration::ZERO;
                let mut count = 0;
                group.throughput(Throughput::Elements(if name == RESTART { 1 } else { CLIENTS }));
                group.bench_function(name, |bencher| {
                    let setup =
                        setups.entry(megabytes).or_insert_with(|| runtime.block_on(Setup::new(megabytes)));
                    bencher.iter_custom(|iterations| {
                        let took = match name {
                            RESTART => (0..iterations).map(|_| runtime.block_on(setup.restart())).sum(),
                            RUSQLITE => runtime.block_on(setup.deposits(Interface::Rusqlite, iterations)),
                            SQLX => runtime.block_on(setup.deposits(Interface::Sqlx, iterations)),
                            _ => setup.unreplicated_deposits(iterations),
                        };
                        (total, count) = (total + took, count + iterations);
                        took
                    });
                });
                if count > 0 {
                    means.insert((megabytes, round, name), total.as_secs_f64() / count as f64);
                }
            }
            group.finish();
        }
    }
    criterion.final_summary();

    for (&megabytes, setup) in &mut setups {
        println!("\n{megabytes} MB");
        for round in 1..=ROUNDS {
            let mean = |name| means.get(&(megabytes, round, name));
            let rate = |name| {
                let own = mean(name)?;
                let plain = mean(UNREPLICATED).filter(|_| name != UNREPLICATED);
                let ratio = plain.map_or_else(String::new, |plain| format!(" ({:.2}x)", plain / own));
                Some(format!("{name}: {:.0}/s{ratio}", CLIENTS as f64 / own))
            };
            let restart = mean(RESTART).map(|mean| format!("restart: {:.0} ms", mean * 1e3));
            let figures: Vec<_> =
                [UNREPLICATED, RUSQLITE, SQLX].into_iter().filter_map(rate).chain(restart).collect();
            println!("  {}", figures.join("; "));
        }
        for _ in 0..ROUNDS {
            println!("  {}", runtime.block_on(setup.reads_during_scan()));
        }
        setup.footprint().iter().for_each(|line| println!("  {line}"));
    }
}

//! Throughput of a cluster of three `kvstore` processes, as seen by Redis clients. Measures durable `SET`s on
//! each backend (1 client, 64 clients, and 64 clients that pipeline 16 commands) and linearizable `GET`s.
//! Servers and clients all run on this machine.
//!
//! Stores are created in the temporary directory. Set `PAXOS_BENCH_DIR` to measure another disk.
#![allow(missing_docs, reason = "criterion's macros make public items")]

use std::{cell::LazyCell, process::ExitCode, time::Duration};

use criterion::{Criterion, Throughput};
use paxos_backends::Backend;
use paxos_benches::internal::{Load, Servers, serve_if_asked};

fn commands(criterion: &mut Criterion, backend: Backend) {
    // Start the servers only if one of these benchmarks is selected.
    let servers = LazyCell::new(|| Servers::start(backend.name()));
    let mut group = criterion.benchmark_group(format!("kv: commands, {backend}"));
    group.sample_size(10).warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2));
    for (load, clients, pipeline) in
        [(Load::Set, 1, 1), (Load::Set, 64, 1), (Load::Set, 64, 16), (Load::Get, 64, 1)]
    {
        group.throughput(Throughput::Elements(clients * pipeline));
        group.bench_function(format!("{load}, clients: {clients}, at once: {pipeline}"), |bencher| {
            // Otherwise criterion counts startup as part of the first command and runs too few iterations.
            LazyCell::force(&servers);
            bencher.iter_custom(|batches| servers.load(load, clients, pipeline, batches));
        });
    }
    group.finish();
}

fn main() -> ExitCode {
    if let Some(code) = serve_if_asked() {
        return code;
    }
    let mut criterion = Criterion::default().configure_from_args();
    for backend in Backend::built_in() {
        commands(&mut criterion, backend);
    }
    criterion.final_summary();
    ExitCode::SUCCESS
}

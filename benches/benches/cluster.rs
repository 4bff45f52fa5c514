//! Write throughput of a three-node cluster for each backend, in process and over TCP, with 1, 64 and 256
//! clients. A 256-byte write is acknowledged once it is durable on a majority and the leader has applied it.
//! Also measures 64 clients spread over 1, 4, 16 and 64 groups.
//!
//! Stores are created in the temporary directory. Set `PAXOS_BENCH_DIR` to measure another disk.
#![allow(missing_docs, reason = "criterion's macros make public items")]

use criterion::{Criterion, criterion_group, criterion_main};
use paxos_backends::Backend;
use paxos_benches::{
    Directories,
    cluster::{Wire, answered_writes, writes_over_groups},
};

fn clusters(criterion: &mut Criterion) {
    for wire in [Wire::InProcess, Wire::Tcp] {
        for backend in Backend::built_in() {
            let mut directories = Directories::default();
            answered_writes(criterion, backend.name(), wire, |owner| {
                paxos_backends::open(backend, directories.create(), owner).expect("an empty store opens")
            });
        }
    }
}

fn groups(criterion: &mut Criterion) {
    for backend in Backend::built_in() {
        let mut directories = Directories::default();
        writes_over_groups(criterion, backend.name(), |owner| {
            paxos_backends::open(backend, directories.create(), owner).expect("an empty store opens")
        });
    }
}

criterion_group!(benches, clusters, groups);
criterion_main!(benches);

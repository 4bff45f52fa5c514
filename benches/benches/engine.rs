//! The cost of replication in this engine compared with others, with the log in memory.
//!
//! The protocol alone is compared with OmniPaxos: three replicas of one group on one thread, with batches of
//! 1, 64 and 1,000 commands of 16 bytes. Complete nodes are compared with openraft: three nodes in one
//! process, one thread each, with 1, 64 and 256 clients that write 256 bytes.
#![allow(missing_docs, reason = "criterion's macros make public items")]

use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use paxos::{core::Config, node};
use paxos_backends::Memory;
use paxos_benches::{
    cluster::{CLIENTS, Cluster, Wire},
    engines::{omnipaxos, openraft},
    lockstep::Lockstep,
};

fn protocols(criterion: &mut Criterion) {
    let command = Bytes::from_static(b"sixteen byte cmd");
    for window in [1_usize, 64, 1_000] {
        let mut group = criterion.benchmark_group(format!("engine: protocol, window {window}"));
        group
            .sample_size(20)
            .warm_up_time(Duration::from_millis(500))
            .measurement_time(Duration::from_secs(2));
        group.throughput(Throughput::Elements(window as u64));
        let mut ours = Lockstep::new(3, &Config::default());
        let leader = ours.leader().expect("a cluster begins with a leader");
        let mut theirs = omnipaxos::Lockstep::new(window);
        ours.propose(leader, window, &command);
        ours.settle();
        theirs.propose(window, &command);
        theirs.settle();
        assert_eq!((ours.answered, theirs.answered), (window as u64, window as u64), "both commit");
        group.bench_function("paxos", |bencher| {
            bencher.iter(|| {
                ours.propose(leader, window, &command);
                ours.settle();
            });
        });
        group.bench_function("OmniPaxos", |bencher| {
            bencher.iter(|| {
                theirs.propose(window, &command);
                theirs.settle();
            });
        });
        group.finish();
    }
}

fn nodes(criterion: &mut Criterion) {
    // The recommended setting for in-memory storage: only a store that blocks needs its own thread.
    let config = node::Config { storage_thread: false, ..node::Config::default() };
    let ours = Cluster::start_with(&config, Wire::InProcess, 1, Memory::volatile);
    let theirs = openraft::Cluster::start();
    for clients in CLIENTS {
        let mut group = criterion.benchmark_group(format!("engine: nodes, {clients} clients"));
        group
            .sample_size(10)
            .warm_up_time(Duration::from_millis(500))
            .measurement_time(Duration::from_secs(2));
        group.throughput(Throughput::Elements(clients));
        group.bench_function("paxos", |bencher| bencher.iter_custom(|rounds| ours.write(clients, rounds)));
        group.bench_function("openraft", |bencher| {
            bencher.iter_custom(|rounds| theirs.write(clients, rounds));
        });
        group.finish();
    }
}

criterion_group!(benches, protocols, nodes);
criterion_main!(benches);

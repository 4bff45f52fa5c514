//! Chaos tests: real nodes on real disks are killed, paused, partitioned and slowed down under five
//! workloads. Registers must be linearizable, list transactions strictly serializable, transfers must
//! conserve money, a lock must have one holder, and each job must go to one worker. At the end, every node
//! must respond and hold the same state.
//!
//! `PAXOS_SEARCH` multiplies the duration of the faults, and `PAXOS_SEED` determines the faults and requests.

#[cfg(feature = "wal")]
mod changes;
#[cfg(all(feature = "wal", feature = "fjall"))]
mod checkpoints;
mod full_disk;
mod links;
mod nemesis;
mod nodes;
mod replace;
mod run;

use std::time::Duration;

use kvstore_testkit::search;

use run::Run;

/// The runtime's threads must outlive the nodes, because a node exits when the thread that spawned it ends.
fn block_on(scenario: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(scenario);
}

fn chaos(storage: &str, default_seed: u64) {
    let seed = search::seed(default_seed);
    let length = Duration::from_secs(search::length(8));
    block_on(async {
        let mut run = Run::start(storage, seed, run::directory()).await;
        let outcome = match run.wait_until_serving().await {
            Ok(()) => run.inject_faults(length).await,
            Err(text) => Err(text),
        };
        run.finish(outcome).await;
    });
}

#[cfg(feature = "leveldb")]
#[test]
fn leveldb_survives_chaos() {
    chaos("leveldb", 1);
}

#[cfg(feature = "sqlite")]
#[test]
fn sqlite_survives_chaos() {
    chaos("sqlite", 2);
}

#[cfg(feature = "wal")]
#[test]
fn wal_survives_chaos() {
    chaos("wal", 3);
}

#[cfg(all(feature = "wal", feature = "fjall"))]
#[test]
fn wal_with_fjall_survives_chaos() {
    chaos("wal_with_fjall", 4);
}

#[cfg(all(feature = "wal", feature = "redb"))]
#[test]
fn wal_with_redb_survives_chaos() {
    chaos("wal_with_redb", 5);
}

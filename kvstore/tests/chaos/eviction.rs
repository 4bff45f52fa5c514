//! A full cache under faults. It runs apart from the other workloads, whose checks assume that no key is
//! lost.

use std::time::Duration;

use kvstore::net::Client;
use kvstore_testkit::workloads::{Cache, Target};
use tokio::time::{Instant, sleep};

use crate::{
    block_on,
    nemesis::{Nemesis, ensure_none_exited},
    nodes::Nodes,
    number,
    run::{NODES, TIMEOUT, agree, directory},
};

/// Nodes with and without `--value-cache` must evict the same keys.
const STORAGE: &str = if cfg!(feature = "fjall") { "wal_with_fjall,wal" } else { "wal" };
const MAX_MEMORY: u64 = 100_000;
/// Ten times as many as fit.
const KEYS: u32 = 1_000;
const POLICIES: [&str; 4] = ["allkeys-lru", "allkeys-lfu", "volatile-ttl", "volatile-lru"];
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Repeats a command until its reply passes `test`.
async fn retry(address: &str, line: &str, test: impl Fn(&str) -> bool) -> Result<(), String> {
    let (deadline, args) = (Instant::now() + TIMEOUT, line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    loop {
        let reply = async { Client::connect(address, CALL_TIMEOUT).await?.call(&args).await };
        match reply.await.map(|reply| reply.to_text()) {
            Ok(text) if test(&text) => return Ok(()),
            other if Instant::now() > deadline => return Err(format!("{line} at {address}: {other:?}")),
            _ => sleep(Duration::from_millis(50)).await,
        }
    }
}

async fn evict_under_faults(nodes: &mut Nodes, nemesis: &mut Nemesis, seed: u64) -> Result<(), String> {
    let (addresses, length) =
        (nodes.resp().to_vec(), Duration::from_secs(number("KVSTORE_CHAOS_SECONDS", 8)));
    let configure = format!("CONFIG SET maxmemory {MAX_MEMORY} maxmemory-policy allkeys-lru");
    retry(&addresses[0], &configure, |reply| reply == "OK").await?;
    // Fill the cache first, so that the faults hit a cluster that is evicting.
    for key in 0..120 {
        retry(&addresses[0], &Cache::set(key), |reply| reply == "OK").await?;
    }
    let cache = Cache::start(&Target::tcp(&addresses), seed, KEYS, &POLICIES);
    nemesis.inject_faults(nodes, length).await?;
    cache.check().await?;
    for address in &addresses {
        retry(address, "SET last 1 EX 100000", |reply| reply == "OK").await?;
        let is_full = |info: &str| {
            let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")?.parse().ok());
            used.is_some_and(|used| (MAX_MEMORY / 2..=MAX_MEMORY).contains(&used))
        };
        retry(address, "INFO memory", is_full).await?;
    }
    agree(nodes).await.and_then(|()| ensure_none_exited(nodes))
}

#[test]
fn replicas_stay_equal_and_within_the_limit_while_they_evict() {
    let first = number("KVSTORE_CHAOS_SEED", 4);
    for seed in first..first + number("KVSTORE_CHAOS_SEEDS", 1) {
        block_on(async {
            let (directory, mut nemesis) = (directory(), Nemesis::new(seed));
            let mut nodes = Nodes::start(NODES, 0, directory.path(), STORAGE).await;
            if let Err(text) = evict_under_faults(&mut nodes, &mut nemesis, seed).await {
                panic!(
                    "seed {seed}: {text}\nkept: {}\n{}",
                    directory.keep().display(),
                    nemesis.fault_log.join("\n")
                );
            }
        });
    }
}

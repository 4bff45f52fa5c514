//! The hash by which two runs of a seed are compared.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug)]
pub(super) struct Trace {
    started: Instant,
    hash: AtomicU64,
}

impl Trace {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), hash: AtomicU64::new(0) }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash.load(Relaxed)
    }

    /// Adds traffic at `node`.
    pub(super) fn add(&self, node: u64, kind: &str, bytes: &[u8]) {
        tracing::trace!(node, "{kind} {}", bytes.escape_ascii());
        let seed = self.hash().wrapping_add(self.elapsed().as_nanos() as u64) ^ node;
        self.hash.store(xxh3_64_with_seed(bytes, seed), Relaxed);
    }
}

//! An open blob store with its cache, and what operators see of them.

use std::{
    collections::VecDeque,
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use kvstore_blobs::{BlobStore, Engine};
use kvstore_engine::{CacheStats, ValueCache};
use paxos::metrics::{Exposition, Kind};
use serde::Serialize;

/// The miss rate covers this many calls of [`ValueStore::sample`].
const SAMPLES: usize = 10;

#[derive(Debug)]
pub(crate) struct ValueStore {
    engine: Engine,
    pub(crate) cache: ValueCache,
    pub(crate) blobs: Arc<dyn BlobStore>,
    samples: Mutex<Samples>,
}

#[derive(Debug, Default)]
struct Samples {
    /// Oldest first.
    stats: VecDeque<CacheStats>,
    file_bytes: u64,
}

/// The field `value_cache` of a node's JSON status. Field names are a stable interface.
#[derive(Debug, Serialize)]
pub(crate) struct ValueCacheReport {
    pub(crate) engine: String,
    pub(crate) capacity_bytes: u64,
    /// Values in memory.
    pub(crate) resident_bytes: u64,
    /// Values on disk, whether or not they are also in memory.
    pub(crate) disk_bytes: u64,
    /// The engine's files, including garbage.
    pub(crate) file_bytes: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    /// The share of recent accesses that read the disk.
    pub(crate) miss_rate: f64,
}

impl ValueStore {
    /// Opens or creates the store at `path`. Blocks.
    pub(crate) fn open(engine: Engine, path: &Path, capacity: u64) -> io::Result<Self> {
        paxos::internal::directory::create(path)?;
        let blobs = engine.open(path)?;
        let cache = ValueCache::new(Arc::clone(&blobs), capacity)?;
        Ok(Self::new(engine, blobs, cache))
    }

    /// `cache` must be backed by `blobs`.
    pub(crate) fn new(engine: Engine, blobs: Arc<dyn BlobStore>, cache: ValueCache) -> Self {
        Self { engine, cache, blobs, samples: Mutex::default() }
    }

    /// Updates the miss rate and the size of the files. Blocks.
    pub(crate) fn sample(&self) {
        let file_bytes = self.blobs.disk_usage();
        let mut samples = self.samples();
        samples.file_bytes = file_bytes.unwrap_or(samples.file_bytes);
        if samples.stats.len() == SAMPLES {
            samples.stats.pop_front();
        }
        samples.stats.push_back(self.cache.stats());
    }

    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn report(&self) -> ValueCacheReport {
        let samples = self.samples();
        let now = self.cache.stats();
        let then = samples.stats.front().copied().unwrap_or_default();
        let hits = now.hits.saturating_sub(then.hits);
        let misses = now.misses.saturating_sub(then.misses);
        ValueCacheReport {
            engine: self.engine.name().into(),
            capacity_bytes: now.capacity,
            resident_bytes: now.resident_bytes,
            disk_bytes: now.disk_bytes,
            file_bytes: samples.file_bytes,
            hits: now.hits,
            misses: now.misses,
            miss_rate: misses as f64 / (hits + misses).max(1) as f64,
        }
    }

    pub(crate) fn expose(&self, to: &mut Exposition) {
        let stats = self.cache.stats();
        let file_bytes = self.samples().file_bytes;
        for (name, help, value) in [
            ("kvstore_value_cache_capacity_bytes", "The --value-cache setting", stats.capacity),
            ("kvstore_value_cache_resident_bytes", "Values in the cache", stats.resident_bytes),
            ("kvstore_value_cache_disk_bytes", "Values on disk", stats.disk_bytes),
            ("kvstore_value_cache_file_bytes", "Size of the value store's files", file_bytes),
        ] {
            to.family(name, Kind::Gauge, help);
            to.value(&[], value);
        }
        for (name, help, value) in [
            ("kvstore_value_cache_hits_total", "Accesses to a cached value", stats.hits),
            ("kvstore_value_cache_misses_total", "Accesses that read the disk", stats.misses),
            ("kvstore_value_cache_written_bytes_total", "Values written to disk", stats.written_bytes),
        ] {
            to.family(name, Kind::Counter, help);
            to.value(&[], value);
        }
        to.family("kvstore_value_cache_errors_total", Kind::Counter, "Failed accesses to the value store");
        to.value(&[("operation", &"read")], stats.read_errors);
        to.value(&[("operation", &"write")], stats.write_errors);
    }
}

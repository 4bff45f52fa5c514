//! A temporary value store, for replaying an append-only file that is larger than memory.

use std::{fs, path::Path};

use kvstore_blobs::Engine;
use kvstore_engine::ValueCache;
use paxos::plugins::Plugins;
use paxos_server::Failure;
use tempfile::TempDir;

use crate::{cli::lines::eprint_line, program::Result, values::ValueStore};

const MAX_REMOVAL_ATTEMPTS: usize = 100;

/// Dropping it deletes the files, even if the cache is still in use.
pub(super) struct Scratch {
    store: ValueStore,
    directory: TempDir,
}

impl Scratch {
    /// Creates a store in a new directory under `parent`, with a cache of `capacity` bytes.
    pub(super) fn create(parent: &Path, capacity: u64, plugins: Plugins) -> Result<Self> {
        let engine = Engine::available(plugins).next();
        let engine =
            engine.ok_or_else(|| Failure::usage("--value-cache needs a build with --features fjall"))?;
        let failed = |error| {
            let parent = parent.display();
            Failure::error(format!("cannot keep values in {parent}: {error}; choose another --spool-dir"))
        };
        let directory =
            tempfile::Builder::new().prefix("kvstore-import-").tempdir_in(parent).map_err(failed)?;
        let store = ValueStore::open(engine, &directory.path().join("values"), capacity).map_err(failed)?;
        Ok(Self { store, directory })
    }

    pub(super) fn cache(&self) -> ValueCache {
        self.store.cache.clone()
    }
}

impl Drop for Scratch {
    /// After an interruption the store is still being written, and a new file makes a removal fail.
    fn drop(&mut self) {
        let path = self.directory.path();
        if !(0..MAX_REMOVAL_ATTEMPTS).any(|_| fs::remove_dir_all(path).is_ok() || !path.exists()) {
            eprint_line!("warning: cannot delete {}", path.display());
        }
    }
}

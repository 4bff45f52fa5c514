//! Where the benchmarks keep their stores.

use std::{
    env,
    path::{Path, PathBuf},
};

/// Temporary directories for stores, which are deleted when this value is dropped.
#[derive(Debug, Default)]
pub struct Directories(Vec<tempfile::TempDir>);

impl Directories {
    /// Creates a directory in `PAXOS_BENCH_DIR` if it is set, and otherwise in the temporary directory.
    ///
    /// # Panics
    ///
    /// If the directory cannot be created.
    pub fn create(&mut self) -> &Path {
        self.0.push(tempfile::tempdir_in(Self::parent()).expect("a temporary directory"));
        self.0.last().map_or(Path::new("."), tempfile::TempDir::path)
    }

    pub(crate) fn parent() -> PathBuf {
        env::var_os("PAXOS_BENCH_DIR").map_or_else(env::temp_dir, PathBuf::from)
    }
}

//! A replicated key-value store that ordinary Redis clients use unchanged.

#[cfg(not(any(feature = "wal", feature = "leveldb", feature = "sqlite", feature = "memory")))]
compile_error!(
    "kvstore needs a storage backend: enable at least one of the features `wal`, `leveldb`, `sqlite` and `memory`"
);

#[cfg(feature = "mimalloc")]
mod allocator;
#[cfg(feature = "mimalloc")]
#[path = "settings/cgroup.rs"]
mod cgroup;

fn main() -> std::process::ExitCode {
    #[cfg(feature = "mimalloc")]
    allocator::return_memory();
    kvstore::cli::main()
}

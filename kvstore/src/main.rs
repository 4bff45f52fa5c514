//! A replicated key-value store that ordinary Redis clients use unchanged.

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

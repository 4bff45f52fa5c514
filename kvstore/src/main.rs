//! A replicated key-value store that ordinary Redis clients use unchanged.

#[cfg(feature = "mimalloc")]
mod allocator;

fn main() -> std::process::ExitCode {
    #[cfg(feature = "mimalloc")]
    allocator::return_memory();
    kvstore::cli::main()
}

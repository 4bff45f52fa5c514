//! Allocation and system call budgets. A binary of its own, because it replaces the global allocator.

mod decoding;
mod hot_path;

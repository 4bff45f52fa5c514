//! Allocation and system call budgets. This is a separate binary because it replaces the global allocator.

mod decoding;
mod system_calls;

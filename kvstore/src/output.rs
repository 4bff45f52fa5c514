//! Non-blocking standard output and error. If the disk is full or the reader is stuck or gone, lines are
//! dropped instead of stalling the program.

pub use paxos_server::internal::{Output, errors};

/// Installs a panic hook that writes to standard error without blocking.
pub fn report_panics() {
    paxos_server::internal::report_panics(crate::program::KVSTORE.name);
}

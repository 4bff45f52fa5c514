//! Errors from reading RDB data.

use std::io;

/// An error from reading an RDB file or a `DUMP` payload.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RdbError {
    /// The input does not start with an RDB header.
    #[error("not a Redis or Valkey RDB file")]
    Foreign,
    /// The input is truncated.
    #[error("the RDB data is truncated after {at} bytes")]
    Cut {
        /// The number of bytes read.
        at: u64,
    },
    /// The input is corrupt.
    #[error("the RDB data is damaged at byte {at}: {detail}")]
    Damaged {
        /// The byte offset at which the corruption was detected.
        at: u64,
        /// What was invalid.
        detail: String,
    },
    /// The input uses an opcode, type or encoding from a newer RDB version.
    #[error("the data uses an unsupported feature of a newer RDB version at byte {at}: {what}")]
    Newer {
        /// The byte offset at which it was found.
        at: u64,
        /// A description of the unsupported item.
        what: String,
    },
    /// A value would exceed the memory limit.
    #[error("a value is too large")]
    TooLarge,
    /// Reading from the source failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(crate) type Result<T> = std::result::Result<T, RdbError>;

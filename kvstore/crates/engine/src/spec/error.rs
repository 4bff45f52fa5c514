//! The errors of commands.

use std::borrow::Cow;

use kvstore_lua::Exhausted;

use super::{codec::Malformed, version::ClusterVersion};

/// Why a command failed. `Display` gives the text of the error reply.
///
/// Scripts can observe these texts, and their length is part of a script's cost, so changing one requires a
/// new cluster version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// An option is unknown, misplaced or incomplete.
    #[error("ERR syntax error")]
    Syntax,
    /// The command or subcommand with this name has too few or too many arguments.
    #[error("ERR wrong number of arguments for '{0}' command")]
    WrongArity(String),
    /// An argument or a stored value is not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// An argument or a stored value is not a floating-point number.
    #[error("ERR value is not a valid float")]
    NotAFloat,
    /// A counter would leave the range of 64-bit integers.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// A scan cursor is not one that a scan returned.
    #[error("ERR invalid cursor")]
    InvalidCursor,
    /// The command requires the key to exist.
    #[error("ERR no such key")]
    NoSuchKey,
    /// `RESTORE` without `REPLACE` requires the key not to exist.
    #[error("BUSYKEY Target key name already exists.")]
    KeyExists,
    /// The key holds a value of another type.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// A string would exceed the maximum size.
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    ValueTooLong,
    /// The string has no HyperLogLog header.
    #[error("WRONGTYPE Key is not a valid HyperLogLog string value.")]
    NotAHyperLogLog,
    /// The string has a HyperLogLog header, but invalid registers.
    #[error("INVALIDOBJ Corrupted HLL object detected")]
    CorruptHyperLogLog,
    /// The stream already has a consumer group with that name.
    #[error("BUSYGROUP Consumer Group name already exists")]
    GroupExists,
    /// The stream or its consumer group does not exist.
    #[error("NOGROUP {0}")]
    NoGroup(String),
    /// No script with that SHA-1 is cached.
    #[error("NOSCRIPT No matching script. Please use EVAL.")]
    NoScript,
    /// A script called a command that adds data while memory or disk is full.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// The command would exceed its budget of cost units.
    #[error(transparent)]
    TooExpensive(Overrun),
    /// The command needs the current time, but carries no timestamp.
    #[error("LOADING the nodes have not agreed on the time yet")]
    ClockNotSet,
    /// The operation requires a later cluster version.
    #[error("ERR this operation is in use from level {required} on; the group is at level {current}")]
    NotEnabled {
        /// The first version that has the operation.
        required: ClusterVersion,
        /// The version of the group.
        current: ClusterVersion,
    },
    /// A write was sent as a query.
    #[error("ERR this operation writes; it must be proposed")]
    WriteInQuery,
    /// The bytes are not an encoded command, or an operand is missing.
    #[error("ERR malformed command")]
    Malformed,
    /// Any other error with the code `ERR`.
    #[error("ERR {0}")]
    Invalid(Cow<'static, str>),
    /// A complete error text, including its code, such as one from the Lua interpreter.
    #[error("{0}")]
    Verbatim(String),
}

/// The kind of work that exceeded the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Overrun {
    /// Visiting or changing the members of a collection.
    #[error("ERR so many members take too long for one command; name or ask for fewer at once")]
    Members,
    /// Processing stream entries or HyperLogLogs.
    #[error("ERR this would take too long; ask for less at once")]
    Entries,
    /// Copying or hashing large members.
    #[error("ERR so many bytes take too long for one command; ask for less at once")]
    Bytes,
    /// Compiling a script.
    #[error("{}", Exhausted::Steps)]
    Script,
}

impl CommandError {
    /// An error with the code `ERR`, which `message` must not include.
    pub fn invalid(message: impl Into<Cow<'static, str>>) -> Self {
        Self::Invalid(message.into())
    }

    /// Whether the command had no effect and a later retry may succeed even if the data stays the same.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::ClockNotSet | Self::NotEnabled { .. })
    }
}

/// Short for [`CommandError::invalid`].
pub(crate) fn invalid(message: impl Into<Cow<'static, str>>) -> CommandError {
    CommandError::invalid(message)
}

impl From<Malformed> for CommandError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

//! Why a run stops early.

use super::value::Value;

/// A script exceeded its budget. Its writes must be rolled back, because it was aborted at an arbitrary
/// point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exhausted {
    /// The step limit was exceeded.
    #[error("ERR the script took too many steps; nothing was changed")]
    Steps,
    /// The memory limit was exceeded.
    #[error("ERR the script used too much memory; nothing was changed")]
    Bytes,
}

/// The reason that execution unwinds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// A Lua error, which `pcall` can catch.
    Error(Value),
    /// The budget ran out. Scripts cannot catch this.
    Exhausted(Exhausted),
    /// A coroutine yields this many values from the top of its stack.
    Yield(usize),
}

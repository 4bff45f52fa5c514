//! A Lua thread: either the main thread or a coroutine.

use super::{
    chunk::{Count, Prototype},
    value::Value,
};

/// The call frame of a Lua function.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame {
    pub(super) prototype: Prototype,
    /// Offset of the closure's upvalues in the heap.
    pub(super) captures: u32,
    /// Index of the instruction after the current or most recently executed one.
    pub(super) next: usize,
    /// Stack index of the first local variable.
    pub(super) base: usize,
    /// Stack index for the results: the slot that held the function itself.
    pub(super) results_at: usize,
    pub(super) results: Count,
    /// Whether the caller is native code, which continues when this frame returns.
    pub(super) from_native: bool,
    /// Whether this frame replaced its caller's.
    pub(super) is_tail_call: bool,
}

/// The state of a coroutine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Status {
    /// Not started yet. A coroutine that has yielded is `Waiting` instead, which records where the results of
    /// `yield` go.
    #[default]
    New,
    Waiting {
        results_at: usize,
        results: Count,
    },
    /// Running, or waiting for a coroutine that it resumed.
    Active,
    Dead,
}

/// A value stack and its call frames.
#[derive(Debug, Default)]
pub(super) struct Thread {
    pub(super) stack: Vec<Value>,
    pub(super) frames: Vec<Frame>,
    /// The number of values produced by the most recent instruction with an open result count.
    pub(super) open: usize,
    /// The largest stack size charged to the budget so far.
    pub(super) charged: usize,
    pub(super) status: Status,
}

impl Thread {
    /// Resets the thread, keeping a bounded amount of its capacity for reuse.
    pub(super) fn emptied(mut self) -> Self {
        self.stack.clear();
        self.stack.shrink_to(1 << 12);
        self.frames.clear();
        self.frames.shrink_to(1 << 8);
        Self { stack: self.stack, frames: self.frames, ..Self::default() }
    }
}

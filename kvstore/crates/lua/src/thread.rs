//! A Lua thread: either the main thread or a coroutine.

use super::{
    chunk::{Count, Prototype},
    value::{FunctionId, VALUE_BYTES, Value},
};

/// The bytes charged for a slot of the stack, including spare capacity.
pub(super) const SLOT_BYTES: usize = 2 * VALUE_BYTES;
/// The bytes that a frame counts as live memory.
const FRAME_BYTES: usize = 64;

/// The call frame of a Lua function.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame {
    pub(super) prototype: Prototype,
    pub(super) function: FunctionId,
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
    /// Running, or waiting for a coroutine that it resumed. In the meantime, its slot in the heap holds the
    /// stack and frames of the thread that resumed it.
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
    /// The live memory of the stack and the frames.
    pub(super) fn bytes(&self) -> usize {
        self.charged.max(self.stack.len()) * SLOT_BYTES + self.frames.len() * FRAME_BYTES
    }

    /// Releases stack capacity that was never charged, because it held only the results of a native function.
    /// Returns the bytes that are in use but have not been charged.
    pub(super) fn trim(&mut self) -> usize {
        self.stack.shrink_to(2 * self.charged.max(self.stack.len()) + 16);
        self.stack.len().saturating_sub(self.charged) * SLOT_BYTES
    }

    /// Resets the thread, keeping a bounded amount of its capacity for reuse.
    pub(super) fn emptied(mut self) -> Self {
        self.stack.clear();
        self.stack.shrink_to(1 << 12);
        self.frames.clear();
        self.frames.shrink_to(1 << 8);
        Self { stack: self.stack, frames: self.frames, ..Self::default() }
    }
}

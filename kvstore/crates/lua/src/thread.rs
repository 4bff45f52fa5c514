//! A thread of execution: the main one or a coroutine.

use super::{
    chunk::{Count, Prototype},
    value::Value,
};

/// A call of a script's function.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame {
    pub(super) prototype: Prototype,
    /// What the function captured.
    pub(super) captures: u32,
    /// The instruction behind the one that is, or was last, executed.
    pub(super) next: usize,
    /// Where its local variables begin on the stack.
    pub(super) base: usize,
    /// Where its results go: where the function itself was.
    pub(super) results_at: usize,
    pub(super) results: Count,
    /// Whether the library called it, and goes on when it returns.
    pub(super) from_native: bool,
    /// Whether it took the place of its caller.
    pub(super) is_tail_call: bool,
}

/// What a coroutine is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Status {
    /// Not started, or it has handed something over; then the results of its `yield` go there.
    #[default]
    New,
    Waiting {
        results_at: usize,
        results: Count,
    },
    /// It runs, or waits for one that it has resumed.
    Active,
    Dead,
}

/// A stack of values and the calls that use it.
#[derive(Debug, Default)]
pub(super) struct Thread {
    pub(super) stack: Vec<Value>,
    pub(super) frames: Vec<Frame>,
    /// How many values the last instruction left that could leave any number.
    pub(super) open: usize,
    /// How long a stack was paid for.
    pub(super) paid: usize,
    pub(super) status: Status,
}

impl Thread {
    /// The same without its values and calls: only some of their memory.
    pub(super) fn emptied(mut self) -> Self {
        self.stack.clear();
        self.stack.shrink_to(1 << 12);
        self.frames.clear();
        self.frames.shrink_to(1 << 8);
        Self { stack: self.stack, frames: self.frames, ..Self::default() }
    }
}

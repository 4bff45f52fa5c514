//! The calling convention for native functions, which are written in Rust.

use super::{super::budget::Fault, Machine};

/// The location of a call's arguments on the stack, and of the callee's upvalues.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arguments {
    pub(crate) first: usize,
    pub(crate) count: usize,
    pub(crate) captures: u32,
}

/// A native function pushes its results and returns their count.
pub(crate) type Native = fn(&mut Machine<'_>, Arguments) -> Result<usize, Fault>;

/// A native function as stored in the heap.
#[derive(Clone, Copy)]
pub(crate) struct Callable(pub(crate) Native);

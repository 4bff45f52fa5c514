//! Functions that are no script's, as the machine calls them.

use super::{super::budget::Fault, Machine};

/// Where the arguments of a call are on the stack, and what the function captured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arguments {
    pub(crate) first: usize,
    pub(crate) count: usize,
    pub(crate) captures: u32,
}

/// It leaves its results on the stack and returns how many they are.
pub(crate) type Native = fn(&mut Machine<'_>, Arguments) -> Result<usize, Fault>;

/// Such a function, as the heap keeps it.
#[derive(Clone, Copy)]
pub(crate) struct Callable(pub(crate) Native);

//! Functions that are no script's, as the machine calls them.

use super::{super::budget::Fault, Machine};

/// Where the arguments of a call are on the stack, and what the function captured.
#[derive(Clone, Copy, Debug)]
pub(in crate::lua) struct Arguments {
    pub(in crate::lua) first: usize,
    pub(in crate::lua) count: usize,
    pub(in crate::lua) captures: u32,
}

/// It leaves its results on the stack and returns how many they are.
pub(in crate::lua) type Native = fn(&mut Machine<'_>, Arguments) -> Result<usize, Fault>;

/// Such a function, as the heap keeps it.
#[derive(Clone, Copy)]
pub(in crate::lua) struct Callable(pub(in crate::lua) Native);

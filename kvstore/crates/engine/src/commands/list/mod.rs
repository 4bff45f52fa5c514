//! List commands.

pub(crate) mod index;
pub(crate) mod push_pop;
mod shared;
#[cfg(test)]
mod tests;

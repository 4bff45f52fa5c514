//! Hash commands.

pub(crate) mod basic;
pub(crate) mod expire;
#[cfg(test)]
mod tests;

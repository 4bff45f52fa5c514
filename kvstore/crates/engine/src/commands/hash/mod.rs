//! Hash commands.

pub(crate) mod basic;
pub(crate) mod expire;
#[cfg(test)]
mod tests;
pub(crate) mod with_ttl;

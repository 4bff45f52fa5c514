//! Sorted set commands.

pub(crate) mod basic;
pub(crate) mod combine;
pub(crate) mod pop;
pub(crate) mod range;
mod reply;
#[cfg(test)]
mod tests;

//! Stream commands.

pub(crate) mod claim;
pub(crate) mod delete;
pub(crate) mod entries;
pub(crate) mod groups;
pub(crate) mod idempotence;
pub(crate) mod info;
mod shared;

#[cfg(test)]
mod tests;

pub(crate) use self::{groups::deliverable, shared::ReadRequest};

//! String commands.

pub(crate) mod basic;
pub(crate) mod conditional;
pub(crate) mod increx;
pub(crate) mod lcs;
mod options;

//! String commands.

pub(crate) mod basic;
pub(crate) mod lcs;

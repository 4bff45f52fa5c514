//! Lua scripts.

mod caller;
pub(crate) mod eval;
mod grant;
pub(crate) mod local;

//! Lua scripts and functions.

mod caller;
pub(crate) mod eval;
pub(crate) mod fcall;
mod grant;
pub(crate) mod local;
mod run;

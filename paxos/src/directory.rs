//! File system support for stores that keep files of their own.

pub use crate::support::directory::sync;

//! Small utilities that know nothing of the protocol.

#[cfg(feature = "std")]
pub mod directory;
#[cfg(feature = "runtime")]
pub(crate) mod hash;
#[cfg(feature = "runtime")]
pub(crate) mod opaque;
#[cfg(feature = "std")]
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
pub(crate) mod quota;
#[cfg(feature = "std")]
pub(crate) mod small_bytes;
mod small_map;
mod small_set;
pub(crate) mod splitmix;
#[cfg(feature = "runtime")]
pub mod tasks;
#[cfg(feature = "runtime")]
pub(crate) mod text;
#[cfg(feature = "runtime")]
pub(crate) mod unwind;

pub use self::{small_map::SmallMap, small_set::SmallSet};

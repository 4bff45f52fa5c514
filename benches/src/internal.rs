//! What only this crate's own benchmarks and tests use. Any release may change it.

#[cfg(feature = "engines")]
pub use crate::engines::{omnipaxos, openraft};
#[cfg(feature = "kv")]
pub use crate::kv::*;
pub use crate::{
    cluster::counter::Counter, directories::Directories, lockstep::Lockstep, services::*, shapes::*,
};

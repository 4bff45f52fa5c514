//! How a replica gets a state that matches its log: at a start, at a poison command, and when replicas differ.

#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
pub(crate) mod digest;
pub(crate) mod entries;
#[cfg_attr(not(feature = "runtime"), allow(dead_code, unreachable_pub))]
pub(crate) mod fence;
#[cfg(feature = "runtime")]
pub(crate) mod listing;
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
pub(crate) mod poison;
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
pub(crate) mod state;

//! Geospatial commands. A geo index is a sorted set whose scores are geohashes.

pub(crate) mod basic;
pub(crate) mod search;
mod shared;

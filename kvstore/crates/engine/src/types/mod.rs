//! The data types, as typed views of a record's string or tables.
//!
//! This layer knows nothing of arguments, replies, costs or events.

pub(crate) mod bitfield;
mod dictionary;
pub(crate) mod float;
pub(crate) mod geohash;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod lcs;
pub(crate) mod list;
pub(crate) mod long_double;
pub(crate) mod parts;
pub(crate) mod set;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod zset;

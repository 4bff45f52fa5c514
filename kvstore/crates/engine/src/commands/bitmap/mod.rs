//! Bitmap commands, which treat a string as an array of bits.

pub(crate) mod bitfield;
pub(crate) mod bits;

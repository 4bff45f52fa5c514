//! A hash map keyed by group id, with a fast hasher.

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
};

use paxos::GroupId;

/// Iteration order is unspecified.
pub(crate) type GroupMap<T> = HashMap<GroupId, T, BuildHasherDefault<GroupHasher>>;

/// A multiplicative hasher. Collision resistance is not needed, because group ids are not chosen by an
/// adversary.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GroupHasher(u64);

impl Hasher for GroupHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u32((*byte).into());
        }
    }

    fn write_u32(&mut self, number: u32) {
        self.0 = (self.0 ^ u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Moves the high bits, which are the best mixed, to the low bits, which `HashMap` uses first.
    fn finish(&self) -> u64 {
        self.0.rotate_left(32)
    }
}

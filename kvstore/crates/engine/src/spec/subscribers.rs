//! The subscriber counts in the log entry of a script, from which every replica computes the same reply to `PUBLISH`.
//!
//! Each count is encoded like an operand, and consists of its kind, a 32-bit little-endian number, and the name.

use super::{
    codec::{Operands, put_operand},
    glob::matches_within,
};

/// A pattern fails to match a channel after this many steps (about 1 ns each). Realistic patterns need a few hundred.
/// Delivery and counting must use the same bound.
pub const MAX_PATTERN_STEPS: u64 = 64 << 10;

/// What a name is subscribed as. The numbers are stored in logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subscription {
    /// `SUBSCRIBE`.
    Channel = 0,
    /// `PSUBSCRIBE`.
    Pattern = 1,
    /// `SSUBSCRIBE`.
    Shard = 2,
}

/// Encoded counts, for [`with_subscribers`](super::codec::with_subscribers).
#[derive(Clone, Debug, Default)]
pub struct Subscribers(Vec<u8>);

impl Subscribers {
    /// Adds `count` subscribers of `name`.
    pub fn add(&mut self, kind: Subscription, name: &[u8], count: u64) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        put_operand(&mut self.0, &[&[kind as u8][..], &count.to_le_bytes(), name].concat());
    }

    /// The encoded form.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// How many of the encoded `subscribers` receive a message, and the steps that it took to find out.
pub(crate) fn count_receivers(subscribers: &[u8], is_sharded: bool, channel: &[u8]) -> (u64, u64) {
    let exact = if is_sharded { Subscription::Shard } else { Subscription::Channel };
    let mut receivers = 0;
    let mut steps = subscribers.len() as u64;
    for entry in Operands::of(subscribers) {
        let Some((&[kind, count @ ..], name)) = entry.split_first_chunk::<5>() else { continue };
        let is_receiver = if kind == Subscription::Pattern as u8 && !is_sharded {
            let mut left = MAX_PATTERN_STEPS;
            let is_match = matches_within(name, channel, &mut left).unwrap_or_default();
            steps += MAX_PATTERN_STEPS - left;
            is_match
        } else {
            kind == exact as u8 && name == channel
        };
        if is_receiver {
            receivers += u64::from(u32::from_le_bytes(count));
        }
    }
    (receivers, steps)
}

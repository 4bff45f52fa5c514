//! What nodes send each other: a kind byte, and then a published message or a checkpoint. Nodes skip unknown
//! kinds, so a release can add new ones.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kvstore_engine::hash_slot;
use paxos::Incarnation;

const MESSAGE: u8 = 1;
const SHARDED_MESSAGE: u8 = 2;
const CHECKPOINT: u8 = 6;

pub(super) const BUCKETS: usize = 256;

/// Messages are counted per bucket of channels, so that a loss spares most subscribers of other channels.
pub(super) fn bucket(channel: &[u8]) -> usize {
    usize::from(hash_slot(channel)) % BUCKETS
}

/// A wrapping count of messages for each [`bucket`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Counts(pub(super) [u32; BUCKETS]);

impl Counts {
    pub(super) fn add(&mut self, channel: &[u8]) {
        let count = &mut self.0[bucket(channel)];
        *count = count.wrapping_add(1);
    }
}

impl Default for Counts {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

/// States how many messages have preceded it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) incarnation: Incarnation,
    /// The messages that this incarnation of the sender has published.
    pub(super) published: Counts,
    /// How long ago the sender last dropped a message for the receiver.
    pub(super) since_drop: Option<Duration>,
}

impl Checkpoint {
    pub(super) fn is_one(bytes: &[u8]) -> bool {
        bytes.first() == Some(&CHECKPOINT)
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(17 + size_of::<Counts>());
        bytes.put_u8(CHECKPOINT);
        bytes.put_u64_le(self.incarnation.0);
        bytes.put_u64_le(self.since_drop.map_or(u64::MAX, |since| since.as_millis() as u64));
        self.published.0.iter().for_each(|count| bytes.put_u32_le(*count));
        bytes.freeze()
    }

    /// The inverse of [`encode`](Self::encode); `None` for anything else.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut bytes = bytes.strip_prefix(&[CHECKPOINT])?;
        let incarnation = Incarnation(bytes.try_get_u64_le().ok()?);
        let millis = bytes.try_get_u64_le().ok()?;
        let mut published = Counts::default();
        for count in &mut published.0 {
            *count = bytes.try_get_u32_le().ok()?;
        }
        Some(Self {
            incarnation,
            published,
            since_drop: (millis < u64::MAX).then(|| Duration::from_millis(millis)),
        })
    }
}

/// A published message: the length of the channel, the channel and the payload.
pub(super) fn encode(is_sharded: bool, channel: &[u8], payload: &[u8]) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(5 + channel.len() + payload.len());
    bytes.put_u8(if is_sharded { SHARDED_MESSAGE } else { MESSAGE });
    // A command is smaller than 4 GiB.
    bytes.put_u32_le(channel.len() as u32);
    bytes.put_slice(channel);
    bytes.put_slice(payload);
    bytes
}

/// The inverse of [`encode`]; `None` for anything else.
pub(super) fn decode(mut bytes: Bytes) -> Option<(bool, Bytes, Bytes)> {
    let is_sharded = match bytes.try_get_u8().ok()? {
        MESSAGE => false,
        SHARDED_MESSAGE => true,
        _ => return None,
    };
    let length = bytes.try_get_u32_le().ok()? as usize;
    (length <= bytes.len()).then(|| (is_sharded, bytes.split_to(length), bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_checkpoint_round_trips_and_is_not_a_message() {
        for since_drop in [None, Some(Duration::from_millis(7))] {
            let checkpoint =
                Checkpoint { incarnation: Incarnation(3), published: Counts([9; BUCKETS]), since_drop };
            let encoded = checkpoint.encode();
            assert!((0..encoded.len()).all(|len| Checkpoint::decode(&encoded[..len]).is_none()));
            assert_eq!((Checkpoint::decode(&encoded), decode(encoded)), (Some(checkpoint), None));
        }
    }

    proptest! {
        #![proptest_config(kvstore_testkit::search::cases(256))]

        #[test]
        fn messages_round_trip_and_anything_else_is_skipped(
            is_sharded: bool,
            channel: Vec<u8>,
            payload: Vec<u8>,
            cut in 0_usize..8,
            noise: Vec<u8>,
        ) {
            let encoded = encode(is_sharded, &channel, &payload).freeze();
            let expected = (is_sharded, Bytes::from(channel.clone()), Bytes::from(payload));
            prop_assert_eq!(decode(encoded.clone()), Some(expected));
            let truncated = encoded.slice(..encoded.len().min(cut));
            prop_assert!(cut >= 5 + channel.len() || decode(truncated).is_none());
            let _ = decode(noise.into());
        }
    }
}

//! The encoding of a published message between nodes: a kind byte, the length of the channel, the channel and
//! the payload. Nodes skip unknown kinds, so a release can add new ones.

use bytes::{Buf, BufMut, Bytes, BytesMut};

const MESSAGE: u8 = 1;
const SHARDED_MESSAGE: u8 = 2;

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

    proptest! {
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

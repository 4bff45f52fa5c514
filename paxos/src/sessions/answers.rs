//! Wraps the machine's replies in answers, with few allocations.

use bytes::{BufMut, Bytes, BytesMut};

use super::wire::Answer;

/// The size of an allocation that short answers share. One cached answer keeps the whole allocation alive, so
/// the size is only a small multiple of the overhead that the reply cache charges per answer.
const SHARED_BYTES: usize = 256;
/// A longer answer gets its own allocation.
const MAX_SHARED_ANSWER_BYTES: usize = 64;

/// Wraps replies. This runs for nearly every command on every replica, and most replies are short.
#[derive(Clone, Debug, Default)]
pub(super) struct Answers {
    buffer: BytesMut,
    /// The last short answer. Replies often repeat, and then share these bytes.
    last: Bytes,
}

impl Answers {
    /// Encodes an [`Answer::Reply`].
    pub(super) fn wrap(&mut self, reply: &[u8]) -> Bytes {
        if self.last.get(1..) == Some(reply) {
            return self.last.clone();
        }
        let bytes = 1 + reply.len();
        if bytes > MAX_SHARED_ANSWER_BYTES {
            return Answer::wrap(reply);
        }
        if self.buffer.capacity() < bytes {
            self.buffer = BytesMut::with_capacity(SHARED_BYTES);
        }
        self.buffer.put_u8(Answer::REPLY);
        self.buffer.put_slice(reply);
        self.last = self.buffer.split().freeze();
        self.last.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::vec;

    use super::*;

    #[test]
    fn wrapped_replies_of_every_length_decode_correctly() {
        let mut answers = Answers::default();
        let all: vec::Vec<_> = (0..200).map(|bytes| vec![7; bytes]).collect();
        let wrapped: vec::Vec<_> = all.iter().map(|reply| answers.wrap(reply)).collect();
        for (reply, wrapped) in all.into_iter().zip(wrapped) {
            assert_eq!(Answer::decode(&wrapped), Some(Answer::Reply(reply.into())));
        }
    }
}

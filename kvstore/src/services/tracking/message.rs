//! Invalidation messages.

use bytes::{Bytes, BytesMut};

use crate::{resp::write, services::clients::Session};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Invalidation {
    Keys(Vec<Bytes>),
    All,
}

impl Invalidation {
    /// RESP2 has no pushes. A RESP2 client gets a Pub/Sub message instead, and only if it is a `REDIRECT`
    /// target.
    pub(super) fn deliver(&self, session: &Session, is_redirected: bool) {
        let message = if session.resp3 {
            self.encode(&[b"invalidate"], write::NULL)
        } else if is_redirected && session.handle.is_subscribed() {
            self.encode(&[b"message", b"__redis__:invalidate"], b"$-1\r\n")
        } else {
            return;
        };
        match self {
            Self::Keys(_) => session.handle.push(&message),
            Self::All => session.handle.push_notice(&message),
        }
    }

    fn encode(&self, words: &[&[u8]], null: &[u8]) -> Bytes {
        let mut push = BytesMut::with_capacity(128);
        write::push(&mut push, words.len() + 1);
        words.iter().for_each(|word| write::bulk(&mut push, word));
        match self {
            Self::Keys(keys) => {
                write::array(&mut push, keys.len());
                keys.iter().for_each(|key| write::bulk(&mut push, key));
            }
            Self::All => push.extend_from_slice(null),
        }
        push.freeze()
    }
}

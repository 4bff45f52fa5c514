//! The replies of one run. The small ones share a buffer.

use std::{sync::Arc, vec::Vec};

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::support::quota::{Claim, FREE_BYTES, Quota};

/// The size of an allocation that several short runs share.
const SHARED_BYTES: usize = 1 << 10;
/// The rest of a larger allocation is not kept for the next run.
const MAX_RETAINED_BYTES: usize = 16 << 10;

/// The encoded replies to a run of commands. Each follows a tag, so that it is also the answer of a session.
#[derive(Debug)]
pub struct Replies {
    bytes: BytesMut,
    /// Where each reply ends. They ascend, and are within `bytes`. A reply without bytes there is in `large`.
    ends: Vec<usize>,
    /// By ascending index.
    large: Vec<(usize, Large)>,
    /// The buffer has held a large reply.
    is_inflated: bool,
}

/// A reply with its tag. It is freed without the rest of its run.
#[derive(Debug, Default)]
struct Large {
    bytes: Vec<u8>,
    _claim: Option<Claim>,
}

impl AsRef<[u8]> for Large {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Default for Replies {
    fn default() -> Self {
        let bytes = BytesMut::with_capacity(SHARED_BYTES);
        Self { bytes, ends: Vec::new(), large: Vec::new(), is_inflated: false }
    }
}

/// The replies belong to a run, which a copy of their machine has not applied.
impl Clone for Replies {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Replies {
    pub(crate) const TAG: u8 = 0;

    /// How many replies there are.
    pub const fn count(&self) -> usize {
        self.ends.len()
    }

    /// Adds a reply.
    #[inline]
    pub fn push(&mut self, reply: &[u8]) {
        self.push_with(|bytes| bytes.extend_from_slice(reply));
    }

    /// `write` must leave the earlier bytes alone.
    #[inline]
    pub(crate) fn push_with(&mut self, write: impl FnOnce(&mut BytesMut)) {
        self.bytes.put_u8(Self::TAG);
        write(&mut self.bytes);
        self.ends.push(self.bytes.len());
    }

    /// Counts the reply that was just pushed against `quota`. If that cannot afford it, removes it and returns false.
    #[inline]
    pub(crate) fn charge_last(&mut self, quota: &Arc<Quota>) -> bool {
        self.last().len() <= FREE_BYTES || self.set_last_apart(quota)
    }

    #[cold]
    fn set_last_apart(&mut self, quota: &Arc<Quota>) -> bool {
        let index = self.count() - 1;
        let tagged = self.tagged(index);
        let large =
            quota.claim(tagged.len()).map(|claim| Large { bytes: tagged.into(), _claim: Some(claim) });
        self.is_inflated = true;
        self.truncate(index);
        large.map(|large| self.push_large(large)).is_some()
    }

    fn push_large(&mut self, large: Large) {
        self.large.push((self.count(), large));
        self.ends.push(self.bytes.len());
    }

    /// Moves the reply at `index` to the end of `other`, behind a prefix. It must not be used here again.
    #[cfg(feature = "runtime")]
    pub(crate) fn move_to(&mut self, index: usize, prefix: &[u8], other: &mut Self) {
        if let Ok(at) = self.large.binary_search_by_key(&index, |(index, _)| *index) {
            let mut large = core::mem::take(&mut self.large[at].1);
            large.bytes.reserve_exact(prefix.len());
            large.bytes.splice(1..1, prefix.iter().copied());
            other.push_large(large);
        } else {
            other.push_with(|bytes| [prefix, self.get(index)].iter().for_each(|part| bytes.put_slice(part)));
        }
    }

    /// The last reply. It is empty if there is none.
    #[inline]
    pub fn last(&self) -> &[u8] {
        self.count().checked_sub(1).map_or(&[], |index| self.get(index))
    }

    /// The reply at `index`, which must exist.
    #[inline]
    pub(crate) fn get(&self, index: usize) -> &[u8] {
        &self.tagged(index)[1..]
    }

    #[inline]
    fn tagged(&self, index: usize) -> &[u8] {
        match &self.bytes[start(&self.ends, index)..self.ends[index]] {
            [] => &self.large[self.large.partition_point(|(other, _)| *other < index)].1.bytes,
            small => small,
        }
    }

    /// Keeps the first `count` replies, for a machine that rolls back the later commands.
    pub fn truncate(&mut self, count: usize) {
        self.ends.truncate(count);
        self.bytes.truncate(self.ends.last().copied().unwrap_or(0));
        self.large.truncate(self.large.partition_point(|(index, _)| *index < count));
    }

    /// The last `count` replies with their tags. Call `truncate(0)` before anything else.
    pub(crate) fn take_tagged(&mut self, count: usize) -> impl Iterator<Item = Bytes> {
        let mut bytes = self.bytes.split().freeze();
        if bytes.len() > MAX_RETAINED_BYTES || self.is_inflated {
            self.bytes = BytesMut::with_capacity(SHARED_BYTES);
        }
        if core::mem::take(&mut self.is_inflated) {
            bytes = Bytes::copy_from_slice(&bytes);
        }
        let ends = &self.ends;
        let first = ends.len() - count;
        let mut large = self.large.drain(..).filter(move |(index, _)| *index >= first);
        (first..ends.len()).map(move |index| match start(ends, index)..ends[index] {
            range if range.is_empty() => large.next().map_or_default(|(_, large)| Bytes::from_owner(large)),
            range => bytes.slice(range),
        })
    }
}

#[inline]
fn start(ends: &[usize], index: usize) -> usize {
    index.checked_sub(1).map_or(0, |previous| ends[previous])
}

#[cfg(all(test, feature = "runtime"))]
mod tests {
    use std::vec;

    use super::*;

    #[test]
    fn a_large_reply_counts_until_its_last_reference_is_dropped() {
        let quota = Quota::new(0);
        let large = vec![7; FREE_BYTES + 1];
        let mut replies = Replies::default();
        let kept = [&b"a"[..], &large, &large, b""].map(|reply| {
            replies.push(reply);
            replies.charge_last(&quota)
        });
        assert_eq!(kept, [true, true, false, true]);

        let mut revised = Replies::default();
        (0..3).for_each(|index| replies.move_to(index, b"p", &mut revised));
        let taken: Vec<_> = revised.take_tagged(2).collect();
        assert_eq!(taken, [[b"\0p", &*large].concat(), b"\0p".into()]);
        assert!(quota.claim(1).is_none());
        drop(taken);
        assert!(quota.claim(1).is_some());
    }
}

//! The replies of one run. The small ones share a buffer.

use std::{sync::Arc, vec::Vec};

use bytes::{Bytes, BytesMut};

use crate::support::quota::{Claim, FREE_BYTES, Quota};

/// A larger buffer is not kept for the next run.
pub(crate) const MAX_RETAINED_BYTES: usize = 16 << 10;

/// The encoded replies to a run of commands.
#[derive(Debug, Default)]
pub struct Replies {
    bytes: BytesMut,
    /// Where each reply ends. They ascend, and are within `bytes`. A reply without bytes there may be in `large`.
    ends: Vec<usize>,
    /// By ascending index.
    large: Vec<(usize, Large)>,
}

/// A reply that counts against a quota. It is freed without the rest of its run.
#[derive(Debug)]
struct Large {
    bytes: Vec<u8>,
    claim: Option<Claim>,
}

impl Replies {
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
        let reply = self.get(index);
        let large = quota.claim(reply.len()).map(|claim| Large { bytes: reply.into(), claim: Some(claim) });
        self.truncate(index);
        let Some(large) = large else { return false };
        self.large.push((index, large));
        self.ends.push(self.bytes.len());
        true
    }

    /// The last reply. It is empty if there is none.
    #[inline]
    pub fn last(&self) -> &[u8] {
        self.count().checked_sub(1).map_or(&[], |index| self.get(index))
    }

    /// The reply at `index`, which must exist.
    #[inline]
    pub(crate) fn get(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        match &self.bytes[start..self.ends[index]] {
            [] => self.find_large(index).map_or(&[], |at| &self.large[at].1.bytes),
            small => small,
        }
    }

    #[inline]
    fn find_large(&self, index: usize) -> Option<usize> {
        self.large.binary_search_by_key(&index, |(index, _)| *index).ok()
    }

    /// Frees the reply at `index` if it is large, and returns its claim, which then stands for a copy of it.
    #[inline]
    pub(crate) fn release(&mut self, index: usize) -> Option<Claim> {
        let at = self.find_large(index)?;
        let (_, large) = &mut self.large[at];
        large.bytes = Vec::new();
        large.claim.take()
    }

    /// Keeps the first `count` replies, for a machine that rolls back the later commands.
    pub fn truncate(&mut self, count: usize) {
        self.ends.truncate(count);
        self.bytes.truncate(self.ends.last().copied().unwrap_or(0));
        self.large.truncate(self.large.partition_point(|(index, _)| *index < count));
    }

    /// Prepares for the next run.
    pub(crate) fn clear(&mut self) {
        self.truncate(0);
        if self.bytes.capacity() > MAX_RETAINED_BYTES {
            self.bytes = BytesMut::new();
        }
    }

    /// For replies that were not charged.
    pub(crate) fn into_each(self) -> impl Iterator<Item = Bytes> {
        let bytes = self.bytes.freeze();
        let mut start = 0;
        self.ends.into_iter().map(move |end| bytes.slice(core::mem::replace(&mut start, end)..end))
    }
}

#[cfg(all(test, feature = "runtime"))]
mod tests {
    use std::vec;

    use super::*;

    #[test]
    fn a_large_reply_counts_until_its_claim_is_dropped() {
        let quota = Quota::new(0);
        let large = vec![7; FREE_BYTES + 1];
        let mut replies = Replies::default();
        let kept = [&b"a"[..], &large, &large, b""].map(|reply| {
            replies.push(reply);
            replies.charge_last(&quota)
        });
        assert_eq!(kept, [true, true, false, true]);

        assert_eq!([0, 1, 2].map(|index| replies.get(index)), [&b"a"[..], &large, b""]);

        let taken = [0, 1, 2].map(|index| replies.release(index));
        replies.clear();
        assert!(quota.claim(1).is_none());
        drop(taken);
        assert!(quota.claim(1).is_some());
    }
}

//! The replies of one run, in one buffer.

use core::mem;
use std::vec::Vec;

use bytes::{BufMut as _, Bytes, BytesMut};

/// The size of an allocation that several short runs share.
const SHARED_BYTES: usize = 1 << 10;
/// The rest of a larger allocation is not kept for the next run.
const MAX_RETAINED_BYTES: usize = 16 << 10;

/// The encoded replies to a run of commands. Each follows a tag, so that a slice of the buffer is the answer
/// of a session.
#[derive(Clone, Debug)]
pub struct Replies {
    bytes: BytesMut,
    /// Where each reply ends. They ascend strictly, and are within `bytes`.
    ends: Vec<usize>,
}

impl Default for Replies {
    fn default() -> Self {
        Self { bytes: BytesMut::with_capacity(SHARED_BYTES), ends: Vec::new() }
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

    /// The last reply. It is empty if there is none.
    pub fn last(&self) -> &[u8] {
        self.last_of(self.count().min(1)).next().unwrap_or_default()
    }

    /// The last `count` replies, which must exist.
    pub(crate) fn last_of(&self, count: usize) -> impl Iterator<Item = &[u8]> {
        ranges(&self.ends, count).map(|(start, end)| &self.bytes[start + 1..end])
    }

    /// Keeps the first `count` replies, for a machine that rolls back the later commands.
    pub fn truncate(&mut self, count: usize) {
        self.ends.truncate(count);
        self.bytes.truncate(self.ends.last().copied().unwrap_or(0));
    }

    /// The last `count` replies with their tags. They share one allocation. Call `truncate(0)` before anything else.
    pub(crate) fn take_tagged(&mut self, count: usize) -> impl Iterator<Item = Bytes> {
        let bytes = self.bytes.split().freeze();
        if bytes.len() > MAX_RETAINED_BYTES {
            self.bytes = BytesMut::with_capacity(SHARED_BYTES);
        }
        ranges(&self.ends, count).map(move |(start, end)| bytes.slice(start..end))
    }
}

fn ranges(ends: &[usize], count: usize) -> impl Iterator<Item = (usize, usize)> {
    let (earlier, ends) = ends.split_at(ends.len() - count);
    let mut start = earlier.last().copied().unwrap_or(0);
    ends.iter().map(move |end| (mem::replace(&mut start, *end), *end))
}

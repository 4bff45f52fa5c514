//! Writes the answers of a run. The small ones share allocations, and those of a pack are one answer:
//!
//! ```text
//! answers = (length u64, answer)...        little-endian; they never leave the process
//! ```

use std::{iter, mem, vec::Vec};

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::{
    state_machine::replies::MAX_RETAINED_BYTES,
    support::quota::{Claim, FREE_BYTES},
};

/// The size of an allocation that several short runs share.
const SHARED_BYTES: usize = 1 << 10;
const LENGTH_BYTES: usize = size_of::<u64>();

#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// What the current command of the log has been answered so far.
    bytes: BytesMut,
    claims: Vec<Claim>,
    /// Where the current answer begins.
    start: usize,
    /// How many answers the current pack lacks.
    lacking: usize,
}

/// Answers that count against a quota until their last reference is dropped.
struct Claimed {
    bytes: BytesMut,
    _claims: Vec<Claim>,
}

impl AsRef<[u8]> for Claimed {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The answers belong to a run, which a copy of their machine has not applied.
impl Clone for Answers {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Answers {
    /// The next `count` answers become one.
    pub(super) fn begin_pack(&mut self, count: usize) {
        self.lacking = count;
        self.bytes.reserve(count * 4 * LENGTH_BYTES);
    }

    #[inline]
    pub(super) fn begin(&mut self) {
        if self.bytes.capacity() < 64 {
            self.bytes.reserve(SHARED_BYTES);
        }
        if self.lacking > 0 {
            self.bytes.put_u64_le(0);
        }
        self.start = self.bytes.len();
    }

    /// Extends the current answer.
    #[inline]
    pub(crate) fn put(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Keeps the claim of the current answer for as long as that exists.
    #[inline]
    pub(crate) fn hold(&mut self, claim: Option<Claim>) {
        if let Some(claim) = claim {
            self.claims.push(claim);
        }
    }

    #[inline]
    pub(super) fn current(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    /// Ends the current answer. Returns that of the log's command if it is now complete.
    #[inline]
    pub(super) fn end(&mut self) -> Option<Bytes> {
        if self.lacking > 0 {
            let length = self.current().len() as u64;
            self.bytes[self.start - LENGTH_BYTES..self.start].copy_from_slice(&length.to_le_bytes());
            self.lacking -= 1;
        }
        (self.lacking == 0).then(|| self.take())
    }

    fn take(&mut self) -> Bytes {
        if self.claims.is_empty() && self.bytes.capacity() <= MAX_RETAINED_BYTES {
            return self.bytes.split().freeze();
        }
        Bytes::from_owner(Claimed { bytes: mem::take(&mut self.bytes), _claims: mem::take(&mut self.claims) })
    }
}

/// The answers to the calls of a pack.
#[cfg(feature = "runtime")]
pub(crate) fn split(answers: &Bytes) -> impl Iterator<Item = Bytes> {
    let each = || {
        let mut rest = &**answers;
        iter::from_fn(move || {
            let (length, answer) = rest.split_first_chunk()?;
            rest = answer;
            rest.split_off(..usize::try_from(u64::from_le_bytes(*length)).ok()?)
        })
    };
    let is_large = |answer: &[u8]| answer.len() > FREE_BYTES;
    // A small answer that is kept for long must not hold the memory and the claim of a large one.
    let has_large = is_large(answers) && each().any(is_large);
    each().map(move |answer| {
        if has_large && !is_large(answer) {
            Bytes::copy_from_slice(answer)
        } else {
            answers.slice_ref(answer)
        }
    })
}

#[cfg(all(test, feature = "runtime"))]
mod tests {
    use std::vec;

    use super::*;
    use crate::support::quota::Quota;

    #[test]
    fn the_answers_of_a_pack_hold_a_claim_only_until_the_large_one_is_dropped() {
        let quota = Quota::new(0);
        let large = vec![7; FREE_BYTES + 1];
        let mut answers = Answers::default();
        answers.begin_pack(3);
        let written = [&b"a"[..], &large, b"", b"alone"].map(|answer| {
            answers.begin();
            answers.put(answer);
            answers.hold((answer == large).then(|| quota.claim(large.len()).unwrap()));
            answers.end()
        });
        let [None, None, Some(pack), Some(alone)] = written else { panic!("{written:?}") };
        let mut each: Vec<_> = split(&pack).chain([alone]).collect();
        drop(pack);
        assert_eq!(each, [&b"a"[..], &large, b"", b"alone"]);
        assert!(quota.claim(1).is_none());
        each.remove(1);
        assert!(quota.claim(1).is_some());
    }
}

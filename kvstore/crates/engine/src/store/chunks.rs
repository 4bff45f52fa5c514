//! A long string as a copy-on-write radix tree of chunks.
//!
//! A write costs time in proportion to its own size. If a snapshot or the undo log shares the string, the
//! write also copies the chunks that it touches and the branches above them. Chunks that were never written
//! read as zeros and take no memory.

use std::{fmt, ops::Range, sync::OnceLock};

use triomphe::Arc;

use super::digest::{BLOCK_BYTES, blocks_digest};

/// With its reference count, a chunk fits a 4 KiB allocation. Digests do not depend on this size.
pub(crate) const CHUNK_BYTES: usize = 63 * BLOCK_BYTES;

const FANOUT_BITS: u32 = 5;

const FANOUT: usize = 1 << FANOUT_BITS;

type Chunk = [u8; CHUNK_BYTES];

static ZEROS: Chunk = [0; CHUNK_BYTES];

/// Whether all bytes are zero. Much faster than a loop over the bytes.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(CHUNK_BYTES).all(|piece| *piece == ZEROS[..piece.len()])
}

/// Splits a range of offsets at the chunk boundaries.
pub(super) fn split_at_chunks(range: Range<usize>) -> impl Iterator<Item = Range<usize>> + Clone {
    let end = if range.is_empty() { 0 } else { range.end.div_ceil(CHUNK_BYTES) };
    (range.start / CHUNK_BYTES..end)
        .map(move |index| range.start.max(index * CHUNK_BYTES)..range.end.min((index + 1) * CHUNK_BYTES))
}

#[derive(Clone, Default)]
enum Node {
    #[default]
    Zeros,
    Chunk(Arc<Chunk>),
    Branch(Arc<[Node; FANOUT]>),
}

/// The position of chunk `index` in its ancestor at `height`, which is at least 1.
const fn position(index: usize, height: u32) -> usize {
    (index >> ((height - 1) * FANOUT_BITS)) % FANOUT
}

impl Node {
    fn chunk(&self, index: usize, height: u32) -> &Chunk {
        match self {
            Self::Zeros => &ZEROS,
            Self::Chunk(chunk) => chunk,
            Self::Branch(children) => children[position(index, height)].chunk(index, height - 1),
        }
    }

    fn chunk_mut(&mut self, index: usize, height: u32) -> &mut Chunk {
        match self {
            Self::Zeros => {
                *self = if height == 0 { Self::Chunk(Arc::new(ZEROS)) } else { Self::Branch(Arc::default()) };
                self.chunk_mut(index, height)
            }
            Self::Chunk(chunk) => Arc::make_mut(chunk),
            Self::Branch(children) => {
                Arc::make_mut(children)[position(index, height)].chunk_mut(index, height - 1)
            }
        }
    }

    /// An upper bound on the number of chunks that dropping this node frees.
    fn owned_chunks(&self, height: u32) -> usize {
        match self {
            Self::Branch(children) if children.is_unique() && height == 1 => FANOUT,
            Self::Branch(children) if children.is_unique() => {
                children.iter().map(|child| child.owned_chunks(height - 1)).sum()
            }
            _ => 0,
        }
    }
}

/// A string in chunks. All bytes beyond its length are zero.
#[derive(Default)]
pub(crate) struct Chunks {
    root: Node,
    /// The number of branches on the path to a chunk.
    height: u32,
    len: usize,
    /// The [`blocks_digest`] of all bytes.
    digest: u64,
    /// The result of [`contiguous`](Self::contiguous), until the next write.
    contiguous: OnceLock<Box<[u8]>>,
}

impl Clone for Chunks {
    fn clone(&self) -> Self {
        Self { root: self.root.clone(), contiguous: OnceLock::new(), ..*self }
    }
}

impl Chunks {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let mut chunks = Self::default();
        chunks.write(0, bytes);
        chunks
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// A digest that depends only on the bytes and their number.
    pub(super) fn digest(&self) -> u128 {
        u128::from(self.digest) << 64 | self.len as u128
    }

    /// The bytes in `range`, which must lie within the string and within one chunk.
    pub(super) fn piece(&self, range: Range<usize>) -> &[u8] {
        &self.root.chunk(range.start / CHUNK_BYTES, self.height)[range.start % CHUNK_BYTES..][..range.len()]
    }

    /// Overwrites the bytes at `offset`, padding with zeros if the string is shorter.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.contiguous.take();
        self.pad(offset + bytes.len());
        for range in split_at_chunks(offset..offset + bytes.len()) {
            let new = &bytes[range.start - offset..range.end - offset];
            // This also keeps chunks of zeros unallocated.
            if self.piece(range.clone()) == new {
                continue;
            }
            let (index, start) = (range.start / CHUNK_BYTES, range.start % CHUNK_BYTES);
            let end = start + new.len();
            let blocks = start - start % BLOCK_BYTES..end.next_multiple_of(BLOCK_BYTES);
            let digest =
                |chunk: &Chunk| blocks_digest(index * CHUNK_BYTES + blocks.start, &chunk[blocks.clone()]);
            let chunk = self.root.chunk_mut(index, self.height);
            let before = digest(chunk);
            chunk[start..end].copy_from_slice(new);
            self.digest = self.digest.wrapping_sub(before).wrapping_add(digest(chunk));
        }
    }

    /// Extends the string to at least `len` bytes, and adds levels until the tree covers them.
    fn pad(&mut self, len: usize) {
        self.len = self.len.max(len);
        while (self.len.saturating_sub(1) / CHUNK_BYTES) >> (self.height * FANOUT_BITS) > 0 {
            if !matches!(self.root, Node::Zeros) {
                let mut children = <[Node; FANOUT]>::default();
                children[0] = std::mem::take(&mut self.root);
                self.root = Node::Branch(Arc::new(children));
            }
            self.height += 1;
        }
    }

    /// A copy of the whole string, which is kept until the next write. Only for
    /// [`Record::value`](super::Record::value), whose signature requires it.
    pub(super) fn contiguous(&self) -> &[u8] {
        self.contiguous.get_or_init(|| {
            split_at_chunks(0..self.len).map(|range| self.piece(range)).collect::<Vec<_>>().concat().into()
        })
    }

    /// An upper bound on the number of chunks that dropping this string frees.
    pub(super) fn owned_chunks(&self) -> usize {
        self.root.owned_chunks(self.height)
    }
}

impl fmt::Debug for Chunks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Chunks").field("len", &self.len).finish_non_exhaustive()
    }
}

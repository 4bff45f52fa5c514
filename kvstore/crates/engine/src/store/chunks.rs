//! A long string as a copy-on-write radix tree of chunks.
//!
//! A write costs time in proportion to its own size. If a snapshot or the undo log shares the string, the
//! write also copies the chunks that it touches and the branches above them. Chunks that were never written
//! read as zeros and take no memory.

use std::{
    borrow::Cow,
    fmt, io, iter,
    ops::{Deref, Range},
    sync::OnceLock,
};

use triomphe::Arc;

use super::{
    digest::{BLOCK_BYTES, blocks_digest},
    tier::{Blob, Disk, Lease, Page, PageWriter, Pins, StubReader, StubWriter, malformed, take_number},
};
use crate::spec::put_varint;

/// With its checksum, a chunk fits in 4 KiB. Digests do not depend on this size.
pub(crate) const CHUNK_BYTES: usize = 63 * BLOCK_BYTES;

const FANOUT_BITS: u32 = 5;

const FANOUT: usize = 1 << FANOUT_BITS;

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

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

/// A part of a string. If it is on disk, it may leave memory once this is dropped.
pub(crate) struct Piece<'a>(pub(super) Lease<'a>, pub(super) Range<usize>);

impl<'a> Piece<'a> {
    /// Keeps the bytes in memory until the command ends.
    pub(crate) fn keep(&self) -> &'a [u8] {
        self.0.keep(self)
    }

    #[inline]
    pub(super) fn into_cow(self) -> Cow<'a, [u8]> {
        match self.0 {
            Lease::Pinned(bytes) => bytes[self.1].into(),
            Lease::Unpinned { .. } => self.to_vec().into(),
        }
    }
}

impl Deref for Piece<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[self.1.clone()]
    }
}

#[derive(Clone, Default)]
enum Node {
    #[default]
    Zeros,
    /// A chunk in a blob is never all zeros.
    Chunk(Page),
    Branch {
        children: Arc<[Node; FANOUT]>,
        /// Whether all chunks below are known to be blobs.
        is_sealed: bool,
    },
}

/// The position of chunk `index` in its ancestor at `height`, which is at least 1.
const fn position(index: usize, height: u32) -> usize {
    (index >> ((height - 1) * FANOUT_BITS)) % FANOUT
}

impl Node {
    fn chunk<'a>(&'a self, index: usize, height: u32, pins: &'a Pins) -> Lease<'a> {
        match self {
            Self::Zeros => Lease::Pinned(&ZEROS),
            Self::Chunk(Page::Owned(chunk)) => Lease::Pinned(chunk),
            Self::Chunk(Page::Blob(blob)) => pins.lease(blob),
            Self::Branch { children, .. } => children[position(index, height)].chunk(index, height - 1, pins),
        }
    }

    /// The node at height 0 for chunk `index`. Creates the branches above it.
    fn leaf_mut(&mut self, index: usize, height: u32) -> &mut Self {
        if height > 0 && matches!(self, Self::Zeros) {
            *self = Self::Branch { children: Arc::default(), is_sealed: false };
        }
        match self {
            Self::Branch { children, is_sealed } => {
                *is_sealed = false;
                Arc::make_mut(children)[position(index, height)].leaf_mut(index, height - 1)
            }
            leaf => leaf,
        }
    }

    fn chunk_mut(&mut self, index: usize, height: u32) -> &mut [u8] {
        match self.leaf_mut(index, height) {
            Self::Chunk(chunk) => chunk.make_mut(),
            zeros => {
                *zeros = Self::Chunk(Page::new(ZEROS.to_vec()));
                zeros.chunk_mut(index, 0)
            }
        }
    }

    fn any_blob(&self) -> Option<&Blob> {
        match self {
            Self::Zeros => None,
            Self::Chunk(chunk) => chunk.blob(),
            Self::Branch { children, .. } => children.iter().find_map(Self::any_blob),
        }
    }

    fn seal(&mut self, to: &PageWriter<'_>) {
        match self {
            Self::Chunk(chunk) if chunk.owned().is_some_and(is_zero) => *self = Self::Zeros,
            Self::Chunk(chunk) => chunk.seal(to),
            Self::Branch { children, is_sealed: is_sealed @ false } => {
                Arc::make_mut(children).iter_mut().for_each(|child| child.seal(to));
                *is_sealed = true;
            }
            Self::Zeros | Self::Branch { .. } => {}
        }
    }

    /// An upper bound on the number of chunks that dropping this node frees.
    fn owned_chunks(&self, height: u32) -> usize {
        match self {
            Self::Branch { children, .. } if children.is_unique() && height == 1 => FANOUT,
            Self::Branch { children, .. } if children.is_unique() => {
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
        self.digest_with(self.digest)
    }

    fn digest_with(&self, blocks: u64) -> u128 {
        u128::from(blocks) << 64 | self.len as u128
    }

    /// The bytes in `range`, which must lie within the string and within one chunk.
    pub(super) fn piece<'a>(&'a self, range: Range<usize>, pins: &'a Pins) -> Piece<'a> {
        let start = range.start % CHUNK_BYTES;
        Piece(self.root.chunk(range.start / CHUNK_BYTES, self.height, pins), start..start + range.len())
    }

    /// The chunks that are not all zeros, each with its index. Reads no blob.
    pub(super) fn pages(&self) -> impl Iterator<Item = (usize, &Page)> + Clone {
        let mut unvisited = vec![(&self.root, 0)];
        iter::from_fn(move || {
            loop {
                match unvisited.pop()? {
                    (Node::Chunk(page), index) if !page.owned().is_some_and(is_zero) => {
                        return Some((index, page));
                    }
                    (Node::Branch { children, .. }, index) => {
                        let children = children.iter().enumerate().rev();
                        unvisited.extend(children.map(|(at, child)| (child, index * FANOUT + at)));
                    }
                    _ => {}
                }
            }
        })
    }

    /// The number of pieces that [`visit_pieces`](Self::visit_pieces) visits.
    pub(crate) fn count_pieces(&self) -> usize {
        self.pages().count()
    }

    /// Visits the chunks that are not all zeros, each with its offset. Holds one at a time, and adds none to
    /// the cache.
    pub(crate) fn visit_pieces<E>(
        &self,
        mut visit: impl FnMut(usize, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.visit_chunks(|offset, _, piece| visit(offset, piece))
    }

    /// Like [`visit_pieces`](Self::visit_pieces), and computes the [`digest`](Self::digest) from the chunks.
    pub(super) fn read_pieces<E>(
        &self,
        mut visit: impl FnMut(usize, &[u8]) -> Result<(), E>,
    ) -> Result<u128, E> {
        let mut blocks = 0_u64;
        self.visit_chunks(|offset, chunk, piece| {
            blocks = blocks.wrapping_add(blocks_digest(offset, chunk));
            visit(offset, piece)
        })?;
        Ok(self.digest_with(blocks))
    }

    /// `visit` gets the offset, the whole chunk, and its part within the string.
    fn visit_chunks<E>(&self, mut visit: impl FnMut(usize, &[u8], &[u8]) -> Result<(), E>) -> Result<(), E> {
        self.pages().try_for_each(|(index, page)| {
            let offset = index * CHUNK_BYTES;
            let pins = Pins::bulk();
            let chunk = page.read(&pins);
            visit(offset, chunk, &chunk[..CHUNK_BYTES.min(self.len - offset)])
        })
    }

    /// Moves the chunks that have changed into blobs.
    pub(super) fn seal(&mut self, disk: &Disk) {
        let to = PageWriter::new(disk, self.any_blob());
        self.root.seal(&to);
    }

    /// The blob of some chunk, if any chunk is a blob.
    pub(super) fn any_blob(&self) -> Option<&Blob> {
        self.root.any_blob()
    }

    pub(super) fn write_stub(&self, stubs: StubWriter, to: &mut Vec<u8>) {
        for number in [self.len as u64, self.digest, self.count_pieces() as u64] {
            put_varint(to, number);
        }
        for (index, page) in self.pages() {
            put_varint(to, index as u64);
            page.write_stub(stubs, to);
        }
    }

    pub(super) fn read_stub(stubs: &mut StubReader, from: &mut &[u8]) -> io::Result<Self> {
        let mut chunks = Self::default();
        chunks.pad(take_number(from)? as usize);
        chunks.digest = take_number(from)?;
        for _ in 0..take_number(from)? {
            let index = take_number(from)? as usize;
            let page = Page::read_stub(stubs, from)?;
            if index >= chunks.len.div_ceil(CHUNK_BYTES) || page.len() != CHUNK_BYTES {
                return Err(malformed());
            }
            *chunks.root.leaf_mut(index, chunks.height) = Node::Chunk(page);
        }
        Ok(chunks)
    }

    /// Overwrites the bytes at `offset`, padding with zeros if the string is shorter.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.contiguous.take();
        self.pad(offset + bytes.len());
        for range in split_at_chunks(offset..offset + bytes.len()) {
            let new = &bytes[range.start - offset..range.end - offset];
            // This also keeps chunks of zeros unallocated.
            if *self.piece(range.clone(), &Pins::default()) == *new {
                continue;
            }
            let index = range.start / CHUNK_BYTES;
            let start = range.start % CHUNK_BYTES;
            let end = start + new.len();
            let blocks = start - start % BLOCK_BYTES..end.next_multiple_of(BLOCK_BYTES);
            let digest =
                |chunk: &[u8]| blocks_digest(index * CHUNK_BYTES + blocks.start, &chunk[blocks.clone()]);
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
                self.root = Node::Branch { children: Arc::new(children), is_sealed: false };
            }
            self.height += 1;
        }
    }

    /// A copy of the whole string, which is kept until the next write. Only for
    /// [`Record::value`](super::Record::value), whose signature requires it.
    pub(super) fn contiguous(&self) -> &[u8] {
        self.contiguous.get_or_init(|| {
            let pins = Pins::bulk();
            let mut bytes = Vec::with_capacity(self.len);
            split_at_chunks(0..self.len).for_each(|range| bytes.extend_from_slice(&self.piece(range, &pins)));
            bytes.into()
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

//! Access to a string, whether it is stored in one piece or in chunks.

use std::{borrow::Cow, cmp::Ordering, ops::Range};

use super::{
    chunks::{CHUNK_BYTES, Chunks, Piece, split_at_chunks},
    tier::{Blob, Disk, Lease, Pins},
};

/// From cluster version 4 on, a string longer than this is stored in chunks, and its digest is computed by
/// `Chunks`. This is replicated behavior.
pub(crate) const MAX_FLAT_BYTES: usize = 16 << 10;

/// A read-only view of a string. It reads a blob only when its bytes are needed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StringRef<'a> {
    Flat(&'a [u8]),
    /// A flat string in a blob.
    Blob(&'a Blob, &'a Pins),
    Chunked(&'a Chunks, &'a Pins),
}

impl Default for StringRef<'_> {
    fn default() -> Self {
        Self::Flat(&[])
    }
}

impl<'a> StringRef<'a> {
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Flat(bytes) => bytes.len(),
            Self::Blob(blob, _) => blob.len(),
            Self::Chunked(chunks, _) => chunks.len(),
        }
    }

    pub(crate) fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The bytes, or `None` if the string is stored in chunks. A chunked string is too long to be a number.
    #[inline]
    pub(crate) fn as_flat(self) -> Option<&'a [u8]> {
        match self {
            Self::Flat(bytes) => Some(bytes),
            Self::Blob(blob, pins) => Some(pins.get(blob)),
            Self::Chunked(..) => None,
        }
    }

    /// The bytes that a small write or a new TTL may have to copy.
    pub(crate) fn rewritten_bytes(self) -> usize {
        match self {
            Self::Flat(_) | Self::Blob(..) => self.len(),
            Self::Chunked(..) => CHUNK_BYTES,
        }
    }

    /// The part of `range` that lies within the string, as offsets and bytes. All strings are split at the
    /// same offsets, the multiples of [`CHUNK_BYTES`].
    pub(crate) fn pieces(self, range: Range<usize>) -> impl Iterator<Item = (usize, Piece<'a>)> {
        split_at_chunks(range.start..range.end.min(self.len())).map(move |it| (it.start, self.piece(it)))
    }

    /// `range` must lie within the string, and within one chunk if there are any.
    #[inline]
    fn piece(self, range: Range<usize>) -> Piece<'a> {
        match self {
            Self::Flat(bytes) => Piece(Lease::Pinned(bytes), range),
            // Below cluster version 4, a blob has any length, and must not be read again for each piece.
            Self::Blob(blob, pins) if blob.len() > MAX_FLAT_BYTES => {
                Piece(Lease::Pinned(pins.get(blob)), range)
            }
            Self::Blob(blob, pins) => Piece(pins.lease(blob), range),
            Self::Chunked(chunks, pins) => chunks.piece(range, pins),
        }
    }

    /// The part of `range` that lies within the string. Copies it if it spans several chunks.
    pub(crate) fn read(self, range: Range<usize>) -> Cow<'a, [u8]> {
        let range = range.start..range.end.min(self.len());
        if range.is_empty() {
            return Cow::Borrowed(&[]);
        }
        if !matches!(self, Self::Chunked(..)) || range.start / CHUNK_BYTES == (range.end - 1) / CHUNK_BYTES {
            return self.piece(range).into_cow();
        }
        let mut bytes = Vec::with_capacity(range.len());
        self.pieces(range).for_each(|(_, piece)| bytes.extend_from_slice(&piece));
        bytes.into()
    }

    /// The whole string. The caller must bound its length, because chunks are copied.
    pub(crate) fn read_all(self) -> Cow<'a, [u8]> {
        self.read(0..self.len())
    }

    pub(crate) fn byte(self, offset: usize) -> Option<u8> {
        self.read(offset..offset + 1).first().copied()
    }
}

impl Ord for StringRef<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        if let (Some(one), Some(other)) = (self.as_flat(), other.as_flat()) {
            return one.cmp(other);
        }
        let pairs = self.pieces(0..self.len()).zip(other.pieces(0..other.len()));
        let mut orders = pairs.map(|((_, one), (_, other))| one.cmp(&other));
        orders.find(|order| order.is_ne()).unwrap_or_else(|| self.len().cmp(&other.len()))
    }
}

impl PartialOrd for StringRef<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for StringRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.cmp(other).is_eq()
    }
}

impl Eq for StringRef<'_> {}

/// A string that is being built or edited outside the keyspace.
#[derive(Debug)]
pub(crate) enum StringBuf {
    Flat(Vec<u8>),
    /// Longer than [`MAX_FLAT_BYTES`].
    Chunked(Chunks, Pins),
}

impl Default for StringBuf {
    fn default() -> Self {
        Self::Flat(Vec::new())
    }
}

/// Chunks are shared with the original until they are written.
impl From<StringRef<'_>> for StringBuf {
    fn from(string: StringRef<'_>) -> Self {
        match string {
            StringRef::Chunked(chunks, _) => Self::Chunked(chunks.clone(), Pins::default()),
            flat => Self::Flat(flat.read_all().into_owned()),
        }
    }
}

impl StringBuf {
    pub(crate) fn view(&self) -> StringRef<'_> {
        match self {
            Self::Flat(bytes) => StringRef::Flat(bytes),
            Self::Chunked(chunks, pins) => StringRef::Chunked(chunks, pins),
        }
    }

    /// Moves the chunks that have changed into blobs.
    pub(crate) fn seal(&mut self, disk: &Disk) {
        if let Self::Chunked(chunks, _) = self {
            chunks.seal(disk);
        }
    }

    /// Extends the string with zeros to at least `len` bytes.
    pub(crate) fn pad(&mut self, len: usize) {
        self.write(len, &[]);
    }

    /// Overwrites the bytes at `offset`, padding with zeros if the string is shorter.
    pub(crate) fn write(&mut self, offset: usize, part: &[u8]) {
        let end = offset + part.len();
        match self {
            Self::Chunked(chunks, _) => chunks.write(offset, part),
            Self::Flat(bytes) if end > bytes.len().max(MAX_FLAT_BYTES) => {
                *self = Self::Chunked(Chunks::of(bytes), Pins::default());
                self.write(offset, part);
            }
            Self::Flat(bytes) => {
                bytes.resize(bytes.len().max(end), 0);
                bytes[offset..end].copy_from_slice(part);
            }
        }
    }
}

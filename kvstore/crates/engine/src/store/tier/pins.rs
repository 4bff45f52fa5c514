//! Keeps the values that a command has read in memory while it borrows them.

use std::{
    cell::{Cell, OnceCell},
    fmt,
    ops::Deref,
};

use super::{blob::Blob, queues::Buffer};

/// A [`lease`](Pins::lease) pins its blob until this much is pinned, so that an ordinary command reads each
/// blob only once.
const MAX_LEASED_BYTES: usize = 256 << 10;

/// The bytes of the blobs that were read through this set. The cache may unload a blob at any time; a pin
/// keeps its bytes alive and gives them a lifetime.
///
/// An empty set allocates nothing, and a clone is empty.
#[derive(Default)]
pub(crate) struct Pins {
    root: Link,
    pinned_bytes: Cell<usize>,
    /// The last blob that was leased without a pin, and its number. Lookups in key order need it repeatedly.
    recent: Cell<Option<(u64, Buffer)>>,
    is_bulk: bool,
}

type Link = OnceCell<Box<Pin>>;

/// A node of a trie keyed by the bits of its [`Span`]. Nodes are only added, so borrowed slices stay valid
/// while further blobs are pinned.
struct Pin {
    span: Span,
    bytes: Buffer,
    children: [Link; 2],
}

/// A blob or a part of it. Blobs are far smaller than 4 GiB.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Span {
    number: u64,
    start: u32,
    len: u32,
}

impl Span {
    const fn new(number: u64, start: usize, len: usize) -> Self {
        Self { number, start: start as u32, len: len as u32 }
    }

    fn of(blob: &Blob) -> Self {
        Self::new(blob.number(), 0, blob.len())
    }

    fn path(self) -> u64 {
        // The lowest bit of the number is the same for all values.
        (self.number >> 1) ^ u64::from(self.start).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

impl Pins {
    /// For a pass over all data, whose reads must not displace anything from the cache.
    pub(crate) fn bulk() -> Self {
        Self { is_bulk: true, ..Self::default() }
    }

    /// The bytes of `blob`. Reads them at most once.
    pub(in crate::store) fn get(&self, blob: &Blob) -> &[u8] {
        self.pin(Span::of(blob), || self.read(blob))
    }

    /// The bytes of `blob`, for a command that may visit any number of blobs.
    pub(in crate::store) fn lease(&self, blob: &Blob) -> Lease<'_> {
        if self.pinned_bytes.get() < MAX_LEASED_BYTES || self.link(Span::of(blob)).get().is_some() {
            return Lease::Pinned(self.get(blob));
        }
        let number = blob.number();
        let bytes = self.read(blob);
        self.recent.set(Some((number, bytes.clone())));
        Lease::Unpinned { bytes, number, pins: self }
    }

    fn read(&self, blob: &Blob) -> Buffer {
        match self.recent.take() {
            Some((number, bytes)) if number == blob.number() => bytes,
            _ if self.is_bulk => blob.peek(),
            _ => blob.load(),
        }
    }

    /// The link that holds `span`, or the empty one where it belongs.
    fn link(&self, span: Span) -> &Link {
        let mut link = &self.root;
        let mut path = span.path();
        while let Some(pin) = link.get().filter(|pin| pin.span != span) {
            link = &pin.children[path as usize & 1];
            path >>= 1;
        }
        link
    }

    fn pin(&self, span: Span, bytes: impl FnOnce() -> Buffer) -> &[u8] {
        let pin = self.link(span).get_or_init(|| {
            self.pinned_bytes.set(self.pinned_bytes.get() + span.len as usize);
            Box::new(Pin { span, bytes: bytes(), children: Default::default() })
        });
        &pin.bytes
    }

    /// Pins `len` of the `bytes` of blob `number`. A small part is copied, so that the rest can be freed.
    fn pin_part(&self, number: u64, bytes: &Buffer, start: usize, len: usize) -> &[u8] {
        match len {
            0 => &[],
            _ if len < bytes.len() / 2 => {
                self.pin(Span::new(number, start, len), || Buffer::new(bytes[start..][..len].to_vec()))
            }
            _ => &self.pin(Span::new(number, 0, bytes.len()), || bytes.clone())[start..][..len],
        }
    }

    #[inline]
    pub(crate) fn release(&mut self) {
        if self.root.get().is_some() {
            *self = self.clone();
        }
    }
}

impl Clone for Pins {
    fn clone(&self) -> Self {
        Self { is_bulk: self.is_bulk, ..Self::default() }
    }
}

impl fmt::Debug for Pins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pins").finish_non_exhaustive()
    }
}

/// Bytes that may leave memory once this is dropped, except for the parts passed to [`keep`](Self::keep).
pub(in crate::store) enum Lease<'a> {
    /// Pinned, or not in a blob at all.
    Pinned(&'a [u8]),
    Unpinned {
        bytes: Buffer,
        number: u64,
        pins: &'a Pins,
    },
}

impl<'a> Lease<'a> {
    /// Extends the lifetime of `part`, which must be a subslice of these bytes.
    #[inline]
    pub(in crate::store) fn keep(&self, part: &[u8]) -> &'a [u8] {
        let start = part.as_ptr().addr() - self.as_ptr().addr();
        match self {
            Self::Pinned(bytes) => &bytes[start..][..part.len()],
            Self::Unpinned { bytes, number, pins } => pins.pin_part(*number, bytes, start, part.len()),
        }
    }
}

impl Deref for Lease<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Pinned(bytes) => bytes,
            Self::Unpinned { bytes, .. } => bytes,
        }
    }
}

//! Keeps the values that a command has read in memory while it borrows them.

use std::{cell::OnceCell, fmt};

use super::{blob::Blob, queues::Buffer};

/// The bytes of the blobs that were read through this set. The cache may unload a blob at any time; a pin
/// keeps its bytes alive and gives them a lifetime.
///
/// An empty set allocates nothing, and a clone is empty.
#[derive(Default)]
pub(crate) struct Pins {
    root: Link,
    is_bulk: bool,
}

type Link = OnceCell<Box<Pin>>;

/// A node of a trie keyed by the bits of the blob number. Nodes are only added, so borrowed slices stay valid
/// while further blobs are pinned.
struct Pin {
    number: u64,
    bytes: Buffer,
    children: [Link; 2],
}

impl Pins {
    /// For a pass over all data, whose reads must not displace anything from the cache.
    pub(crate) fn bulk() -> Self {
        Self { root: Link::new(), is_bulk: true }
    }

    /// The bytes of `blob`. Reads them at most once.
    pub(in crate::store) fn get(&self, blob: &Blob) -> &[u8] {
        let number = blob.number();
        // The lowest bit is the same for all values.
        let (mut link, mut path) = (&self.root, number >> 1);
        loop {
            let pin = link.get_or_init(|| {
                let bytes = if self.is_bulk { blob.peek() } else { blob.load() };
                Box::new(Pin { number, bytes, children: Default::default() })
            });
            if pin.number == number {
                return &pin.bytes;
            }
            (link, path) = (&pin.children[path as usize & 1], path >> 1);
        }
    }

    #[inline]
    pub(crate) fn release(&mut self) {
        if self.root.get().is_some() {
            self.root = Link::new();
        }
    }
}

impl Clone for Pins {
    fn clone(&self) -> Self {
        Self { root: Link::new(), is_bulk: self.is_bulk }
    }
}

impl fmt::Debug for Pins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pins").finish_non_exhaustive()
    }
}

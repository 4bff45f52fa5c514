//! The bytes of a leaf or a chunk, wherever they are.

use std::io;

use triomphe::Arc;

use super::{
    blob::Blob,
    disk::Disk,
    index::{StubReader, StubWriter, put_bytes, take_bytes, take_number},
    pins::Pins,
    queues::{Buffer, UnloadedPages},
};
use crate::spec::put_varint;

/// A copy-on-write byte string. In a tiered store it is `Owned` only while a command modifies it.
#[derive(Clone, Debug)]
pub(in crate::store) enum Page {
    Owned(Buffer),
    Blob(Blob),
}

/// Where the changed pages of one table or long string go.
pub(in crate::store) struct PageWriter<'a> {
    disk: &'a Disk,
    siblings: UnloadedPages,
}

impl<'a> PageWriter<'a> {
    /// `unchanged` is any page of the value that is a blob already.
    pub(in crate::store) fn new(disk: &'a Disk, unchanged: Option<&Blob>) -> Self {
        Self { disk, siblings: unchanged.and_then(Blob::siblings).cloned().unwrap_or_default() }
    }
}

impl Page {
    pub(in crate::store) fn new(bytes: Vec<u8>) -> Self {
        Self::Owned(Arc::new(bytes))
    }

    pub(in crate::store) fn len(&self) -> usize {
        match self {
            Self::Owned(bytes) => bytes.len(),
            Self::Blob(blob) => blob.len(),
        }
    }

    #[inline]
    pub(in crate::store) fn read<'a>(&'a self, pins: &'a Pins) -> &'a [u8] {
        match self {
            Self::Owned(bytes) => bytes,
            Self::Blob(blob) => pins.get(blob),
        }
    }

    /// The bytes, unless they are in a blob.
    pub(in crate::store) fn owned(&self) -> Option<&[u8]> {
        match self {
            Self::Owned(bytes) => Some(bytes),
            Self::Blob(_) => None,
        }
    }

    pub(in crate::store) const fn blob(&self) -> Option<&Blob> {
        match self {
            Self::Owned(_) => None,
            Self::Blob(blob) => Some(blob),
        }
    }

    /// Whether dropping this page frees it.
    pub(in crate::store) fn is_unique(&self) -> bool {
        match self {
            Self::Owned(bytes) => bytes.is_unique(),
            Self::Blob(blob) => blob.is_unique(),
        }
    }

    /// Copies the bytes only if they are shared. An unshared blob is dropped first, which releases the
    /// cache's reference to them.
    #[inline]
    pub(in crate::store) fn make_mut(&mut self) -> &mut Vec<u8> {
        match self {
            Self::Owned(bytes) => Arc::make_mut(bytes),
            Self::Blob(_) => self.load_mut(),
        }
    }

    #[cold]
    fn load_mut(&mut self) -> &mut Vec<u8> {
        if let Self::Blob(blob) = self {
            let bytes = blob.load();
            *self = Self::Owned(bytes);
        }
        self.make_mut()
    }

    /// Moves the bytes into a blob.
    pub(in crate::store) fn seal(&mut self, to: &PageWriter<'_>) {
        if let Self::Owned(bytes) = self {
            *self = Self::Blob(Blob::with_siblings(to.disk, Some(to.siblings.clone()), bytes.clone()));
        }
    }

    pub(in crate::store) fn write_stub(&self, stubs: StubWriter, to: &mut Vec<u8>) {
        put_varint(to, self.blob().is_some().into());
        match self {
            Self::Owned(bytes) => put_bytes(to, bytes),
            Self::Blob(blob) => stubs.put_blob(to, blob),
        }
    }

    pub(in crate::store) fn read_stub(stubs: &mut StubReader, from: &mut &[u8]) -> io::Result<Self> {
        let is_blob = take_number(from)? != 0;
        Ok(if is_blob { Self::Blob(stubs.take_blob(from)?) } else { Self::new(take_bytes(from)?.to_vec()) })
    }
}

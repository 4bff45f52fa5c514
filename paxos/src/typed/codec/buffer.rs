//! A buffer that encodes a small value with at most one allocation. `SmallVec` is slower for the many short writes.

use std::{
    io::{self, Write},
    ops::Deref,
    vec::Vec,
};

use bytes::BytesMut;

use crate::support::small_bytes::SmallBytes;

const INLINE_BYTES: usize = 96;

pub(super) struct Buffer {
    inline: [u8; INLINE_BYTES],
    length: usize,
    /// Replaces `inline` once it has a capacity.
    spilled: Vec<u8>,
}

impl Buffer {
    #[inline]
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self {
            inline: [0; INLINE_BYTES],
            length: 0,
            spilled: Vec::with_capacity(if bytes > INLINE_BYTES { bytes } else { 0 }),
        }
    }

    #[inline]
    pub(super) fn into_bytes(self) -> SmallBytes {
        if !self.spilled.is_empty() {
            return SmallBytes::Shared(self.spilled.into());
        }
        let mut bytes = SmallBytes::EMPTY;
        bytes.set(&self);
        bytes
    }

    fn write_inline_or_grow(&mut self, bytes: &[u8]) {
        if self.spilled.capacity() == 0 {
            if let Some(free) = self.inline.get_mut(self.length..self.length + bytes.len()) {
                free.copy_from_slice(bytes);
                self.length += bytes.len();
                return;
            }
            self.spilled.reserve(3 * INLINE_BYTES + bytes.len());
            self.spilled.extend_from_slice(&self.inline[..self.length]);
        }
        self.spilled.extend_from_slice(bytes);
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        if self.spilled.is_empty() { &self.inline[..self.length] } else { &self.spilled }
    }
}

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() <= self.spilled.capacity() - self.spilled.len() {
            self.spilled.extend_from_slice(bytes);
        } else {
            self.write_inline_or_grow(bytes);
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Like `BufMut::writer`, without its loop around each of the many short writes.
pub(in crate::typed) struct Appender<'a>(pub(in crate::typed) &'a mut BytesMut);

impl Write for Appender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
